//! Removes trees that others have made.
//!
//! Whoever controls an image or a container can nest directories without end, and
//! `std::fs::remove_dir_all` goes down by calling itself: thirty thousand levels end the process,
//! and again each time that it tries to finish. Here a tree's depth costs nothing but time.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, IFlags, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

/// Levels that are gone down with a handle and a call for each. What lies deeper is moved up first.
const LEVELS: usize = 64;

/// Removes a directory and everything in it. Never follows a link, nor goes into what is mounted
/// below. What can't be removed stays, and the rest goes.
///
/// # Errors
///
/// The first thing that could not be removed; when there is no such directory.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let top = open(CWD, path, ResolveFlags::empty())?;
    let mut removal = Removal { top: top.as_fd(), names: 0, done: 0, stuck: None, failed: None };
    loop {
        let before = (removal.names, removal.done);
        removal.failed = None;
        removal.empty(open(removal.top, c".", ResolveFlags::empty())?, LEVELS);
        // To move up takes room. Where there is none, the lowest go first.
        while let Some(deep) = removal.stuck.take() {
            removal.empty(deep, LEVELS);
        }
        if removal.names == before.0 || removal.done == before.1 {
            break;
        }
    }
    match removal.failed {
        Some(error) => Err(error.into()),
        None => Ok(rustix::fs::unlinkat(CWD, path, AtFlags::REMOVEDIR)?),
    }
}

/// Removes a file that a container may have had.
///
/// # Errors
/// It can't be removed, or is not there.
pub fn remove_file(path: &Path) -> io::Result<()> {
    let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let folder = open(CWD, folder, ResolveFlags::empty())?;
    let name = CString::new(name.as_bytes())?;
    Ok(unlink(folder.as_fd(), &name, FileType::RegularFile)?)
}

struct Removal<'a> {
    top: BorrowedFd<'a>,
    /// Those that were tried for directories at the top.
    names: u64,
    /// Directories that have been moved up, and what has been removed.
    done: u64,
    /// One that could not be moved up.
    stuck: Option<OwnedFd>,
    failed: Option<Errno>,
}

impl Removal<'_> {
    fn empty(&mut self, directory: OwnedFd, levels: usize) {
        let result = Dir::new(directory).and_then(|mut entries| {
            while let Some(entry) = entries.read() {
                let entry = entry?;
                let name = entry.file_name();
                if name != c"." && name != c".." {
                    let removed = self.entry(entries.fd()?, name, entry.file_type(), levels);
                    self.done += u64::from(removed.is_ok());
                    self.note(removed);
                }
            }
            Ok(())
        });
        self.note(result);
    }

    fn entry(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &CStr,
        kind: FileType,
        levels: usize,
    ) -> rustix::io::Result<()> {
        // Some file systems don't tell the kind; a directory then says so itself.
        if kind != FileType::Directory {
            match unlink(parent, name, kind) {
                Err(Errno::ISDIR) => {}
                result => return result,
            }
        }
        if levels == 0 {
            return self.move_up(parent, name);
        }
        self.empty(open(parent, name, ResolveFlags::NO_XDEV)?, levels - 1);
        unlink(parent, name, FileType::Directory)
    }

    fn move_up(&mut self, parent: BorrowedFd<'_>, name: &CStr) -> rustix::io::Result<()> {
        loop {
            self.names += 1;
            let place = format!(".deep-{}", self.names);
            match rustix::fs::renameat(parent, name, self.top, place.as_str()) {
                // The tree has such a name itself.
                Err(Errno::EXIST | Errno::NOTEMPTY | Errno::NOTDIR) => {}
                Ok(()) => return Ok(()),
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

    fn note(&mut self, result: rustix::io::Result<()>) {
        match result {
            // Somebody else has removed it.
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => self.failed = self.failed.or(Some(error)),
        }
    }
}

/// Removes what is empty or no directory, also where a container with CAP_LINUX_IMMUTABLE has forbidden it
/// (ioctl_iflags(2)).
fn unlink(parent: BorrowedFd<'_>, name: &CStr, kind: FileType) -> rustix::io::Result<()> {
    let how = match kind {
        FileType::Directory => AtFlags::REMOVEDIR,
        _ => AtFlags::empty(),
    };
    match rustix::fs::unlinkat(parent, name, how) {
        Err(Errno::PERM) => {
            let _ = allow_changes(parent);
            // To open anything else may do something.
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

/// Takes the flags away by which a file or directory can't be changed.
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

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    /// Nests directories as a container can: each from inside the last one.
    fn nest(top: &Path, levels: usize) {
        let mut inside = open(CWD, top, ResolveFlags::empty()).unwrap();
        for _ in 0..levels {
            rustix::fs::mkdirat(&inside, "d", Mode::from_raw_mode(0o755)).unwrap();
            inside = open(&inside, "d", ResolveFlags::empty()).unwrap();
        }
        rustix::fs::mkdirat(&inside, "last", Mode::from_raw_mode(0o755)).unwrap();
    }

    #[test]
    fn a_tree_of_any_depth_goes() {
        // In memory: a disk takes a minute for it.
        let folder = tempfile::tempdir_in("/dev/shm").unwrap();
        let tree = folder.path().join("tree");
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
    fn a_deep_tree_goes_though_nothing_can_be_moved_up() {
        let folder = tempfile::tempdir().unwrap();
        let tree = folder.path().join("tree");
        fs::create_dir_all(tree.join("a")).unwrap();
        nest(&tree.join("a"), 300);
        // As on a full disk, it takes no new name. Not by root, or on a file system without flags.
        let top = fs::File::open(&tree).unwrap();
        let flags = rustix::fs::ioctl_getflags(&top).unwrap_or(IFlags::empty());
        let _ = rustix::fs::ioctl_setflags(&top, flags | IFlags::IMMUTABLE);
        remove_tree(&tree).unwrap();
    }

    #[test]
    fn what_can_not_be_changed_goes_too() {
        let folder = tempfile::tempdir().unwrap();
        let tree = folder.path().join("tree");
        fs::create_dir_all(tree.join("a/b")).unwrap();
        fs::write(tree.join("a/file"), "x").unwrap();
        for name in ["a/file", "a/b", "a"] {
            let file = fs::File::open(tree.join(name)).unwrap();
            let flags = rustix::fs::ioctl_getflags(&file).unwrap_or(IFlags::empty());
            if rustix::fs::ioctl_setflags(&file, flags | IFlags::IMMUTABLE).is_err() {
                // Not by root, or a file system without them.
                return allow_changes(fs::File::open(tree.join("a")).unwrap()).unwrap_or_default();
            }
        }
        assert!(fs::remove_dir_all(&tree).is_err());
        remove_tree(&tree).unwrap();
        assert!(!tree.exists());
    }

    #[test]
    fn links_are_removed_and_not_followed() {
        let folder = tempfile::tempdir().unwrap();
        let (tree, other) = (folder.path().join("tree"), folder.path().join("other"));
        fs::create_dir(&tree).unwrap();
        fs::create_dir(&other).unwrap();
        fs::write(other.join("kept"), "x").unwrap();
        symlink(&other, tree.join("link")).unwrap();
        symlink(&tree, folder.path().join("to")).unwrap();
        assert!(remove_tree(&folder.path().join("to")).is_err());
        remove_tree(&tree).unwrap();
        assert!(!tree.exists() && other.join("kept").exists());
        assert_eq!(remove_tree(&tree).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
