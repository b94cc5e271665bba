//! Cooperative cancellation for blocking threads, which cannot be cancelled by dropping a future.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A cancellation flag. Clones share the flag.
#[derive(Debug, Clone, Default)]
pub(crate) struct CancelToken(Arc<AtomicBool>);

/// The error returned after cancellation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the operation was cancelled")]
pub(crate) struct Cancelled;

/// A guard that cancels the operation when dropped.
#[derive(Debug)]
pub(crate) struct CancelGuard(CancelToken);

impl CancelToken {
    pub(crate) fn check(&self) -> Result<(), Cancelled> {
        if self.0.load(Ordering::Relaxed) { Err(Cancelled) } else { Ok(()) }
    }

    /// Wraps a reader so that it fails after cancellation. A small archive can take hours to
    /// decompress.
    pub(crate) fn wrap<R: Read>(&self, reader: R) -> CancellableReader<R> {
        CancellableReader { reader, stop: self.clone() }
    }

    pub(crate) fn drop_guard(&self) -> CancelGuard {
        CancelGuard(self.clone())
    }
}

/// The reader returned by [`CancelToken::wrap`].
pub(crate) struct CancellableReader<R> {
    reader: R,
    stop: CancelToken,
}

impl<R: Read> Read for CancellableReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stop.check().map_err(io::Error::other)?;
        self.reader.read(buffer)
    }
}

impl Drop for CancelGuard {
    fn drop(&mut self) {
        self.0.0.store(true, Ordering::Relaxed);
    }
}
