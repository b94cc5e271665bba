//! Race-free file access under a directory that an untrusted process can modify, such as a
//! container rootfs or a volume.
//!
//! To prevent TOCTOU attacks, no path is resolved twice. Every operation is relative to an open
//! directory, and the kernel opens directories without following symlinks, so swapping a path
//! component cannot redirect it.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, Stat, Timespec, Timestamps, openat, readlinkat, statat,
};
#[cfg(target_os = "linux")]
use rustix::fs::{Dev, Gid, ResolveFlags, Uid, chownat, linkat};
use rustix::io::Errno;

use crate::platform::{REFERENCE_ONLY, fd_path, is_without_proc};
#[cfg(not(target_os = "linux"))]
use crate::resolve_portable::open_beneath;

/// An open directory used as the base for race-free file operations.
#[derive(Debug)]
pub struct SafeDir(OwnedFd);

impl AsFd for SafeDir {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Wraps a directory descriptor, which must be open for reading.
impl From<OwnedFd> for SafeDir {
    fn from(opened: OwnedFd) -> Self {
        Self(opened)
    }
}

impl SafeDir {
    /// Opens the directory at a trusted path.
    ///
    /// # Errors
    ///
    /// Returns any error from open(2).
    pub fn from_path(path: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::open(path, flags, Mode::empty())?))
    }

    /// Opens `path` relative to this directory with the given resolve flags.
    ///
    /// # Errors
    ///
    /// Returns any error from openat2(2).
    #[cfg(target_os = "linux")]
    pub fn resolve(
        &self,
        path: &Path,
        flags: OFlags,
        resolve: ResolveFlags,
    ) -> io::Result<OwnedFd> {
        crate::resolve(self, path, flags, resolve)
    }

    /// Opens `path` as if this directory were the root. Symlinks and `..` cannot escape it, and
    /// magic links such as /proc/PID/root are rejected.
    ///
    /// # Errors
    ///
    /// Returns any error from openat2(2).
    #[cfg(target_os = "linux")]
    pub fn open(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        self.resolve(path, flags, ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS)
    }

    /// Opens the directory at `path` as if this directory were the root.
    ///
    /// # Errors
    ///
    /// Returns any error from openat2(2).
    #[cfg(target_os = "linux")]
    pub fn open_dir(&self, path: &Path) -> io::Result<Self> {
        self.open(path, OFlags::RDONLY | OFlags::DIRECTORY).map(Self)
    }

    /// Opens a subdirectory without following symlinks.
    ///
    /// # Errors
    ///
    /// Fails if `path` contains a symlink, escapes this directory or cannot be opened.
    pub fn open_dir_nofollow(&self, path: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        #[cfg(target_os = "linux")]
        let opened = self.resolve(path, flags, ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS);
        #[cfg(not(target_os = "linux"))]
        let opened = open_beneath(self, path, flags);
        opened.map(Self)
    }

    /// Opens a file below this directory for reading. Returns `None` if it is not a regular file.
    /// Symlinks that stay inside the directory are followed, but only on Linux.
    ///
    /// # Errors
    ///
    /// Fails if `path` escapes this directory or cannot be opened.
    pub fn open_file_beneath(&self, path: &Path) -> io::Result<Option<File>> {
        #[cfg(target_os = "linux")]
        let open =
            |flags| self.resolve(path, flags, ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS);
        #[cfg(not(target_os = "linux"))]
        let open = |flags| open_beneath(self, path, flags);
        open_if_regular(open)
    }

    /// Returns the metadata of `name` without following a symlink.
    ///
    /// # Errors
    ///
    /// Returns any error from fstatat(2).
    pub fn lstat(&self, name: &OsStr) -> io::Result<Stat> {
        Ok(statat(&self.0, name, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Returns the metadata of this directory.
    ///
    /// # Errors
    ///
    /// Returns any error from fstat(2).
    pub fn stat(&self) -> io::Result<Stat> {
        Ok(rustix::fs::fstat(&self.0)?)
    }

    /// Opens `name` for reading. Returns `None` if it is not a regular file.
    ///
    /// # Errors
    ///
    /// Fails if the file is missing or cannot be opened.
    pub fn open_file(&self, name: &OsStr) -> io::Result<Option<File>> {
        // O_NONBLOCK avoids hanging if the file was replaced with a FIFO.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY;
        match openat(&self.0, name, flags | OFlags::CLOEXEC, Mode::empty()) {
            Ok(file) => regular(file),
            Err(Errno::LOOP | Errno::NXIO) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens `name` for reading without ever opening a device, which could affect the host. The
    /// type is checked on an `O_PATH` descriptor, which is then reopened through /proc. Returns
    /// `None` if it is not a regular file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened or /proc is not mounted.
    pub fn open_file_checked(&self, name: &OsStr) -> io::Result<Option<File>> {
        open_if_regular(|flags| Ok(openat(&self.0, name, flags | OFlags::NOFOLLOW, Mode::empty())?))
    }

    /// Resolves `path` with the given openat2(2) flags and opens it for reading. Returns `None`,
    /// without opening it, if it is not a regular file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened or /proc is not mounted.
    #[cfg(target_os = "linux")]
    pub fn resolve_file_checked(
        &self,
        path: &Path,
        resolve: ResolveFlags,
    ) -> io::Result<Option<File>> {
        open_if_regular(|flags| self.resolve(path, flags, resolve))
    }

    /// Returns the target of the symlink `name`.
    ///
    /// # Errors
    ///
    /// Returns any error from readlinkat(2).
    pub fn read_link(&self, name: &OsStr) -> io::Result<PathBuf> {
        let target = readlinkat(&self.0, name, Vec::new())?;
        Ok(PathBuf::from(OsStr::from_bytes(target.as_bytes())))
    }

    /// Creates a file with mode 0600 and opens it for writing.
    ///
    /// # Errors
    ///
    /// Fails if `name` exists or the file cannot be created.
    pub fn create(&self, name: &OsStr) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        Ok(openat(&self.0, name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// Creates an unnamed file (`O_TMPFILE`) with mode 0600. It disappears if it is closed before
    /// being linked.
    ///
    /// # Errors
    ///
    /// Returns any error from openat(2).
    #[cfg(target_os = "linux")]
    pub fn create_tmpfile(&self) -> io::Result<File> {
        let flags = OFlags::RDWR | OFlags::TMPFILE | OFlags::CLOEXEC;
        Ok(openat(&self.0, c".", flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// Links a file created by [`Self::create_tmpfile`] into this directory as `name`.
    ///
    /// # Errors
    ///
    /// Fails if `name` exists or the link cannot be created.
    #[cfg(target_os = "linux")]
    pub fn link_tmpfile(&self, file: &File, name: &OsStr) -> io::Result<()> {
        Ok(linkat(file, c"", &self.0, name, AtFlags::EMPTY_PATH)?)
    }

    /// Sets the owner of a newly created symlink, FIFO or device. The type is verified on a
    /// descriptor first, because an attacker could exploit a chown by name by swapping in another
    /// file.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if the file type or device number has changed.
    #[cfg(target_os = "linux")]
    pub fn chown_special(
        &self,
        name: &OsStr,
        expected: (FileType, Dev),
        (uid, gid): (Uid, Gid),
    ) -> io::Result<()> {
        let file =
            self.resolve(Path::new(name), OFlags::PATH | OFlags::NOFOLLOW, ResolveFlags::BENEATH)?;
        let found = rustix::fs::fstat(&file)?;
        match (kind(&found), found.st_rdev) == expected {
            true => Ok(chownat(&file, c"", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?),
            false => Err(Errno::NOENT.into()),
        }
    }
}

/// Opens a host path for reading. Returns `None`, without opening it, if it is not a regular file.
///
/// # Errors
///
/// Fails if the file cannot be opened or /proc is not mounted.
pub fn regular_at(path: &Path) -> io::Result<Option<File>> {
    open_if_regular(|flags| Ok(rustix::fs::open(path, flags, Mode::empty())?))
}

/// Gets an `O_PATH` descriptor from `open`, and reopens it for reading if it is a regular file.
fn open_if_regular(open: impl Fn(OFlags) -> io::Result<OwnedFd>) -> io::Result<Option<File>> {
    let found = open(REFERENCE_ONLY | OFlags::CLOEXEC)?;
    if kind(&rustix::fs::fstat(&found)?) != FileType::RegularFile {
        return Ok(None);
    }
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    if is_without_proc() {
        return regular(open(flags)?);
    }
    let fd_path = fd_path(&found)?;
    match rustix::fs::open(&fd_path, flags, Mode::empty()) {
        Ok(file) => Ok(Some(file.into())),
        // The file exists, so ENOENT means that /proc is missing.
        Err(Errno::NOENT) => Err(io::Error::other(format!(
            "{} does not exist; check that /proc is mounted",
            fd_path.display()
        ))),
        Err(error) => Err(error.into()),
    }
}

/// Converts a descriptor into a `File` if it refers to a regular file.
///
/// # Errors
///
/// Returns any error from fstat(2).
pub fn regular(file: OwnedFd) -> io::Result<Option<File>> {
    let is_regular = kind(&rustix::fs::fstat(&file)?) == FileType::RegularFile;
    Ok(is_regular.then(|| file.into()))
}

/// Returns whether `entry` is in a sticky world-writable directory and is owned by neither the
/// current user nor the directory's owner (the `fs.protected_symlinks` rule).
#[must_use]
pub fn is_planted(entry: &Stat, dir: &Stat) -> bool {
    let is_public = Mode::from_raw_mode(dir.st_mode).contains(Mode::SVTX | Mode::WOTH);
    is_public && ![dir.st_uid, rustix::process::geteuid().as_raw()].contains(&entry.st_uid)
}

/// Extracts the file type from a stat result.
pub fn kind(found: &Stat) -> FileType {
    FileType::from_raw_mode(found.st_mode)
}

/// Extracts the permission bits from a stat result.
pub fn mode(found: &Stat) -> Mode {
    Mode::from_raw_mode(found.st_mode)
}

/// Extracts the access and modification times from a stat result.
pub fn times(found: &Stat) -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: found.st_atime as _, tv_nsec: found.st_atime_nsec as _ },
        last_modification: Timespec {
            tv_sec: found.st_mtime as _,
            tv_nsec: found.st_mtime_nsec as _,
        },
    }
}

/// Splits a path into its parent directory and file name. Both are empty for an empty path.
pub fn split(path: &Path) -> (&Path, &OsStr) {
    (path.parent().unwrap_or(Path::new("")), path.file_name().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn chown_rejects_swapped_file() {
        let dir = tempfile::tempdir().unwrap();
        symlink("nowhere", dir.path().join("link")).unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        let top = SafeDir::from_path(dir.path()).unwrap();
        let own = (rustix::process::getuid(), rustix::process::getgid());
        let chown = |name: &str| top.chown_special(OsStr::new(name), (FileType::Symlink, 0), own);
        chown("link").unwrap();
        assert_eq!(chown("file").unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn checked_open_accepts_only_regular_files() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "text").unwrap();
        fs::create_dir(dir.path().join("directory")).unwrap();
        symlink("file", dir.path().join("link")).unwrap();
        let top = SafeDir::from_path(dir.path()).unwrap();
        let open = |name: &str| top.open_file_checked(OsStr::new(name));
        assert_eq!(io::read_to_string(open("file").unwrap().unwrap()).unwrap(), "text");
        for other in ["directory", "link"] {
            assert!(open(other).unwrap().is_none(), "{other}");
        }
        let walk = |path: &str| top.resolve_file_checked(Path::new(path), ResolveFlags::BENEATH);
        assert!(walk("link").unwrap().is_some() && walk("directory").unwrap().is_none());
        assert_eq!(open("none").unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn opens_host_path_through_proc_fd() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "text").unwrap();
        let held = File::open(&path).unwrap();
        // Unlink the file so that it is reachable only through the descriptor.
        fs::remove_file(&path).unwrap();
        let fd_path = format!("/proc/{}/fd/{}", std::process::id(), held.as_raw_fd());
        let opened = regular_at(Path::new(&fd_path)).unwrap().unwrap();
        assert_eq!(io::read_to_string(opened).unwrap(), "text");
        for other in [dir.path(), Path::new("/dev/null")] {
            assert!(regular_at(other).unwrap().is_none(), "{}", other.display());
        }
    }

    #[test]
    fn confines_symlinks_to_root_and_rejects_magic_links() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("etc")).unwrap();
        symlink("/../../etc", dir.path().join("out")).unwrap();
        let top = SafeDir::from_path(dir.path()).unwrap();
        let inode = |directory: SafeDir| directory.stat().unwrap().st_ino;
        let own = inode(top.open_dir(Path::new("etc")).unwrap());
        assert_eq!(inode(top.open_dir(Path::new("/out/..//etc")).unwrap()), own);
        let host = SafeDir::from_path(Path::new("/")).unwrap();
        let magic = host.open_dir(Path::new("/proc/self/root/etc")).unwrap_err();
        assert_eq!(magic.raw_os_error(), Some(Errno::LOOP.raw_os_error()));
    }
}
