//! Reads and writes single files of a volume. Containers may change the volume concurrently, so
//! symlinks are never followed and special files are never opened.

use std::collections::BTreeSet;
use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, Mode, fsync, mkdirat, symlinkat, syncfs, unlinkat};
use rustix::io::Errno;
use sha2::{Digest, Sha256};
use shoal_files::platform::fd_path;
use shoal_files::{MAX_PATH, SafeDir, Walk, split};
use shoal_proto::volume::file_image::LINK_PREFIX;

/// Maximum number of files that are flushed one by one. More are flushed with their filesystem.
const MAX_SINGLE_SYNCS: usize = 64;
/// Name suffixes of SQLite's journals. They hold writes that the database file does not show yet.
const JOURNAL_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// The entry that a volume has at a path.
#[derive(PartialEq)]
pub(super) enum Found {
    Missing,
    /// A regular file or a symlink.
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
    if let Ok(target) = root.open_dir_nofollow(parent).and_then(|dir| dir.read_link(name)) {
        let digest = hex::encode(Sha256::digest(target.as_os_str().as_bytes()));
        return Ok(Found::File { digest: format!("{LINK_PREFIX}{digest}"), has_journal: false });
    }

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
    let digest = hex::encode(hasher.finalize());
    Ok(Found::File { digest, has_journal: !journals(root, path)?.is_empty() })
}

/// Returns whether nothing is in the way of a file at `path` once the `deleted` files are gone.
pub(super) fn is_vacated(root: &SafeDir, path: &Path, deleted: &BTreeSet<PathBuf>) -> bool {
    if path.ancestors().any(|ancestor| deleted.contains(ancestor)) {
        return true;
    }
    let Ok(dir) = root.open_dir_nofollow(path) else { return false };

    // Only the directories that have held a deleted file are removed with it.
    let is_removed = |inner: &PathBuf| {
        let next = deleted.range::<PathBuf, _>(inner..).next();
        next.is_some_and(|file| file.starts_with(inner))
    };
    let mut walk = Walk::new(&dir);
    loop {
        match walk.next() {
            Ok(Some(entry)) if is_removed(&path.join(&entry.path)) => {}
            Ok(None) => return is_removed(&path.to_owned()),
            _ => return false,
        }
    }
}

/// Writes a file. An existing file keeps its inode, which running containers may have mounted, its
/// owner, and its mode unless `sets_mode`. A new file gets the owner of its directory.
pub(super) fn write(
    root: &SafeDir,
    path: &Path,
    content: &mut dyn Read,
    mode: u32,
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

    let size = io::copy(content, &mut file)?;
    file.set_len(size)?;
    if sets_mode {
        file.set_permissions(Permissions::from_mode(mode & 0o777))?;
    }
    Ok(())
}

/// Creates a symlink in place of whatever file is at `path`.
pub(super) fn write_symlink(root: &SafeDir, path: &Path, target: &str) -> io::Result<()> {
    let (parent, name) = split(path);
    let dir = create_dirs(root, parent)?;
    delete(root, path)?;
    Ok(symlinkat(target, &dir, name)?)
}

/// Deletes a file or an empty directory, if it exists.
pub(super) fn delete(root: &SafeDir, path: &Path) -> io::Result<()> {
    let (parent, name) = split(path);
    let dir = match root.open_dir_nofollow(parent) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    match unlinkat(&dir, name, AtFlags::empty()) {
        Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => Ok(unlinkat(&dir, name, AtFlags::REMOVEDIR)?),
        result => Ok(result?),
    }
}

/// Deletes the directories between `mounted` and the deleted `path` that are now empty, as Git does.
pub(super) fn delete_empty_parents(root: &SafeDir, path: &Path, mounted: &Path) {
    let is_inside = |dir: &&Path| dir.starts_with(mounted) && *dir != mounted;
    for dir in path.ancestors().skip(1).take_while(is_inside) {
        let (parent, name) = split(dir);
        let Ok(parent) = root.open_dir_nofollow(parent) else { return };
        if unlinkat(&parent, name, AtFlags::REMOVEDIR).is_err() {
            return;
        }
    }
}

/// Flushes the written or deleted `paths`, and the directories above them.
pub(super) fn sync(root: &SafeDir, paths: &[&Path]) -> io::Result<()> {
    if paths.len() > MAX_SINGLE_SYNCS {
        return Ok(syncfs(root.open_dir_nofollow(Path::new(""))?)?);
    }

    let entries: BTreeSet<&Path> = paths.iter().flat_map(|path| path.ancestors()).collect();
    for path in entries {
        if let Ok(dir) = root.open_dir_nofollow(path) {
            fsync(&dir)?;
            continue;
        }
        let (parent, name) = split(path);
        let opened = root.open_dir_nofollow(parent).and_then(|dir| dir.open_file_checked(name));
        if let Ok(Some(file)) = opened {
            file.sync_all()?;
        }
    }
    Ok(())
}

/// Opens the directory `path`. Creates missing components with their parent's owner and mode.
pub(super) fn create_dirs(root: &SafeDir, path: &Path) -> io::Result<SafeDir> {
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
        }
        dir = inner;
    }
    Ok(dir)
}
