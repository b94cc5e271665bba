//! Filesystem backend for `raft-engine`. The default backend omits `O_CLOEXEC` and leaks log files
//! to every process that the agent spawns.
//!
//! When a write finds the disk full, `raft-engine` begins a new file and tries again. That file then
//! comes from the [`Reserve`]. A log file can therefore end in zeros, which `raft-engine` never sees.
//!
//! `raft-engine` panics if a sync fails. So every change is synced here, as part of the change,
//! whose failure it handles.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};

use super::disk::is_full;
use super::log_integrity::{EXTENSION, HEADER_BYTES};
use super::reserve::Reserve;

pub(super) struct LogFiles {
    reserve: Arc<Reserve>,
    /// Where the records end, in each file that existed at the start.
    lengths: BTreeMap<PathBuf, u64>,
    /// Size of the write that has just found the disk full, which the next file must hold.
    refused_bytes: Arc<AtomicU64>,
}

impl LogFiles {
    pub(super) fn new(reserve: Arc<Reserve>, lengths: BTreeMap<PathBuf, u64>) -> Self {
        Self { reserve, lengths, refused_bytes: Arc::default() }
    }

    fn log_file(&self, path: &Path, file: File, length: u64) -> LogFile {
        LogFile {
            file,
            initial_length: AtomicU64::new(length),
            may_end_in_zeros: path.extension().is_some_and(|extension| extension == EXTENSION),
            reserve: Arc::clone(&self.reserve),
            refused_bytes: Arc::clone(&self.refused_bytes),
        }
    }
}

impl FileSystem for LogFiles {
    type Handle = LogFile;
    type Reader = Cursor;
    type Writer = Cursor;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        let path = path.as_ref();
        let bytes = HEADER_BYTES as u64 + self.refused_bytes.swap(0, Ordering::Relaxed);
        let file = self.reserve.create(path, bytes)?;
        self.reserve.disk().sync_parent(path)?;

        let length = file.metadata()?.len();
        Ok(self.log_file(path, file, length))
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<LogFile> {
        let path = path.as_ref();
        let is_written = permission == Permission::ReadWrite;
        let file = OpenOptions::new().read(true).write(is_written).open(path)?;

        let length = self.lengths.get(path).copied().unwrap_or(file.metadata()?.len());
        Ok(self.log_file(path, file, length))
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        self.reserve.remove(path.as_ref())
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.reserve.disk().rename(from.as_ref(), to.as_ref())
    }

    fn new_reader(&self, file: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { file, offset: 0 })
    }

    fn new_writer(&self, file: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { file, offset: 0 })
    }
}

pub(super) struct LogFile {
    file: File,
    /// The length up to which `raft-engine` recovers the file, and from which it tracks its writes.
    initial_length: AtomicU64,
    /// Whether the next start finds the end of the file's records by itself.
    may_end_in_zeros: bool,
    reserve: Arc<Reserve>,
    refused_bytes: Arc<AtomicU64>,
}

impl Handle for LogFile {
    /// Discards everything after `size`. On a full disk, the file keeps its blocks.
    fn truncate(&self, size: usize) -> io::Result<()> {
        let (disk, length) = (self.reserve.disk(), size as u64);
        let is_full = self.reserve.is_in_use() || self.refused_bytes.load(Ordering::Relaxed) > 0;
        let keeps_blocks = self.may_end_in_zeros && is_full;
        let is_erased = keeps_blocks && disk.zero_from(&self.file, length).is_ok();
        if !is_erased {
            disk.truncate(&self.file, length)?;
        }

        disk.sync(&self.file)?;
        self.initial_length.store(length, Ordering::Relaxed);
        Ok(())
    }

    fn file_size(&self) -> io::Result<usize> {
        usize::try_from(self.initial_length.load(Ordering::Relaxed)).map_err(io::Error::other)
    }

    /// Does nothing, because each write and truncation is already synced.
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// An independent read and write offset in a shared file.
pub(super) struct Cursor {
    file: Arc<LogFile>,
    offset: u64,
}

impl Read for Cursor {
    /// Fills the buffer unless the file ends, because `raft-engine` treats a short read as EOF.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.file.file.read_at(&mut buffer[filled..], self.offset + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.offset += filled as u64;
        Ok(filled)
    }
}

impl Write for Cursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let LogFile { file, reserve, refused_bytes, .. } = &*self.file;
        let disk = reserve.disk();
        match disk.write(file, self.offset, bytes).and_then(|()| disk.sync(file)) {
            Err(error) if is_full(&error) => {
                refused_bytes.store(bytes.len() as u64, Ordering::Relaxed);
                // `raft-engine` detects a full disk by this message.
                return Err(io::Error::new(error.kind(), "nospace"));
            }
            written => written?,
        }

        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let (from, by) = match to {
            SeekFrom::Start(offset) => (offset, 0),
            SeekFrom::Current(by) => (self.offset, by),
            SeekFrom::End(by) => (self.file.file.metadata()?.len(), by),
        };
        self.offset = from.checked_add_signed(by).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, size: usize) -> io::Result<()> {
        self.file.truncate(size)?;
        self.offset = size as u64;
        Ok(())
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        // On tmpfs, a failed allocation frees the unwritten blocks that its range already had.
        let start = self.file.file.metadata()?.len();
        self.file.reserve.disk().allocate(&self.file.file, start, (offset + size) as u64)
    }
}
