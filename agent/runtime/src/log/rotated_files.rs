//! Reads rotated log files as one sequence, oldest first, while the writer renames them.
//!
//! Readers hold a shared flock(2) on their current file. The writer deletes the oldest files first
//! and stops at a locked file, so a reader can find the next file.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead, BufReader, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use super::blocks::{self, BLOCK_BYTES};
use super::rotated;

/// Upper bound on rotation numbers, far above any real value.
const MAX_AGE: u32 = 1000;
/// Maximum number of consecutive missing rotation numbers to skip. Gaps appear briefly during a
/// rotation.
const MAX_GAPS: u32 = 3;
/// Maximum number of scans while files are being renamed.
const MAX_ATTEMPTS: u32 = 200;
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// An open log file, locked against deletion.
pub(super) struct LogFile {
    reader: BufReader<File>,
    inode: u64,
    position: u64,
}

/// The file that follows the current file.
pub(super) struct Next {
    pub(super) file: LogFile,
    /// Whether files in between were deleted because the reader was too slow.
    pub(super) missed: bool,
}

/// A position in the log.
#[derive(Clone, Copy)]
pub(super) struct Position {
    inode: u64,
    position: u64,
}

/// Lists the log files as `(rotation number, inode)`, newest first.
fn files(path: &Path) -> io::Result<Vec<(u32, u64)>> {
    let mut found = Vec::new();
    let mut gaps = 0;
    for age in 0..MAX_AGE {
        match fs::metadata(rotated(path, age)) {
            Ok(file) => {
                gaps = 0;
                found.push((age, file.ino()));
            }
            Err(error) if error.kind() == ErrorKind::NotFound && gaps < MAX_GAPS => gaps += 1,
            Err(error) if error.kind() == ErrorKind::NotFound => break,
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Returns the current end of the log, or `None` if it does not exist yet.
pub(super) fn end(path: &Path) -> io::Result<Option<Position>> {
    for age in 0..=MAX_GAPS {
        match fs::metadata(rotated(path, age)) {
            Ok(file) => return Ok(Some(Position { inode: file.ino(), position: file.len() })),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Retries `scan` until it gives a definite result, so that a rotation is never mistaken for the
/// end of the log. `scan` returns `None` to be retried, so `Some(None)` is a definite "no file".
fn retry_until_stable<T>(scan: impl Fn() -> io::Result<Option<T>>) -> io::Result<T> {
    for _ in 0..MAX_ATTEMPTS {
        if let Some(found) = scan()? {
            return Ok(found);
        }
        thread::sleep(RETRY_INTERVAL);
    }
    Err(io::Error::new(ErrorKind::ResourceBusy, "the log files are being rotated; try again"))
}

impl LogFile {
    /// Opens and locks a log file. Returns `None` if it was renamed or is being deleted.
    fn open(path: &Path, inode: u64) -> io::Result<Option<Self>> {
        let file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        match file.try_lock_shared() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        let metadata = file.metadata()?;
        let is_same = metadata.ino() == inode && metadata.nlink() > 0;
        Ok(is_same.then(|| Self { reader: BufReader::new(file), inode, position: 0 }))
    }

    /// Opens the oldest file, or returns `None` if the log does not exist yet.
    pub(super) fn oldest(path: &Path) -> io::Result<Option<Self>> {
        retry_until_stable(|| match files(path)?.pop() {
            Some((age, inode)) => Ok(Self::open(&rotated(path, age), inode)?.map(Some)),
            None => Ok(Some(None)),
        })
    }

    /// Opens the file of `position` and moves there. Returns `None` if the file has been deleted.
    pub(super) fn at(path: &Path, position: Position) -> io::Result<Option<Self>> {
        let find = |files: &[(u32, u64)]| files.iter().position(|file| file.1 == position.inode);
        Self::open_chosen(path, find, position.position)
    }

    /// Opens the next older file and moves to its end. Returns `None` if this is the oldest.
    pub(super) fn previous(&self, path: &Path) -> io::Result<Option<Self>> {
        // During a rotation, a file may be listed twice.
        let find =
            |files: &[(u32, u64)]| Some(files.iter().rposition(|file| file.1 == self.inode)? + 1);
        Self::open_chosen(path, find, u64::MAX)
    }

    /// Opens the file whose index in the list of [`files`] `choose` returns, and moves to `offset`.
    fn open_chosen(
        path: &Path,
        choose: impl Fn(&[(u32, u64)]) -> Option<usize>,
        offset: u64,
    ) -> io::Result<Option<Self>> {
        let mut chosen = retry_until_stable(|| {
            let files = files(path)?;
            match choose(&files).and_then(|index| files.get(index)) {
                Some((age, inode)) => Ok(Self::open(&rotated(path, *age), *inode)?.map(Some)),
                None => Ok(Some(None)),
            }
        })?;
        if let Some(file) = &mut chosen {
            file.seek(offset)?;
        }
        Ok(chosen)
    }

    /// Opens the next newer file, or returns `None` if this is the newest.
    pub(super) fn next(&self, path: &Path) -> io::Result<Option<Next>> {
        retry_until_stable(|| {
            // Both the scan and renames move toward higher numbers, so a file may be seen twice but
            // is never missed.
            let files = files(path)?;
            let current = files.iter().position(|(_, inode)| *inode == self.inode);
            let ((age, inode), missed) = match current {
                // This is the newest file.
                Some(0) => return Ok(Some(None)),
                Some(current) => (files[current - 1], false),
                // The file still exists, but the scan did not see it. Scan again.
                None if self.reader.get_ref().metadata()?.nlink() > 0 => return Ok(None),
                // The file has been deleted, so continue with the oldest that remains.
                None => match files.last() {
                    Some(oldest) => (*oldest, true),
                    None => return Ok(Some(None)),
                },
            };

            let file = Self::open(&rotated(path, age), inode)?;
            Ok(file.map(|file| Some(Next { file, missed })))
        })
    }

    /// Returns the next complete line including its newline, if there is one.
    pub(super) fn line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        self.reader.read_until(b'\n', &mut line)?;
        if line.ends_with(b"\n") {
            self.position += line.len() as u64;
            return Ok(Some(line));
        }
        if !line.is_empty() {
            // Rewind: the line is still being written, or will be truncated because the disk is
            // full.
            self.reader.seek(SeekFrom::Start(self.position))?;
        }
        Ok(None)
    }

    /// Returns the next block of complete lines before `end`, or nothing if there is none. Do not
    /// call [`Self::line`] afterward without a seek.
    pub(super) fn block(&mut self, end: Option<Position>) -> io::Result<Vec<u8>> {
        let block = blocks::first(self.file(), self.position..self.length(end)?, BLOCK_BYTES)?;
        self.position += block.len() as u64;
        Ok(block)
    }

    /// Returns the length of the file in bytes, or the offset of `end` if that is in this file.
    pub(super) fn length(&self, end: Option<Position>) -> io::Result<u64> {
        match end {
            Some(end) if self.contains(end) => Ok(end.position),
            _ => Ok(self.file().metadata()?.len()),
        }
    }

    pub(super) fn file(&self) -> &File {
        self.reader.get_ref()
    }

    /// Returns whether `position` is in this file.
    pub(super) fn contains(&self, position: Position) -> bool {
        self.inode == position.inode
    }

    /// Releases the lock, so that this reader never delays rotation.
    pub(super) fn allow_deletion(&self) -> io::Result<()> {
        self.reader.get_ref().unlock()
    }

    /// Returns the offset of the next line in bytes.
    pub(super) fn offset(&self) -> u64 {
        self.position
    }

    /// Moves to `offset`, or to the end of a file that a power failure has left shorter.
    pub(super) fn seek(&mut self, offset: u64) -> io::Result<()> {
        let length = self.reader.get_ref().metadata()?.len();
        self.position = self.reader.seek(SeekFrom::Start(offset.min(length)))?;
        Ok(())
    }

    pub(super) fn is_at(&self, end: Position) -> bool {
        self.inode == end.inode && self.position >= end.position
    }
}
