//! The files of a log as one: read from the oldest to the newest while the writer renames them.
//!
//! Whoever reads a file holds a shared lock on it. The writer deletes the oldest files first, and
//! none that is locked, so a reader always finds the one that follows (flock(2)).

use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead, BufReader, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use super::rotated;

/// Far more than there ever are.
const MAX_AGE: u32 = 1000;
/// The writer renames the files one after the other, and perhaps again: while it does, some may seem to be missing.
const MOST_HOLES: u32 = 3;
/// Looks at files that are being renamed, and the time between two of them.
const TRIES: u32 = 200;
const PAUSE: Duration = Duration::from_millis(1);

/// A file of the log, which stays while it is read.
pub(super) struct LogFile {
    reader: BufReader<File>,
    inode: u64,
    position: u64,
}

/// What comes after a file.
pub(super) struct Next {
    pub(super) file: LogFile,
    /// Files between them are gone: the writer has waited long enough.
    pub(super) missed: bool,
}

/// A place in the log.
#[derive(Clone, Copy)]
pub(super) struct End {
    inode: u64,
    position: u64,
}

/// The files that are there, the newest first, by age and inode.
fn files(path: &Path) -> io::Result<Vec<(u32, u64)>> {
    let (mut found, mut holes) = (Vec::new(), 0);
    for age in 0..MAX_AGE {
        match fs::metadata(rotated(path, age)) {
            Ok(file) => {
                holes = 0;
                found.push((age, file.ino()));
            }
            Err(error) if error.kind() == ErrorKind::NotFound && holes < MOST_HOLES => holes += 1,
            Err(error) if error.kind() == ErrorKind::NotFound => break,
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// The end of what is written now; none when there is no log yet.
pub(super) fn end(path: &Path) -> io::Result<Option<End>> {
    for age in 0..=MOST_HOLES {
        match fs::metadata(rotated(path, age)) {
            Ok(file) => return Ok(Some(End { inode: file.ino(), position: file.len() })),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Looks until it is certain what there is: what is taken for the end of a log would be one without a word.
fn certainly<T>(look: impl Fn() -> io::Result<Option<T>>) -> io::Result<T> {
    for _ in 0..TRIES {
        if let Some(found) = look()? {
            return Ok(found);
        }
        thread::sleep(PAUSE);
    }
    Err(io::Error::new(ErrorKind::ResourceBusy, "the log's files are being renamed; try again"))
}

impl LogFile {
    /// None when the file has gone elsewhere meanwhile, or the writer is about to delete it.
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
        let is_it = metadata.ino() == inode && metadata.nlink() > 0;
        Ok(is_it.then(|| Self { reader: BufReader::new(file), inode, position: 0 }))
    }

    /// None when there is no log yet.
    pub(super) fn oldest(path: &Path) -> io::Result<Option<Self>> {
        certainly(|| match files(path)?.pop() {
            Some((age, inode)) => Ok(Self::open(&rotated(path, age), inode)?.map(Some)),
            None => Ok(Some(None)),
        })
    }

    /// The file that the writer went on with after this one; none while this is the newest.
    pub(super) fn next(&self, path: &Path) -> io::Result<Option<Next>> {
        certainly(|| {
            // One that is renamed during the look may be seen twice, and none is passed over: both
            // go from newer to older places.
            let files = files(path)?;
            let own = files.iter().position(|(_, inode)| *inode == self.inode);
            let (next, missed) = match own {
                Some(0) => return Ok(Some(None)),
                Some(own) => (files[own - 1], false),
                None if self.reader.get_ref().metadata()?.nlink() > 0 => return Ok(None),
                None => match files.last() {
                    Some(oldest) => (*oldest, true),
                    None => return Ok(Some(None)),
                },
            };
            let file = Self::open(&rotated(path, next.0), next.1)?;
            Ok(file.map(|file| Some(Next { file, missed })))
        })
    }

    /// The next line, with its end; none when there is no whole one.
    pub(super) fn line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        self.reader.read_until(b'\n', &mut line)?;
        if line.ends_with(b"\n") {
            self.position += line.len() as u64;
            return Ok(Some(line));
        }
        if !line.is_empty() {
            // The rest is on its way; or this is taken back, as the disk is full.
            self.reader.seek(SeekFrom::Start(self.position))?;
        }
        Ok(None)
    }

    pub(super) fn is_at(&self, end: End) -> bool {
        self.inode == end.inode && self.position >= end.position
    }
}
