//! Bridges a layer's compressed bytes from an async task to a blocking reader.
//!
//! A separate thread hashes the bytes and writes them to the blob file, because decompression is
//! the bottleneck. [`FeedReader::finish`] verifies the digest and length.

use std::fs::File;
use std::io::{self, BufRead, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{Scope, ScopedJoinHandle};

use bytes::{Buf, Bytes, BytesMut};
use tokio::sync::mpsc;

use super::FreeSpaceGuard;
use super::LayerError;
use crate::oci::digest::{Digest, Hasher};

/// Bytes per batch sent to the writer thread. Batching avoids a wakeup per network chunk.
const BATCH_BYTES: usize = 64 << 10;
/// Minimum size in bytes counted per chunk, to account for its memory overhead.
const MIN_CHUNK_COST: usize = 1 << 10;
/// Maximum number of queued batches.
const MAX_QUEUED_BATCHES: usize = 8;

/// A message in a layer stream. Closing the channel without `End` aborts the transfer.
#[derive(Debug)]
pub(crate) enum Feed {
    Data(Bytes),
    End,
}

/// The blocking reader of a layer stream.
pub(super) struct FeedReader<'scope> {
    source: mpsc::Receiver<Feed>,
    current: Bytes,
    ended: bool,
    /// The chunks not yet sent to the writer thread.
    batch: Vec<Bytes>,
    batch_bytes: usize,
    batch_sender: SyncSender<Vec<Bytes>>,
    writer: ScopedJoinHandle<'scope, Result<Digest, LayerError>>,
    /// The number of bytes received, shared with the decompression ratio check.
    count: Arc<AtomicU64>,
    /// Expected digest and length of the stream.
    want: Option<(Digest, u64)>,
    /// The failure to return from [`FeedReader::finish`], because reads can return only an
    /// `io::Error`.
    error: Option<LayerError>,
}

impl<'scope> FeedReader<'scope> {
    /// Creates a reader and spawns its blob writer thread in `scope`. Without a `blob`, that thread
    /// only hashes.
    pub(super) fn new(
        scope: &'scope Scope<'scope, '_>,
        source: mpsc::Receiver<Feed>,
        blob: Option<File>,
        hasher: Hasher,
        want: Option<(Digest, u64)>,
    ) -> Self {
        let space = FreeSpaceGuard::new();
        let (batch_sender, batches) = sync_channel(MAX_QUEUED_BATCHES);
        let writer = scope.spawn(move || write_blob(&batches, blob, space, hasher));
        Self {
            source,
            current: Bytes::new(),
            ended: false,
            batch: Vec::new(),
            batch_bytes: 0,
            batch_sender,
            writer,
            count: Arc::default(),
            want,
            error: None,
        }
    }

    /// Returns the shared counter of received bytes.
    pub(super) fn byte_counter(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.count)
    }

    /// Returns at least `length` bytes without consuming them, or fewer at the end of the stream.
    pub(super) fn peek(&mut self, length: usize) -> io::Result<&[u8]> {
        while self.current.len() < length && !self.ended {
            let Some(next) = self.receive()? else { break };
            let mut joined = BytesMut::from(&self.current[..]);
            joined.extend_from_slice(&next);
            self.current = joined.freeze();
        }
        Ok(&self.current)
    }

    /// Drains the stream and verifies it. Returns its digest and length.
    pub(super) fn finish(mut self) -> Result<(Digest, u64), LayerError> {
        while self.error.is_none() && !self.ended {
            self.current.clear();
            // The error is in `self.error`.
            let _ = self.receive();
        }
        self.flush_batch();

        let Self { batch_sender, writer, error, count, want, .. } = self;
        drop(batch_sender);
        // Report a write error such as a full disk first, because it is the root cause.
        let got = writer.join().unwrap_or(Err(LayerError::Stopped))?;
        if let Some(error) = error {
            return Err(error);
        }

        let count = count.load(Ordering::Relaxed);
        match want {
            Some((_, want)) if count < want => Err(LayerError::TooShort { want, got: count }),
            Some((want, _)) if want != got => Err(LayerError::Digest { want, got }),
            _ => Ok((got, count)),
        }
    }

    /// Receives the next chunk, or `None` at the end of the stream.
    fn receive(&mut self) -> io::Result<Option<Bytes>> {
        if self.error.is_some() {
            return Err(io::Error::other("the layer stream has already failed"));
        }

        loop {
            match self.source.blocking_recv() {
                Some(Feed::Data(bytes)) if bytes.is_empty() => {}
                Some(Feed::Data(bytes)) => {
                    return match self.accept(&bytes) {
                        true => Ok(Some(bytes)),
                        false => {
                            Err(io::Error::other("the layer data is too long or cannot be stored"))
                        }
                    };
                }
                Some(Feed::End) => {
                    self.ended = true;
                    return Ok(None);
                }
                None => {
                    self.error = Some(LayerError::Stopped);
                    return Err(io::Error::other("the transfer was stopped"));
                }
            }
        }
    }

    /// Counts and queues a chunk. Returns false on failure, which `finish` reports.
    fn accept(&mut self, bytes: &Bytes) -> bool {
        let length = bytes.len() as u64;
        let count = self.count.fetch_add(length, Ordering::Relaxed) + length;
        if let Some((_, want)) = self.want.as_ref().filter(|(_, want)| count > *want) {
            self.error = Some(LayerError::TooLong { want: *want });
            return false;
        }
        self.batch.push(bytes.clone());
        self.batch_bytes += bytes.len().max(MIN_CHUNK_COST);
        self.batch_bytes < BATCH_BYTES || self.flush_batch()
    }

    /// Sends the current batch to the writer thread. Returns false if that thread has failed.
    fn flush_batch(&mut self) -> bool {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let is_sent = self.batch_sender.send(batch).is_ok();
        self.ended |= !is_sent;
        is_sent
    }
}

/// Hashes all batches and writes them to `blob`. Returns the digest.
fn write_blob(
    batches: &Receiver<Vec<Bytes>>,
    mut blob: Option<File>,
    mut space: FreeSpaceGuard,
    mut hasher: Hasher,
) -> Result<Digest, LayerError> {
    for bytes in batches.iter().flatten() {
        hasher.update(&bytes);
        let Some(blob) = &mut blob else { continue };
        space
            .charge(&*blob, bytes.len() as u64)
            .and_then(|()| blob.write_all(&bytes))
            .map_err(|error| LayerError::Store(error.into()))?;
    }
    Ok(hasher.finish())
}

impl BufRead for FeedReader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.current.is_empty()
            && !self.ended
            && let Some(next) = self.receive()?
        {
            self.current = next;
        }
        Ok(&self.current)
    }

    fn consume(&mut self, amount: usize) {
        self.current.advance(amount);
    }
}

impl Read for FeedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let chunk = self.fill_buf()?;
        let length = chunk.len().min(buffer.len());
        buffer[..length].copy_from_slice(&chunk[..length]);
        self.consume(length);
        Ok(length)
    }
}
