//! Where the packing of files ends that nobody waits for, or that are larger than any disk: a file of holes can say
//! that it has terabytes, and all of its zeros would be read and hashed.

use std::cell::Cell;
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::Stat;

/// Sees that a folder is packed only as far as it makes sense.
pub(crate) struct Bound<F> {
    /// Bytes of the disk that the folder is on.
    disk: u64,
    /// A file has more.
    is_over: Cell<bool>,
    is_wanted: F,
}

impl<F: Fn() -> bool> Bound<F> {
    /// `is_wanted` says whether anybody still waits for what is packed.
    pub(crate) fn of(folder: &Path, is_wanted: F) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(folder)?;
        let disk = disk.f_blocks.saturating_mul(disk.f_frsize);
        Ok(Self { disk, is_over: Cell::new(false), is_wanted })
    }

    /// Is told of each file before it is packed.
    pub(crate) fn see(&self, found: &Stat) {
        if u64::try_from(found.st_size).unwrap_or(0) > self.disk {
            self.is_over.set(true);
        }
    }

    /// Where the archive goes, until it has gone too far.
    pub(crate) fn around<W: Write>(&self, output: W) -> Bounded<'_, F, W> {
        Bounded { bound: self, count: 0, output }
    }
}

/// See [`Bound::around`].
pub(crate) struct Bounded<'a, F, W> {
    bound: &'a Bound<F>,
    count: u64,
    output: W,
}

impl<F, W> Bounded<'_, F, W> {
    /// Where it went.
    pub(crate) fn into_inner(self) -> W {
        self.output
    }
}

impl<F: Fn() -> bool, W: Write> Write for Bounded<'_, F, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !(self.bound.is_wanted)() {
            return Err(io::Error::other("nobody waits for it any more"));
        }
        if self.bound.is_over.get() || self.count > self.bound.disk {
            return Err(io::Error::other("with its holes it is larger than the disk"));
        }
        let length = self.output.write(bytes)?;
        self.count += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
