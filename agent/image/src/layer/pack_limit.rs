//! Aborts packing when it is cancelled or the output would exceed the disk size. A sparse file can
//! claim terabytes, and all of its zeros would be read and hashed.

use std::cell::Cell;
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::Stat;

/// A size limit and cancellation check for packing one directory.
pub(crate) struct PackLimit<F> {
    /// The total size in bytes of the directory's filesystem.
    disk: u64,
    /// Whether a file larger than the filesystem has been seen.
    exceeded: Cell<bool>,
    should_continue: F,
}

impl<F: Fn() -> bool> PackLimit<F> {
    /// Creates a limit for `dir`. Packing is cancelled when `should_continue` returns false.
    pub(crate) fn new(dir: &Path, should_continue: F) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(dir)?;
        let disk = disk.f_blocks.saturating_mul(disk.f_frsize);
        Ok(Self { disk, exceeded: Cell::new(false), should_continue })
    }

    /// Checks a file's size. Call this before packing each file.
    pub(crate) fn check_file(&self, stat: &Stat) {
        if u64::try_from(stat.st_size).unwrap_or(0) > self.disk {
            self.exceeded.set(true);
        }
    }

    /// Wraps `output` in a writer that fails once the limit is exceeded or packing is cancelled.
    pub(crate) fn wrap<W: Write>(&self, output: W) -> LimitedWriter<'_, F, W> {
        LimitedWriter { limit: self, count: 0, output }
    }
}

/// The writer returned by [`PackLimit::wrap`].
pub(crate) struct LimitedWriter<'a, F, W> {
    limit: &'a PackLimit<F>,
    count: u64,
    output: W,
}

impl<F: Fn() -> bool, W: Write> Write for LimitedWriter<'_, F, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !(self.limit.should_continue)() {
            return Err(io::Error::other("packing was cancelled"));
        }
        if self.limit.exceeded.get() || self.count > self.limit.disk {
            return Err(io::Error::other(
                "apparent size, including sparse holes, is larger than the disk",
            ));
        }
        let length = self.output.write(bytes)?;
        self.count += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
