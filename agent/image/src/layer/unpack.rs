//! The three-thread pipeline that unpacks a layer while it downloads.
//!
//! ```text
//! feed -> [decompress] -> blocks -> [hash, untar]
//!            |
//!            +-> [hash, store]
//! ```
//!
//! Blocks are recycled. When one side fails, the other stops. Corrupt input is still read to the
//! end, because a digest mismatch is the more useful error.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};

use shoal_proto::panic_scope::catch;
use tokio::sync::mpsc;

use super::decompress::{Compression, PEEK_LEN};
use super::extract::{ExtractError, extract};
use super::stream_bridge::{Feed, FeedReader};
use super::{LayerError, decompression_limit};
use crate::concurrency::cancel::CancelToken;
use crate::oci::digest::{Digest, Hasher};
use shoal_files::archive::{Archive, TarError};

const BLOCK: usize = 256 << 10;
/// Number of blocks queued between the threads (2 MiB), enough to smooth out speed differences.
const BLOCKS: usize = 8;

/// The digests to verify a layer against. They are unset for imports, where they are not known in
/// advance.
#[derive(Debug, Clone, Default)]
pub(crate) struct Expected {
    /// Digest and length of the compressed bytes.
    pub(crate) blob: Option<(Digest, u64)>,
    /// Digest of the uncompressed archive.
    pub(crate) diff_id: Option<Digest>,
    /// The cancellation flag. Closing the feed is not enough, because a few kilobytes that were
    /// already received can take hours to unpack.
    pub(crate) stop: CancelToken,
}

/// The digests and sizes of an unpacked layer.
#[derive(Debug, Clone)]
pub(crate) struct Unpacked {
    pub(crate) blob: Digest,
    pub(crate) blob_size: u64,
    pub(crate) diff_id: Digest,
    pub(crate) compression: Compression,
    /// The total file size in bytes.
    pub(crate) content: u64,
}

/// Unpacks `feed` into the empty directory `root` and writes the compressed bytes to `blob`.
///
/// Blocks the thread. After an error, the caller must discard both outputs.
pub(crate) fn unpack(
    feed: mpsc::Receiver<Feed>,
    blob: File,
    root: &Path,
    expected: Expected,
) -> Result<Unpacked, LayerError> {
    // Decompressed blocks go to the extractor, which sends their buffers back for reuse.
    let (block_sender, block_receiver) = sync_channel(BLOCKS);
    let (recycle_sender, recycle_receiver) = channel();
    let diff_id = expected.diff_id;

    // A disk error aborts the transfer immediately unless a digest is expected. Corrupt data can
    // also cause disk errors, and the digest shows whether the sender is at fault.
    let disk_failed = AtomicBool::new(false);
    let has_digest = expected.blob.is_some();
    let should_abort = || {
        let is_disk_error_final = !has_digest && disk_failed.load(Ordering::Acquire);
        is_disk_error_final || expected.stop.check().is_err()
    };

    let (decoded, extracted) = std::thread::scope(|scope| {
        let reader = FeedReader::new(scope, feed, blob, expected.blob);
        let decoder = scope.spawn(|| {
            // Move the channel ends into this thread instead of borrowing them. The sender is
            // then dropped when decoding ends, which unblocks the extractor.
            let (block_sender, recycle_receiver) = (block_sender, recycle_receiver);
            // A panic in a decompressor fails only this layer.
            catch(|| decode(reader, &block_sender, &recycle_receiver, should_abort))
                .unwrap_or(Err(LayerError::Stopped))
        });
        let blocks = BlockReader::new(
            block_receiver,
            recycle_sender,
            diff_id.as_ref(),
            expected.stop.clone(),
        );
        let extracted = untar(blocks, root, &disk_failed);
        (decoder.join().unwrap_or(Err(LayerError::Stopped)), extracted)
    });

    let (decoded, extracted) = match (decoded, extracted) {
        // The read error only reflects that the decoder stopped or the layer was cancelled.
        (
            Err(LayerError::Stopped),
            Err(LayerError::Extract(ExtractError::Tar(TarError::Read(_)))),
        ) => return Err(LayerError::Stopped),
        // Any other extraction error is more useful than the decoder's `Stopped`.
        (Err(LayerError::Stopped), Err(error)) => return Err(error),
        (Err(error), _) | (Ok(_), Err(error)) => return Err(error),
        (Ok(decoded), Ok(extracted)) => (decoded, extracted),
    };

    match diff_id {
        Some(want) if want != extracted.diff_id => {
            Err(LayerError::DiffId { want, got: extracted.diff_id })
        }
        _ => Ok(Unpacked {
            blob: decoded.blob,
            blob_size: decoded.size,
            compression: decoded.compression,
            diff_id: extracted.diff_id,
            content: extracted.content,
        }),
    }
}

struct Decoded {
    blob: Digest,
    size: u64,
    compression: Compression,
}

struct Extracted {
    diff_id: Digest,
    content: u64,
}

/// A block of decompressed data, or the verified end of the stream.
enum Block {
    /// A buffer and the number of valid bytes in it.
    Data(Vec<u8>, usize),
    End,
}

/// Decompresses the feed into blocks, and then verifies the compressed blob.
fn decode(
    mut feed: FeedReader<'_>,
    block_sender: &SyncSender<Block>,
    recycle_receiver: &Receiver<Vec<u8>>,
    should_abort: impl Fn() -> bool,
) -> Result<Decoded, LayerError> {
    let pumped = feed
        .peek(PEEK_LEN)
        .map_err(|_| LayerError::Stopped)
        .and_then(Compression::detect)
        .and_then(|compression| {
            Ok((compression, pump(&mut feed, compression, block_sender, recycle_receiver)?))
        });
    if should_abort() {
        return Err(LayerError::Stopped);
    }
    // Report stream errors, such as a digest mismatch, before decoding errors.
    let (blob, size) = feed.finish()?;
    let (compression, complete) = pumped?;
    // Send `End` only after the blob has been verified.
    if !complete || block_sender.send(Block::End).is_err() {
        return Err(LayerError::Stopped);
    }
    Ok(Decoded { blob, size, compression })
}

/// Decompresses the feed into blocks. Returns false if the receiver stopped early.
fn pump(
    feed: &mut FeedReader<'_>,
    compression: Compression,
    block_sender: &SyncSender<Block>,
    recycle_receiver: &Receiver<Vec<u8>>,
) -> Result<bool, LayerError> {
    let damaged = |source: io::Error| LayerError::Decode { compression, source: source.into() };
    let compressed_bytes = feed.byte_counter();
    let mut decompressed_bytes = 0u64;
    let mut reader = compression.reader(feed).map_err(damaged)?;

    loop {
        let mut block = recycle_receiver.try_recv().unwrap_or_else(|_| vec![0; BLOCK]);
        let mut length = 0;
        while length < block.len() {
            match reader.read(&mut block[length..]) {
                Ok(0) => break,
                Ok(count) => length += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(damaged(error)),
            }
        }
        if length == 0 {
            return Ok(true);
        }

        decompressed_bytes += length as u64;
        decompression_limit::check(
            compressed_bytes.load(Ordering::Relaxed),
            decompressed_bytes,
            decompression_limit::LAYER_ALLOWANCE,
        )?;
        if block_sender.send(Block::Data(block, length)).is_err() {
            return Ok(false);
        }
    }
}

fn untar(
    reader: BlockReader,
    root: &Path,
    disk_failed: &AtomicBool,
) -> Result<Extracted, LayerError> {
    let mut archive = Archive::new(reader);
    let content = extract(&mut archive, root).map_err(LayerError::from).inspect_err(|error| {
        disk_failed.store(error.local_io_error().is_some(), Ordering::Release);
    })?;
    Ok(Extracted { diff_id: archive.into_source().hasher.finish(), content })
}

/// A reader that hashes the decompressed blocks as they arrive.
struct BlockReader {
    block_receiver: Receiver<Block>,
    recycle_sender: Sender<Vec<u8>>,
    hasher: Hasher,
    current: Vec<u8>,
    position: usize,
    length: usize,
    ended: bool,
    stop: CancelToken,
}

impl BlockReader {
    fn new(
        block_receiver: Receiver<Block>,
        recycle_sender: Sender<Vec<u8>>,
        diff_id: Option<&Digest>,
        stop: CancelToken,
    ) -> Self {
        let hasher = Hasher::for_digest(diff_id);
        Self {
            block_receiver,
            recycle_sender,
            hasher,
            current: Vec::new(),
            position: 0,
            length: 0,
            ended: false,
            stop,
        }
    }
}

impl BufRead for BlockReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.stop.check().map_err(io::Error::other)?;
        if self.position == self.length && !self.ended {
            let consumed = std::mem::take(&mut self.current);
            self.position = 0;
            self.length = 0;
            if !consumed.is_empty() {
                // The decoder may already have finished.
                let _ = self.recycle_sender.send(consumed);
            }

            match self.block_receiver.recv() {
                Ok(Block::Data(block, length)) => {
                    self.hasher.update(&block[..length]);
                    self.current = block;
                    self.length = length;
                }
                Ok(Block::End) => self.ended = true,
                Err(_) => return Err(io::Error::other("the layer stream ended unexpectedly")),
            }
        }
        Ok(&self.current[self.position..self.length])
    }

    fn consume(&mut self, amount: usize) {
        self.position = (self.position + amount).min(self.length);
    }
}

impl Read for BlockReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let chunk = self.fill_buf()?;
        let length = chunk.len().min(buffer.len());
        buffer[..length].copy_from_slice(&chunk[..length]);
        self.consume(length);
        Ok(length)
    }
}

#[cfg(test)]
mod tests;
