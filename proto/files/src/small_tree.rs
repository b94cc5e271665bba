//! Reads a small file or directory tree into memory.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, FileType, Stat, fstat};

use crate::{SafeDir, kind, regular_at};

/// Why a tree cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The tree exceeds its [`Limit`].
    #[error("the files are too large")]
    TooLarge,
    /// The tree has a socket, a device or a FIFO.
    #[error("{} is not a regular file", .0.display())]
    Special(PathBuf),
    /// A system call has failed.
    #[error("cannot read {}: {source}", path.display())]
    Unreadable {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// The maximum size of a tree.
#[derive(Debug, Clone, Copy)]
pub struct Limit {
    /// The total size in bytes of the names, the contents and the overhead.
    pub bytes: usize,
    /// The number of bytes that each entry adds.
    pub entry_overhead: usize,
}

/// The kind of an [`Entry`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// A directory.
    Dir,
    /// A regular file, with its data.
    Data(Vec<u8>),
    /// A symlink, with its target.
    Link(Vec<u8>),
}

/// A file, directory or symlink.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The path within the tree, which is empty for its root.
    pub path: Vec<u8>,
    /// The permission bits.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The modification time, in seconds and nanoseconds since the epoch.
    pub modified_at: (i64, i32),
    /// The entry's type and data.
    pub content: Content,
}

/// Reads the file or directory at `opened`, with each directory before its sorted contents. Messages
/// call it `shown`.
///
/// A container may modify the directory concurrently. The symlinks inside it are never followed, and
/// devices are never opened.
///
/// # Errors
///
/// Fails if the tree exceeds `limit`, has a special file or cannot be read.
pub fn read(opened: &Path, shown: &Path, limit: Limit) -> Result<Vec<Entry>, ReadError> {
    let Limit { bytes: remaining, entry_overhead } = limit;
    let mut reader = Reader { entries: Vec::new(), remaining, entry_overhead };
    match SafeDir::from_path(opened) {
        Ok(dir) => reader.add_dir(&dir, shown, Path::new(""))?,
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            reader.add_file(regular_at(opened), shown, Path::new(""))?;
        }
        Err(error) => return Err(unreadable(shown, error)),
    }
    Ok(reader.entries)
}

fn unreadable(path: &Path, source: io::Error) -> ReadError {
    ReadError::Unreadable { path: path.to_owned(), source }
}

struct Reader {
    entries: Vec<Entry>,
    /// Remaining size budget in bytes.
    remaining: usize,
    entry_overhead: usize,
}

impl Reader {
    /// Adds a directory recursively. `name` is its path within the tree.
    fn add_dir(&mut self, dir: &SafeDir, path: &Path, name: &Path) -> Result<(), ReadError> {
        let failed = |error: io::Error| unreadable(path, error);
        self.push(&dir.stat().map_err(failed)?, name, Content::Dir)?;
        let mut names = Vec::new();
        for entry in Dir::read_from(dir).map_err(|error| failed(error.into()))? {
            let entry = entry.map_err(|error| failed(error.into()))?;
            let file_name = OsStr::from_bytes(entry.file_name().to_bytes());
            if file_name != "." && file_name != ".." {
                names.push(file_name.to_owned());
            }
        }
        // Sort so that the tree does not depend on directory order.
        names.sort();
        names.iter().try_for_each(|file_name| {
            self.add(dir, file_name, &path.join(file_name), &name.join(file_name))
        })
    }

    /// Adds the entry `file_name` of `dir`. `path` is for messages, and `name` is its path within
    /// the tree.
    fn add(
        &mut self,
        dir: &SafeDir,
        file_name: &OsStr,
        path: &Path,
        name: &Path,
    ) -> Result<(), ReadError> {
        let failed = |error: io::Error| unreadable(path, error);
        let found = dir.lstat(file_name).map_err(failed)?;
        match kind(&found) {
            FileType::Directory => {
                let inner = dir.open_dir_nofollow(Path::new(file_name)).map_err(failed)?;
                self.add_dir(&inner, path, name)
            }
            FileType::Symlink => {
                let target = dir.read_link(file_name).map_err(failed)?;
                let target = target.as_os_str().as_bytes().to_vec();
                self.push(&found, name, Content::Link(target))
            }
            _ => self.add_file(dir.open_file_checked(file_name), path, name),
        }
    }

    /// Adds an opened file. `Ok(None)` means that it is not a regular file.
    fn add_file(
        &mut self,
        opened: io::Result<Option<File>>,
        path: &Path,
        name: &Path,
    ) -> Result<(), ReadError> {
        let failed = |error: io::Error| unreadable(path, error);
        let special = || ReadError::Special(path.to_owned());
        let file = opened.map_err(failed)?.ok_or_else(special)?;
        let found = fstat(&file).map_err(|error| failed(error.into()))?;
        if u64::try_from(found.st_size).unwrap_or(0) > self.remaining as u64 {
            return Err(ReadError::TooLarge);
        }
        let mut data = Vec::new();
        // The file may grow while it is being read.
        file.take(self.remaining as u64 + 1).read_to_end(&mut data).map_err(failed)?;
        self.push(&found, name, Content::Data(data))
    }

    /// Appends an entry and deducts its size from the budget.
    #[allow(clippy::unnecessary_cast)] // the field types vary by architecture
    fn push(&mut self, found: &Stat, name: &Path, content: Content) -> Result<(), ReadError> {
        let size = match &content {
            Content::Data(bytes) | Content::Link(bytes) => bytes.len(),
            Content::Dir => 0,
        };
        let needed = size + name.as_os_str().len() + self.entry_overhead;
        self.remaining = self.remaining.checked_sub(needed).ok_or(ReadError::TooLarge)?;

        self.entries.push(Entry {
            path: name.as_os_str().as_bytes().to_vec(),
            mode: crate::platform::mode_bits(found),
            uid: found.st_uid,
            gid: found.st_gid,
            modified_at: (found.st_mtime as i64, found.st_mtime_nsec as i32),
            content,
        });
        Ok(())
    }
}
