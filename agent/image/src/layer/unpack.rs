//! The three-thread pipeline that unpacks a layer while it downloads.
//!
//! ```text
//! feed -> [decompress] -> blocks -> [hash, untar]
//!            |
//!            +-> [hash, store]
//! ```
//!
//! Blocks are recycled. When one side fails, the other stops. Corrupt input is still read to the
//! end, because a digest mismatch is the more useful error. An uncompressed layer is hashed only
//! once, because its blob is its archive.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};

use shoal_proto::panic_scope::catch;
use tokio::sync::mpsc;

use super::compare::has_files;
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
    let (decoded, diff_id, content) =
        read_layer(feed, Some(blob), expected, |archive| extract(archive, root))?;
    let Decoded { blob, size: blob_size, compression } = decoded;
    Ok(Unpacked { blob, blob_size, diff_id, compression, content })
}

/// Returns true if `feed` has the expected digests and unpacking it would reproduce `root`. Writes
/// nothing. False does not prove damage (see [`super::compare`]).
pub(crate) fn is_unpacked_in(feed: mpsc::Receiver<Feed>, root: &Path, expected: Expected) -> bool {
    let stop = expected.stop.clone();
    let compare = |archive: &mut Archive<BlockReader>| Ok(has_files(root, archive, &stop));
    read_layer(feed, None, expected, compare).is_ok_and(|(_, _, is_same)| is_same)
}

/// Passes the archive in `feed` to `consume`, which must drain it, and verifies the digests.
/// Returns the blob's description, the diff ID and the result of `consume`.
fn read_layer<T>(
    feed: mpsc::Receiver<Feed>,
    blob: Option<File>,
    expected: Expected,
    consume: impl FnOnce(&mut Archive<BlockReader>) -> Result<T, ExtractError>,
) -> Result<(Decoded, Digest, T), LayerError> {
    // Decompressed blocks go to the extractor, which sends their buffers back for reuse.
    let (block_sender, block_receiver) = sync_channel(BLOCKS);
    let (recycle_sender, recycle_receiver) = channel();
    let diff_id = expected.diff_id;
    let hasher = Hasher::for_digest(diff_id.as_ref());
    let blob_hasher = Hasher::for_digest(expected.blob.as_ref().map(|(digest, _)| digest));
    let has_one_algorithm = hasher.algorithm() == blob_hasher.algorithm();

    // A disk error aborts the transfer immediately unless a digest is expected. Corrupt data can
    // also cause disk errors, and the digest shows whether the sender is at fault.
    let disk_failed = AtomicBool::new(false);
    let has_digest = expected.blob.is_some();
    let should_abort = || {
        let is_disk_error_final = !has_digest && disk_failed.load(Ordering::Acquire);
        is_disk_error_final || expected.stop.check().is_err()
    };

    let (decoded, extracted) = std::thread::scope(|scope| {
        let reader = FeedReader::new(scope, feed, blob, blob_hasher, expected.blob);
        let decoder = scope.spawn(|| {
            // Move the channel ends into this thread instead of borrowing them. The sender is
            // then dropped when decoding ends, which unblocks the extractor.
            let (block_sender, recycle_receiver) = (block_sender, recycle_receiver);
            // A panic in a decompressor fails only this layer.
            catch(|| {
                decode(reader, has_one_algorithm, &block_sender, &recycle_receiver, should_abort)
            })
            .unwrap_or(Err(LayerError::Stopped))
        });
        let blocks =
            BlockReader::new(block_receiver, recycle_sender, hasher, expected.stop.clone());
        let extracted = untar(blocks, consume, &disk_failed);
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

    let got = extracted.diff_id.unwrap_or_else(|| decoded.blob.clone());
    match diff_id {
        Some(want) if want != got => Err(LayerError::DiffId { want, got }),
        _ => Ok((decoded, got, extracted.output)),
    }
}

struct Decoded {
    blob: Digest,
    size: u64,
    compression: Compression,
}

struct Extracted<T> {
    /// The digest of the archive, or `None` if it is that of the blob.
    diff_id: Option<Digest>,
    output: T,
}

/// A message from the decoder to the extractor.
enum Block {
    /// The diff ID equals the blob's digest, so the data that follows needs no hashing.
    SameAsBlob,
    /// A buffer and the number of valid bytes in it.
    Data(Vec<u8>, usize),
    /// The verified end of the stream.
    End,
}

/// Decompresses the feed into blocks, and then verifies the compressed blob. `has_one_algorithm`
/// tells whether the blob's digest and the diff ID use the same algorithm.
fn decode(
    mut feed: FeedReader<'_>,
    has_one_algorithm: bool,
    block_sender: &SyncSender<Block>,
    recycle_receiver: &Receiver<Vec<u8>>,
    should_abort: impl Fn() -> bool,
) -> Result<Decoded, LayerError> {
    let pumped = feed
        .peek(PEEK_LEN)
        .map_err(|_| LayerError::Stopped)
        .and_then(Compression::detect)
        .and_then(|compression| {
            if compression == Compression::None && has_one_algorithm {
                // If the extractor has stopped, `pump` notices.
                let _ = block_sender.send(Block::SameAsBlob);
            }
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

fn untar<T>(
    reader: BlockReader,
    consume: impl FnOnce(&mut Archive<BlockReader>) -> Result<T, ExtractError>,
    disk_failed: &AtomicBool,
) -> Result<Extracted<T>, LayerError> {
    let mut archive = Archive::new(reader);
    let output = consume(&mut archive).map_err(LayerError::from).inspect_err(|error| {
        disk_failed.store(error.local_io_error().is_some(), Ordering::Release);
    })?;
    Ok(Extracted { diff_id: archive.into_source().hasher.map(Hasher::finish), output })
}

/// A reader that hashes the decompressed blocks as they arrive.
struct BlockReader {
    block_receiver: Receiver<Block>,
    recycle_sender: Sender<Vec<u8>>,
    hasher: Option<Hasher>,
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
        hasher: Hasher,
        stop: CancelToken,
    ) -> Self {
        Self {
            block_receiver,
            recycle_sender,
            hasher: Some(hasher),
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
        while self.position == self.length && !self.ended {
            let consumed = std::mem::take(&mut self.current);
            self.position = 0;
            self.length = 0;
            if !consumed.is_empty() {
                // The decoder may already have finished.
                let _ = self.recycle_sender.send(consumed);
            }

            match self.block_receiver.recv() {
                Ok(Block::SameAsBlob) => self.hasher = None,
                Ok(Block::Data(block, length)) => {
                    if let Some(hasher) = &mut self.hasher {
                        hasher.update(&block[..length]);
                    }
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
