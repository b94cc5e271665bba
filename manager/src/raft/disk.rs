//! The system calls by which the Raft log, its snapshots and its reserve change the disk. Tests
//! make them fail.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

/// Size of the writes that fill a range with zeros.
const ZERO_CHUNK_BYTES: u64 = 256 << 10;

/// The filesystem of a Raft directory.
#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    #[cfg(test)]
    pub(super) faults: std::sync::Arc<super::tests::Faults>,
}

/// Returns whether `error` means that the filesystem or a quota has no space left.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

impl Disk {
    /// Lets a test fail the next call. `needs_blocks` says whether the call takes free space.
    #[cfg(test)]
    fn check(&self, needs_blocks: impl FnOnce() -> bool) -> io::Result<()> {
        self.faults.next_call(needs_blocks())
    }

    #[cfg(not(test))]
    fn check(&self, _needs_blocks: impl FnOnce() -> bool) -> io::Result<()> {
        Ok(())
    }

    /// Creates an empty file, or empties an existing one.
    pub(super) fn create(&self, path: &Path) -> io::Result<File> {
        self.check(|| true)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(0o600).open(path)
    }

    /// Allocates the bytes from `start` to `end`, and extends the file to cover them.
    pub(super) fn allocate(&self, file: &File, start: u64, end: u64) -> io::Result<()> {
        if end <= start {
            return Ok(());
        }
        self.check(|| true)?;
        Ok(fallocate(file, FallocateFlags::empty(), start, end - start)?)
    }

    pub(super) fn write(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        self.check(|| file.metadata().is_ok_and(|metadata| metadata.len() < end))?;
        file.write_all_at(bytes, offset)
    }

    /// Overwrites the file with zeros from `start` to its end. Unlike a truncation, this keeps the
    /// blocks.
    pub(super) fn zero_from(&self, file: &File, start: u64) -> io::Result<()> {
        let end = file.metadata()?.len();
        let zeros = vec![0; ZERO_CHUNK_BYTES as usize];
        for offset in (start..end).step_by(zeros.len()) {
            self.write(file, offset, &zeros[..ZERO_CHUNK_BYTES.min(end - offset) as usize])?;
        }
        Ok(())
    }

    pub(super) fn truncate(&self, file: &File, length: u64) -> io::Result<()> {
        self.check(|| false)?;
        file.set_len(length)
    }

    pub(super) fn sync(&self, file: &File) -> io::Result<()> {
        self.check(|| false)?;
        file.sync_data()
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check(|| false)?;
        fs::rename(from, to)
    }

    /// Makes the creation, renaming or removal of `path` durable.
    pub(super) fn sync_parent(&self, path: &Path) -> io::Result<()> {
        self.check(|| false)?;
        File::open(path.parent().unwrap_or(path))?.sync_all()
    }

    /// Returns the total and the available bytes of the filesystem that holds `dir`.
    pub(super) fn space(&self, dir: &Path) -> io::Result<(u64, u64)> {
        let stat = rustix::fs::statvfs(dir)?;
        let available = if self.check(|| true).is_ok() { stat.f_bavail } else { 0 };
        Ok((stat.f_blocks.saturating_mul(stat.f_frsize), available.saturating_mul(stat.f_frsize)))
    }
}
