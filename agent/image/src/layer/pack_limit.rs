//! Aborts packing when it is cancelled or the output would exceed the disk size. A sparse file can
//! claim terabytes, and all of its zeros would be read and hashed.

use std::cell::Cell;
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::Stat;

/// A size limit and cancellation check for packing one directory.
pub(crate) struct Bound<F> {
    /// The total size in bytes of the directory's filesystem.
    disk: u64,
    /// Whether a file larger than the filesystem has been seen.
    is_over: Cell<bool>,
    is_wanted: F,
}

impl<F: Fn() -> bool> Bound<F> {
    /// Creates a limit for `folder`. Packing is cancelled when `is_wanted` returns false.
    pub(crate) fn of(folder: &Path, is_wanted: F) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(folder)?;
        let disk = disk.f_blocks.saturating_mul(disk.f_frsize);
        Ok(Self { disk, is_over: Cell::new(false), is_wanted })
    }

    /// Checks a file's size. Call this before packing each file.
    pub(crate) fn see(&self, found: &Stat) {
        if u64::try_from(found.st_size).unwrap_or(0) > self.disk {
            self.is_over.set(true);
        }
    }

    /// Wraps `output` in a writer that fails once the limit is exceeded or packing is cancelled.
    pub(crate) fn around<W: Write>(&self, output: W) -> Bounded<'_, F, W> {
        Bounded { bound: self, count: 0, output }
    }
}

/// The writer returned by [`Bound::around`].
pub(crate) struct Bounded<'a, F, W> {
    bound: &'a Bound<F>,
    count: u64,
    output: W,
}

impl<F, W> Bounded<'_, F, W> {
    /// Returns the underlying writer.
    pub(crate) fn into_inner(self) -> W {
        self.output
    }
}

impl<F: Fn() -> bool, W: Write> Write for Bounded<'_, F, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !(self.bound.is_wanted)() {
            return Err(io::Error::other("packing was cancelled"));
        }
        if self.bound.is_over.get() || self.count > self.bound.disk {
            return Err(io::Error::other("apparent size, including sparse holes, is larger than the disk"));
        }
        let length = self.output.write(bytes)?;
        self.count += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
