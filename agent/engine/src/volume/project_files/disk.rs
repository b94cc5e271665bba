//! Reads and writes single files of a volume. Containers may change the volume concurrently, so
//! symlinks are never followed and special files are never opened.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, Mode, fsync, mkdirat, unlinkat};
use rustix::io::Errno;
use sha2::{Digest, Sha256};
use shoal_files::platform::fd_path;
use shoal_files::{MAX_PATH, SafeDir, split};
use shoal_proto::v1::VolumeFile;

/// Name suffixes of SQLite's journals. They hold writes that the database file does not show yet.
const JOURNAL_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// The entry that a volume has at a path.
#[derive(PartialEq)]
pub(super) enum Found {
    Missing,
    /// A regular file.
    File {
        digest: String,
        has_journal: bool,
    },
    Other,
}

/// Returns the path of a file in its volume, rejecting path traversal.
pub(super) fn join(subpath: &str, name: &str) -> io::Result<PathBuf> {
    let path: PathBuf = Path::new(subpath).join(name).components().collect();
    let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
    match is_plain && (1..MAX_PATH).contains(&path.as_os_str().len()) {
        true => Ok(path),
        false => Err(io::Error::new(ErrorKind::InvalidInput, "a project file has an invalid path")),
    }
}

/// Returns the journals that exist for the file at `path`.
fn journals(root: &SafeDir, path: &Path) -> io::Result<Vec<PathBuf>> {
    let dir = root.open_dir_nofollow(split(path).0)?;
    let all =
        JOURNAL_SUFFIXES.iter().map(|suffix| PathBuf::from(format!("{}{suffix}", path.display())));
    Ok(all.filter(|journal| dir.lstat(split(journal).1).is_ok()).collect())
}

/// Examines a file, and deducts the hashed bytes from `budget`. A larger file is [`Found::Other`].
pub(super) fn examine(root: &SafeDir, path: &Path, budget: &mut u64) -> io::Result<Found> {
    let (parent, name) = split(path);
    let file = match root.open_dir_nofollow(parent).and_then(|dir| dir.open_file_checked(name)) {
        Ok(Some(file)) if file.metadata()?.len() <= *budget => file,
        Ok(_) => return Ok(Found::Other),
        Err(error) => {
            return match Errno::from_io_error(&error) {
                Some(Errno::NOENT) => Ok(Found::Missing),
                Some(Errno::NOTDIR | Errno::LOOP) => Ok(Found::Other),
                _ => Err(error),
            };
        }
    };

    let mut file = file.take(*budget);
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 64 << 10];
    while let count @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..count]);
    }
    *budget = file.limit();
    let digest = hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(Found::File { digest, has_journal: !journals(root, path)?.is_empty() })
}

/// Writes a file. An existing file keeps its inode, which running containers may have mounted, its
/// owner, and its mode unless `sets_mode`. A new file gets the owner of its directory.
pub(super) fn write(
    root: &SafeDir,
    path: &Path,
    new: &VolumeFile,
    sets_mode: bool,
) -> io::Result<()> {
    let (parent, name) = split(path);
    let dir = create_dirs(root, parent)?;
    journals(root, path)?.iter().try_for_each(|journal| delete(root, journal))?;
    // A program that is running cannot be opened for writing, and is replaced.
    let old = dir.open_file_checked(name).ok().flatten();
    let old = old.and_then(|old| File::options().write(true).open(fd_path(&old).ok()?).ok());
    let (mut file, sets_mode) = match old {
        Some(file) => (file, sets_mode),
        None => {
            delete(root, path)?;
            let file = dir.create(name)?;
            let owner = dir.stat()?;
            fchown(&file, Some(owner.st_uid), Some(owner.st_gid))?;
            (file, true)
        }
    };

    let content = new.content();
    file.write_all(content)?;
    file.set_len(content.len() as u64)?;
    if sets_mode {
        file.set_permissions(Permissions::from_mode(new.mode & 0o777))?;
    }
    file.sync_all()?;
    Ok(fsync(&dir)?)
}

/// Deletes a file or an empty directory, if it exists.
pub(super) fn delete(root: &SafeDir, path: &Path) -> io::Result<()> {
    let (parent, name) = split(path);
    let dir = root.open_dir_nofollow(parent)?;
    match unlinkat(&dir, name, AtFlags::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR) => unlinkat(&dir, name, AtFlags::REMOVEDIR)?,
        result => result?,
    }
    Ok(fsync(&dir)?)
}

/// Opens the directory `path`. Creates missing components with their parent's owner and mode.
fn create_dirs(root: &SafeDir, path: &Path) -> io::Result<SafeDir> {
    let mut dir = root.open_dir_nofollow(Path::new(""))?;
    for name in path {
        let is_new = match mkdirat(&dir, name, Mode::from_raw_mode(0o755)) {
            Err(Errno::EXIST) => false,
            result => result.map(|()| true)?,
        };
        let inner = dir.open_dir_nofollow(Path::new(name))?;
        if is_new {
            let outer = dir.stat()?;
            fchown(&inner, Some(outer.st_uid), Some(outer.st_gid))?;
            rustix::fs::fchmod(&inner, shoal_files::mode(&outer))?;
            fsync(&dir)?;
        }
        dir = inner;
    }
    Ok(dir)
}
