//! Bridges streams of [`VolumeChunk`] messages to blocking readers and writers. The queues are
//! bounded, and dropping the async side fails the blocking side.

use std::io::{self, BufRead, Read, Write};

use bytes::{Buf, Bytes};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use shoal_proto::v1::VolumeChunk;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::volume::mirrored::ReadGuard;

pub(super) const CHUNK_BYTES: usize = 256 << 10;
const MAX_QUEUED_CHUNKS: usize = 8;

/// A stream of chunks that is complete only if it has a chunk marked as the last.
pub(crate) type Chunks = BoxStream<'static, io::Result<VolumeChunk>>;

/// Runs `write` on a blocking thread and streams its output.
pub(super) fn produce(
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> Chunks {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    shoal_spawn::blocking(move || {
        let mut writer = ChunkWriter { sender, buffer: Vec::new() };
        if let Err(error) = write(&mut writer).and_then(|()| writer.send_last()) {
            // The receiver may be gone.
            let _ = writer.sender.blocking_send(Err(error));
        }
    });
    tokio_stream::wrappers::ReceiverStream::new(receiver).boxed()
}

/// Fails `chunks` when their mirror must be unmounted, even if the client has stopped reading.
pub(super) fn until_revoked(mut chunks: Chunks, mut guard: ReadGuard) -> Chunks {
    let (sender, receiver) = mpsc::channel(1);
    shoal_spawn::task(async move {
        let forward = async {
            while let Some(chunk) = chunks.next().await {
                if sender.send(chunk).await.is_err() {
                    return;
                }
            }
        };
        let is_revoked = tokio::select! {
            () = forward => false,
            () = guard.revoked() => true,
        };
        // Release the mirror first, because the send below waits for the client.
        drop((chunks, guard));
        if is_revoked {
            let error = io::Error::other("the mirrored volume was unmounted on this node");
            // The receiver may be gone.
            let _ = sender.send(Err(error)).await;
        }
    });
    tokio_stream::wrappers::ReceiverStream::new(receiver).boxed()
}

/// Returns a blocking reader of `chunks`, and the task that feeds it.
pub(super) fn reader(
    mut chunks: impl Stream<Item = io::Result<VolumeChunk>> + Send + Unpin + 'static,
) -> (ChunkReader, AbortOnDropHandle<()>) {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let feed = shoal_spawn::task(async move {
        while let Some(chunk) = chunks.next().await {
            if sender.send(chunk.map(|chunk| (chunk.data, chunk.last))).await.is_err() {
                return;
            }
        }
    });
    (ChunkReader { receiver, data: Bytes::new(), is_last: false }, AbortOnDropHandle::new(feed))
}

struct ChunkWriter {
    sender: mpsc::Sender<io::Result<VolumeChunk>>,
    buffer: Vec<u8>,
}

impl ChunkWriter {
    /// Sends the buffered bytes as the chunk that completes the stream.
    fn send_last(&mut self) -> io::Result<()> {
        self.send(true)
    }

    fn send(&mut self, last: bool) -> io::Result<()> {
        let data = std::mem::take(&mut self.buffer).into();
        let chunk = VolumeChunk { data, last, ..VolumeChunk::default() };
        self.sender.blocking_send(Ok(chunk)).map_err(|_| interrupted())
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == CHUNK_BYTES {
            self.send(false)?;
        }
        let free = CHUNK_BYTES - self.buffer.len();
        let length = bytes.len().min(free);
        self.buffer.reserve_exact(free);
        self.buffer.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send(false)
    }
}

pub(super) struct ChunkReader {
    receiver: mpsc::Receiver<io::Result<(Bytes, bool)>>,
    data: Bytes,
    is_last: bool,
}

impl BufRead for ChunkReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.data.is_empty() && !self.is_last {
            (self.data, self.is_last) = self.receiver.blocking_recv().ok_or_else(interrupted)??;
        }
        Ok(&self.data)
    }

    fn consume(&mut self, amount: usize) {
        self.data.advance(amount);
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

fn interrupted() -> io::Error {
    io::Error::other("the transfer was interrupted")
}
