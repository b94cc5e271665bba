//! The compressed bytes of a layer on their way from an async task to a blocking thread.
//!
//! All that is read is also hashed and written to the blob's file, by a thread of its own: to decompress it takes
//! longer than both. Whether it was what it should be is known at the end ([`FeedReader::finish`]).

use std::fs::File;
use std::io::{self, BufRead, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{Scope, ScopedJoinHandle};

use bytes::{Buf, Bytes, BytesMut};
use tokio::sync::mpsc;

use super::LayerError;
use super::Room;
use crate::oci::digest::{Digest, Hasher};

/// Bytes that are kept at once: by itself, each piece from the network would wake a thread.
const BATCH: usize = 64 << 10;
/// What a piece counts at the least: it takes memory, however short it is.
const PIECE: usize = 1 << 10;
/// So many times that may wait.
const BATCHES: usize = 8;

/// What the sender has to say. A sender that goes without `End` has given up.
#[derive(Debug)]
pub(crate) enum Feed {
    Data(Bytes),
    End,
}

/// The reading end.
pub(super) struct FeedReader<'scope> {
    source: mpsc::Receiver<Feed>,
    current: Bytes,
    ended: bool,
    /// What is still to be kept, and its size.
    batch: (Vec<Bytes>, usize),
    keeper: SyncSender<Vec<Bytes>>,
    kept: ScopedJoinHandle<'scope, Result<Digest, LayerError>>,
    /// Bytes that have come; read by whoever weighs what they unpack to.
    count: Arc<AtomicU64>,
    want: Option<(Digest, u64)>,
    /// What went wrong, for [`FeedReader::finish`]: an `io::Error` can't carry it.
    error: Option<LayerError>,
}

impl<'scope> FeedReader<'scope> {
    /// One whose bytes are kept by a thread of that scope.
    pub(super) fn new(
        scope: &'scope Scope<'scope, '_>,
        source: mpsc::Receiver<Feed>,
        blob: File,
        want: Option<(Digest, u64)>,
    ) -> Self {
        let hasher = Hasher::for_digest(want.as_ref().map(|(digest, _)| digest));
        let (room, (keeper, batches)) = (Room::new(), sync_channel(BATCHES));
        let kept = scope.spawn(move || keep(&batches, blob, room, hasher));
        Self {
            source,
            current: Bytes::new(),
            ended: false,
            batch: (Vec::new(), 0),
            keeper,
            kept,
            count: Arc::default(),
            want,
            error: None,
        }
    }

    /// Counts the bytes that have been read.
    pub(super) fn taken(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.count)
    }

    /// At least `length` bytes without consuming them; fewer only at the end.
    pub(super) fn peek(&mut self, length: usize) -> io::Result<&[u8]> {
        while self.current.len() < length && !self.ended {
            let Some(next) = self.receive()? else { break };
            let mut joined = BytesMut::from(&self.current[..]);
            joined.extend_from_slice(&next);
            self.current = joined.freeze();
        }
        Ok(&self.current)
    }

    /// Reads to the end and checks what has been read. Returns the digest and the length.
    pub(super) fn finish(mut self) -> Result<(Digest, u64), LayerError> {
        while self.error.is_none() && !self.ended {
            self.current.clear();
            // The error is in `self.error`.
            let _ = self.receive();
        }
        self.hand_on();
        let Self { keeper, kept, error, count, want, .. } = self;
        drop(keeper);
        // That the disk is full explains more than what became of the rest.
        let got = kept.join().unwrap_or(Err(LayerError::Stopped))?;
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

    /// The next piece; nothing at the end.
    fn receive(&mut self) -> io::Result<Option<Bytes>> {
        if self.error.is_some() {
            return Err(io::Error::other("the layer's bytes have stopped"));
        }
        loop {
            match self.source.blocking_recv() {
                Some(Feed::Data(bytes)) if bytes.is_empty() => {}
                Some(Feed::Data(bytes)) => {
                    return match self.take(&bytes) {
                        true => Ok(Some(bytes)),
                        false => Err(io::Error::other("the layer's bytes were refused")),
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

    /// False when no more is wanted, for which there is a reason at the end.
    fn take(&mut self, bytes: &Bytes) -> bool {
        let length = bytes.len() as u64;
        let count = self.count.fetch_add(length, Ordering::Relaxed) + length;
        if let Some((_, want)) = self.want.as_ref().filter(|(_, want)| count > *want) {
            self.error = Some(LayerError::TooLong { want: *want });
            return false;
        }
        self.batch.0.push(bytes.clone());
        self.batch.1 += bytes.len().max(PIECE);
        self.batch.1 < BATCH || self.hand_on()
    }

    /// Has kept what has come since the last time. False when the disk takes no more.
    fn hand_on(&mut self) -> bool {
        let (batch, _) = std::mem::take(&mut self.batch);
        let is_taken = self.keeper.send(batch).is_ok();
        self.ended |= !is_taken;
        is_taken
    }
}

/// Hashes what comes and writes it down; returns the digest once that was all.
fn keep(
    batches: &Receiver<Vec<Bytes>>,
    mut blob: File,
    mut room: Room,
    mut hasher: Hasher,
) -> Result<Digest, LayerError> {
    for bytes in batches.iter().flatten() {
        hasher.update(&bytes);
        room.take(&blob, bytes.len() as u64)
            .and_then(|()| blob.write_all(&bytes))
            .map_err(|error| LayerError::Keep(error.into()))?;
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
        let piece = self.fill_buf()?;
        let length = piece.len().min(buffer.len());
        buffer[..length].copy_from_slice(&piece[..length]);
        self.consume(length);
        Ok(length)
    }
}
