//! Bridges streams of [`VolumeChunk`] messages to blocking readers and writers. The queues are
//! bounded, and dropping the async side fails the blocking side.

use std::fs::File;
use std::io::{self, BufRead, Read, Write};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use rustix::buffer::spare_capacity;
use rustix::io::{pread, retry_on_intr};
use shoal_proto::v1::VolumeChunk;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::volume::mirrored::ReadGuard;

const CHUNK_BYTES: usize = 256 << 10;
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

/// Streams the first `size` bytes of `file`, or as many as it still has. Occupies a thread only for
/// the read of one chunk, which overlaps with the sending of the previous chunk.
pub(super) fn of_file(file: File, size: u64) -> Chunks {
    let file = Arc::new(file);
    let start_read = move |offset: u64| {
        let file = Arc::clone(&file);
        let length = (size - offset).min(CHUNK_BYTES as u64) as usize;
        shoal_spawn::blocking(move || read_at(&file, offset, length))
    };

    Box::pin(async_stream::try_stream! {
        let mut offset = 0;
        let mut read = Some(start_read(offset));
        while let Some(started) = read.take() {
            let data = started.await.map_err(io::Error::from).and_then(|data| data)?;
            offset += data.len() as u64;
            let last = data.is_empty() || offset == size;
            read = (!last).then(|| start_read(offset));
            yield VolumeChunk { data, last, ..VolumeChunk::default() };
        }
    })
}

/// Reads at most `length` bytes at `offset`.
fn read_at(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    // `spare_capacity` requires an allocation, even for an empty file.
    let mut data = Vec::with_capacity(length.max(1));
    retry_on_intr(|| pread(file, spare_capacity(&mut data), offset))?;
    data.truncate(length);
    Ok(data.into())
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

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt;

    use super::*;

    #[tokio::test]
    async fn file_ends_at_its_size_when_opened_or_where_it_was_truncated() {
        let long = 2 * CHUNK_BYTES + 1;
        for (stored, size) in [(0, 0), (long, long), (long, CHUNK_BYTES), (long, 9), (9, long)] {
            let bytes = Vec::from_iter((0..=250).cycle().take(stored));
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(&bytes).unwrap();

            let chunks: Vec<_> = of_file(file, size as u64).try_collect().await.unwrap();
            assert_eq!(chunks.iter().position(|chunk| chunk.last), Some(chunks.len() - 1));
            let read = chunks.iter().flat_map(|chunk| chunk.data.iter());
            assert!(read.eq(&bytes[..stored.min(size)]), "{stored} {size}");
        }
    }
}
