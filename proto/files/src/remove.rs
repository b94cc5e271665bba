//! Removes untrusted directory trees of any depth.
//!
//! An image or container can nest directories arbitrarily deep. `std::fs::remove_dir_all` is
//! recursive, so 30,000 levels crash the process on every attempt. Here, depth costs only time.

use std::ffi::{CStr, CString, OsStr};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, IFlags, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use crate::platform::fd_path;

/// Maximum recursion depth. Deeper directories are first moved to the top level.
const MAX_DEPTH: usize = 64;

/// Removes a directory and its contents without following symlinks or crossing mount points.
/// Continues after errors and removes as much as possible.
///
/// # Errors
///
/// Returns the first error encountered. Fails if the directory does not exist.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let top = open(CWD, path, ResolveFlags::empty())?;
    let mut removal =
        Removal { top: top.as_fd(), move_attempts: 0, progress: 0, stuck: None, first_error: None };
    loop {
        let attempts_before = removal.move_attempts;
        let progress_before = removal.progress;
        removal.first_error = None;
        removal.remove_contents(open(removal.top, c".", ResolveFlags::empty())?, MAX_DEPTH);
        // Moving a directory needs disk space. If that failed, delete the deepest levels first.
        while let Some(deep) = removal.stuck.take() {
            removal.remove_contents(deep, MAX_DEPTH);
        }
        // Deep directories need another pass, unless this pass achieved nothing.
        let found_deep_dirs = removal.move_attempts != attempts_before;
        let made_progress = removal.progress != progress_before;
        if !found_deep_dirs || !made_progress {
            break;
        }
    }
    match removal.first_error {
        Some(error) => Err(error.into()),
        None => Ok(rustix::fs::unlinkat(CWD, path, AtFlags::REMOVEDIR)?),
    }
}

/// Removes a file, clearing any immutable or append-only flag that a container has set.
///
/// # Errors
///
/// Fails if the file does not exist or cannot be removed.
pub fn remove_file(path: &Path) -> io::Result<()> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let dir = open(CWD, dir, ResolveFlags::empty())?;
    let name = CString::new(name.as_bytes())?;
    Ok(unlink(dir.as_fd(), &name, FileType::RegularFile)?)
}

struct Removal<'a> {
    top: BorrowedFd<'a>,
    /// The number of attempts to move a directory to the top level. Also provides the new names.
    move_attempts: u64,
    /// The number of entries moved or removed.
    progress: u64,
    /// A deep directory that could not be moved.
    stuck: Option<OwnedFd>,
    first_error: Option<Errno>,
}

impl Removal<'_> {
    /// Empties `directory`, descending at most `levels` levels. Records errors and continues.
    fn remove_contents(&mut self, directory: OwnedFd, levels: usize) {
        let result = Dir::new(directory).and_then(|mut entries| {
            while let Some(entry) = entries.read() {
                let entry = entry?;
                let name = entry.file_name();
                if name != c"." && name != c".." {
                    let removed = self.remove_entry(entries.fd()?, name, entry.file_type(), levels);
                    self.progress += u64::from(removed.is_ok());
                    self.record_error(removed);
                }
            }
            Ok(())
        });
        self.record_error(result);
    }

    fn remove_entry(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &CStr,
        kind: FileType,
        levels: usize,
    ) -> rustix::io::Result<()> {
        // Some filesystems do not report the file type. A directory then fails with EISDIR.
        if kind != FileType::Directory {
            match unlink(parent, name, kind) {
                Err(Errno::ISDIR) => {}
                result => return result,
            }
        }
        if levels == 0 {
            return self.move_up(parent, name);
        }
        self.remove_contents(open(parent, name, ResolveFlags::NO_XDEV)?, levels - 1);
        unlink(parent, name, FileType::Directory)
    }

    /// Moves a directory that is too deep to the top level, where the next pass finds it.
    fn move_up(&mut self, parent: BorrowedFd<'_>, name: &CStr) -> rustix::io::Result<()> {
        loop {
            self.move_attempts += 1;
            let new_name = format!(".deep-{}", self.move_attempts);
            match rustix::fs::renameat(parent, name, self.top, new_name.as_str()) {
                // The name is already taken, so try the next.
                Err(Errno::EXIST | Errno::NOTEMPTY | Errno::NOTDIR) => {}
                Ok(()) => return Ok(()),
                // An empty directory can be removed even if it cannot be moved.
                Err(_) if unlink(parent, name, FileType::Directory).is_ok() => return Ok(()),
                Err(error) => {
                    if self.stuck.is_none() {
                        self.stuck = open(parent, name, ResolveFlags::NO_XDEV).ok();
                    }
                    return Err(error);
                }
            }
        }
    }

    fn record_error(&mut self, result: rustix::io::Result<()>) {
        match result {
            // The entry may have been removed concurrently.
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => self.first_error = self.first_error.or(Some(error)),
        }
    }
}

/// Removes a file or empty directory, even if a container with CAP_LINUX_IMMUTABLE has protected it
/// (ioctl_iflags(2)).
fn unlink(parent: BorrowedFd<'_>, name: &CStr, kind: FileType) -> rustix::io::Result<()> {
    let how = match kind {
        FileType::Directory => AtFlags::REMOVEDIR,
        _ => AtFlags::empty(),
    };
    match rustix::fs::unlinkat(parent, name, how) {
        Err(Errno::PERM) => {
            let _ = allow_changes(parent);
            // Opening other file types can have side effects.
            if matches!(kind, FileType::Directory | FileType::RegularFile) {
                let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                let _ =
                    rustix::fs::openat(parent, name, flags, Mode::empty()).and_then(allow_changes);
            }
            rustix::fs::unlinkat(parent, name, how)
        }
        result => result,
    }
}

/// Clears the immutable and append-only flags.
fn allow_changes(file: impl AsFd) -> rustix::io::Result<()> {
    let flags = rustix::fs::ioctl_getflags(&file)?;
    rustix::fs::ioctl_setflags(&file, flags - (IFlags::IMMUTABLE | IFlags::APPEND))
}

fn open<P: rustix::path::Arg>(
    parent: impl AsFd,
    name: P,
    how: ResolveFlags,
) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::openat2(parent, name, flags, Mode::empty(), how)
}

/// Removes the file or tree `name` from a directory that no other process can write to. A missing
/// name is not an error.
///
/// # Errors
///
/// Returns any error from unlinkat(2) or [`remove_tree`].
pub fn remove_at(dir: impl AsFd, name: &OsStr) -> io::Result<()> {
    match rustix::fs::unlinkat(&dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => remove_tree(&fd_path(&dir)?.join(name)),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    /// Nests directories with relative paths, as a container can, to exceed PATH_MAX.
    fn nest(top: &Path, levels: usize) {
        let mut inside = open(CWD, top, ResolveFlags::empty()).unwrap();
        for _ in 0..levels {
            rustix::fs::mkdirat(&inside, "d", Mode::from_raw_mode(0o755)).unwrap();
            inside = open(&inside, "d", ResolveFlags::empty()).unwrap();
        }
        rustix::fs::mkdirat(&inside, "last", Mode::from_raw_mode(0o755)).unwrap();
    }

    #[test]
    fn removes_very_deep_tree() {
        // Use tmpfs, because this takes a minute on a disk.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let tree = dir.path().join("tree");
        fs::create_dir_all(tree.join("wide/a/b")).unwrap();
        fs::create_dir(tree.join(".deep-1")).unwrap();
        fs::write(tree.join(".deep-1/file"), "x").unwrap();
        fs::write(tree.join(".deep-2"), "x").unwrap();
        nest(&tree, 40_000);
        nest(&tree.join("wide/a"), 200);
        remove_tree(&tree).unwrap();
        assert!(!tree.exists());
    }

    #[test]
    fn removes_deep_tree_when_rename_fails() {
        let dir = tempfile::tempdir().unwrap();
        let tree = dir.path().join("tree");
        fs::create_dir_all(tree.join("a")).unwrap();
        nest(&tree.join("a"), 300);
        // Simulate a full disk by making the directory immutable. This needs root and filesystem
        // support.
        let top = fs::File::open(&tree).unwrap();
        let flags = rustix::fs::ioctl_getflags(&top).unwrap_or(IFlags::empty());
        let _ = rustix::fs::ioctl_setflags(&top, flags | IFlags::IMMUTABLE);
        remove_tree(&tree).unwrap();
    }

    #[test]
    fn removes_immutable_files() {
        let dir = tempfile::tempdir().unwrap();
        let tree = dir.path().join("tree");
        fs::create_dir_all(tree.join("a/b")).unwrap();
        fs::write(tree.join("a/file"), "x").unwrap();
        for name in ["a/file", "a/b", "a"] {
            let file = fs::File::open(tree.join(name)).unwrap();
            let flags = rustix::fs::ioctl_getflags(&file).unwrap_or(IFlags::empty());
            if rustix::fs::ioctl_setflags(&file, flags | IFlags::IMMUTABLE).is_err() {
                // Not running as root, or the filesystem has no inode flags.
                return allow_changes(fs::File::open(tree.join("a")).unwrap()).unwrap_or_default();
            }
        }
        assert!(fs::remove_dir_all(&tree).is_err());
        remove_tree(&tree).unwrap();
        assert!(!tree.exists());
    }

    #[test]
    fn links_are_removed_and_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (tree, other) = (dir.path().join("tree"), dir.path().join("other"));
        fs::create_dir(&tree).unwrap();
        fs::create_dir(&other).unwrap();
        fs::write(other.join("kept"), "x").unwrap();
        symlink(&other, tree.join("link")).unwrap();
        symlink(&tree, dir.path().join("to")).unwrap();
        assert!(remove_tree(&dir.path().join("to")).is_err());
        remove_tree(&tree).unwrap();
        assert!(!tree.exists() && other.join("kept").exists());
        assert_eq!(remove_tree(&tree).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
