//! Finds the data directory in a volume, and opens its files.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, FileType, Mode};
use rustix::io::Errno;
use shoal_files::{SafeDir, kind};

use super::{Control, PostgresError, Unsupported, WalLevel};

/// How deep below the volume's root the search goes. The official image of version 18 uses
/// `18/docker`.
const MAX_DEPTH: usize = 3;
/// Maximum number of directories that a search opens.
const MAX_SEARCHED: usize = 10_000;
/// Maximum size of a text file or the control file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// An open data directory (`PGDATA`).
pub(crate) struct DataDir {
    pub(crate) dir: SafeDir,
    /// The path below the volume's root.
    pub(crate) path: PathBuf,
}

impl DataDir {
    /// Finds the only data directory in the volume at `root`.
    pub(crate) fn find(root: &Path) -> Result<Self, PostgresError> {
        let root = SafeDir::from_path(root)?;
        let mut pending = VecDeque::from([PathBuf::from(".")]);
        let mut remaining = MAX_SEARCHED;
        let mut found: Option<Self> = None;

        while let Some(path) = pending.pop_front() {
            let Ok(dir) = root.open_dir_nofollow(&path) else { continue };
            if is_data_dir(&dir) {
                if let Some(first) = found {
                    let [first, second] = [first.path, path].map(|path| path.display().to_string());
                    return Err(Unsupported::SeveralDirectories(first, second).into());
                }
                found = Some(Self { dir, path });
            } else if path.components().count() <= MAX_DEPTH {
                // An archive or dumps next to the data directory can have any number of files.
                let may_be_dir = |kind| matches!(kind, FileType::Directory | FileType::Unknown);
                let children = list(&dir, remaining, may_be_dir)?;
                remaining -= children.len();
                pending.extend(children.iter().map(|name| path.join(name)));
            }
        }
        found.ok_or(PostgresError::NoData)
    }

    /// Opens the data directory at `path` below `root`, where a search has found it before.
    pub(crate) fn reopen(root: &Path, path: &Path) -> Option<Self> {
        let dir =
            SafeDir::from_path(root).ok()?.open_dir_nofollow(path).ok().filter(is_data_dir)?;
        Some(Self { dir, path: path.to_owned() })
    }

    /// Reads the control file.
    pub(crate) fn control(&self) -> Result<Control, PostgresError> {
        let version = self.read_text("PG_VERSION")?.ok_or(PostgresError::NoData)?;
        let control = read(&self.dir.open_dir_nofollow(Path::new("global"))?, "pg_control")?;
        Control::parse(&version, &control.ok_or(PostgresError::NoData)?)
    }

    /// Reads the control file, and checks that the log alone can bring a snapshot up to date.
    pub(crate) fn supported_control(&self) -> Result<Control, PostgresError> {
        let control = self.control()?;
        if control.is_standby || self.has("standby.signal") || self.has("recovery.signal") {
            return Err(Unsupported::Standby.into());
        }
        if control.parameters.wal_level == WalLevel::Minimal {
            return Err(Unsupported::MinimalLevel.into());
        }
        if self.has_entries("pg_tblspc")? {
            return Err(Unsupported::Tablespace.into());
        }
        Ok(control)
    }

    /// Opens `pg_wal`.
    pub(crate) fn wal(&self) -> Result<SafeDir, PostgresError> {
        if kind(&self.dir.lstat("pg_wal".as_ref())?) != FileType::Directory {
            return Err(Unsupported::ExternalWal.into());
        }
        let wal = self.dir.open_dir_nofollow(Path::new("pg_wal"))?;
        // A mount in the container leaves an empty directory in the volume.
        if names(&wal, 1)?.is_empty() {
            return Err(Unsupported::ExternalWal.into());
        }
        Ok(wal)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.dir.lstat(name.as_ref()).is_ok()
    }

    /// Returns whether the subdirectory `name` is not empty.
    pub(crate) fn has_entries(&self, name: &str) -> io::Result<bool> {
        Ok(!names(&self.dir.open_dir_nofollow(Path::new(name))?, 1)?.is_empty())
    }

    /// Reads a small file. Returns `None` if there is no such regular file.
    pub(crate) fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        read(&self.dir, name)
    }

    /// Works like [`Self::read`], for a file that is never written back.
    pub(crate) fn read_text(&self, name: &str) -> io::Result<Option<String>> {
        Ok(self.read(name)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Returns the program and the arguments of the last server that was started, if any.
    pub(crate) fn server_command(&self) -> io::Result<Option<Vec<String>>> {
        // PostgreSQL puts each argument in quotes, and escapes nothing.
        let split = |text: String| {
            let words = text.trim_end().split(" \"");
            words.map(|word| word.strip_suffix('"').unwrap_or(word).to_owned()).collect()
        };
        Ok(self.read_text("postmaster.opts")?.map(split))
    }

    /// Returns the user and group that own the directory.
    pub(crate) fn owner(&self) -> io::Result<(u32, u32)> {
        self.dir.stat().map(|stat| (stat.st_uid, stat.st_gid))
    }

    /// Creates a file of the database's user in `parent`, which is this directory or one below it.
    pub(crate) fn create(&self, parent: &SafeDir, name: &str) -> io::Result<File> {
        remove(parent, name)?;
        let file = parent.create(name.as_ref())?;
        let stat = self.dir.stat()?;
        fchown(&file, Some(stat.st_uid), Some(stat.st_gid))?;
        // Files are readable by the group if the directory is.
        rustix::fs::fchmod(&file, Mode::from_raw_mode(0o600 | (stat.st_mode & 0o040)))?;
        Ok(file)
    }

    /// Deletes the file `name`, if it exists.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        remove(&self.dir, name)
    }
}

pub(super) fn remove(dir: &SafeDir, name: &str) -> io::Result<()> {
    match rustix::fs::unlinkat(dir, name, AtFlags::empty()) {
        Err(Errno::NOENT) => Ok(()),
        removed => Ok(removed?),
    }
}

/// Opens a file for reading. Returns `None` if there is no such regular file.
pub(super) fn open(dir: &SafeDir, name: &str) -> io::Result<Option<File>> {
    match dir.open_file_checked(name.as_ref()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        opened => opened,
    }
}

fn read(dir: &SafeDir, name: &str) -> io::Result<Option<Vec<u8>>> {
    let Some(file) = open(dir, name)? else { return Ok(None) };
    let mut bytes = Vec::new();
    if file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
        return Err(io::Error::new(ErrorKind::FileTooLarge, format!("{name} is too large")));
    }
    Ok(Some(bytes))
}

fn is_data_dir(dir: &SafeDir) -> bool {
    let global = dir.open_dir_nofollow(Path::new("global"));
    global.is_ok_and(|global| global.lstat("pg_control".as_ref()).is_ok())
}

/// Lists up to `limit` entries of a directory.
pub(super) fn names(dir: &SafeDir, limit: usize) -> io::Result<Vec<String>> {
    list(dir, limit, |_| true)
}

fn list(dir: &SafeDir, limit: usize, is_wanted: fn(FileType) -> bool) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(dir)? {
        if names.len() >= limit {
            break;
        }
        let entry = entry?;
        let name = entry.file_name().to_string_lossy();
        if is_wanted(entry.file_type()) && name != "." && name != ".." {
            names.push(name.into_owned());
        }
    }
    Ok(names)
}
