//! Tells threads that nobody waits for their work any more: unlike a task, a thread can't be dropped.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Clones are one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

/// The work is not wanted any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the work was stopped")]
pub(crate) struct Stopped;

/// Stops when it is dropped.
#[derive(Debug)]
pub(crate) struct Waiting(Stop);

impl Stop {
    pub(crate) fn check(&self) -> Result<(), Stopped> {
        if self.0.load(Ordering::Relaxed) { Err(Stopped) } else { Ok(()) }
    }

    /// Ends what comes from a reader as well: a small archive can hold zeros for hours.
    pub(crate) fn around<R: Read>(&self, reader: R) -> Stoppable<R> {
        Stoppable { reader, stop: self.clone() }
    }

    pub(crate) fn when_dropped(&self) -> Waiting {
        Waiting(self.clone())
    }
}

/// See [`Stop::around`].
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
