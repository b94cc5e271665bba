//! Cooperative cancellation for blocking threads, which cannot be cancelled by dropping a future.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A cancellation flag. Clones share the flag.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

/// The error returned after cancellation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the operation was cancelled")]
pub(crate) struct Stopped;

/// A guard that cancels the operation when dropped.
#[derive(Debug)]
pub(crate) struct Waiting(Stop);

impl Stop {
    pub(crate) fn check(&self) -> Result<(), Stopped> {
        if self.0.load(Ordering::Relaxed) { Err(Stopped) } else { Ok(()) }
    }

    /// Wraps a reader so that it fails after cancellation. A small archive can take hours to
    /// decompress.
    pub(crate) fn around<R: Read>(&self, reader: R) -> Stoppable<R> {
        Stoppable { reader, stop: self.clone() }
    }

    pub(crate) fn when_dropped(&self) -> Waiting {
        Waiting(self.clone())
    }
}

/// The reader returned by [`Stop::around`].
pub(crate) struct Stoppable<R> {
    reader: R,
    stop: Stop,
}

impl<R: Read> Read for Stoppable<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stop.check().map_err(io::Error::other)?;
        self.reader.read(buffer)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.0.store(true, Ordering::Relaxed);
    }
}
