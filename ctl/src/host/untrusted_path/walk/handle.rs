//! References to files on Linux: `O_PATH` descriptors, which a rename cannot redirect.

use std::ffi::{CString, OsStr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::{fs, io};

use rustix::fs::{CWD, Mode, OFlags, Stat, fstat, openat, readlinkat};
use rustix::io::Errno;
use shoal_files::platform::is_without_proc;
use shoal_files::symlink_safe_path::SymlinkKind;

/// A file, directory or symlink.
#[derive(Debug)]
pub(super) struct Handle {
    fd: OwnedFd,
    /// The absolute path, which is tracked only where /proc cannot provide it.
    name: Option<PathBuf>,
}

impl Handle {
    /// Opens `/` or `.`.
    pub(super) fn start(dir: &str) -> io::Result<Self> {
        let name = is_without_proc().then(|| fs::canonicalize(dir)).transpose()?;
        Ok(Self { fd: Self::open(CWD, dir.as_ref())?, name })
    }

    /// Opens an entry of this directory, without following a symlink.
    pub(super) fn child(&self, name: &OsStr) -> Result<Self, Errno> {
        let path = self.name.as_deref().map(|dir| match name.to_str() {
            Some(".") => dir.to_owned(),
            Some("..") => dir.parent().unwrap_or(dir).to_owned(),
            _ => dir.join(name),
        });
        Ok(Self { fd: Self::open(&self.fd, name)?, name: path })
    }

    fn open(dir: impl AsFd, name: &OsStr) -> Result<OwnedFd, Errno> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let open = |flags| openat(&dir, name, flags, Mode::empty());
        // Try `O_DIRECTORY` first, which is needed to trigger autofs mounts.
        match open(flags | OFlags::DIRECTORY) {
            Err(Errno::NOTDIR | Errno::LOOP) => open(flags),
            opened => opened,
        }
    }

    /// Opens the target of this symlink, the entry `name` of `dir`, if it is in /proc. The text of
    /// such a magic link is not a usable path.
    pub(super) fn magic_target(&self, dir: &Self, name: &OsStr) -> io::Result<Option<Self>> {
        if SymlinkKind::of(&self.fd)? == SymlinkKind::Plain {
            return Ok(None);
        }
        let fd = openat(&dir.fd, name, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Some(Self { fd, name: None }))
    }

    pub(super) fn stat(&self) -> Result<Stat, Errno> {
        fstat(&self.fd)
    }

    /// Reads this symlink in order to follow it. Fails with ELOOP on a `nosymfollow` mount.
    pub(super) fn read_link(&self) -> Result<CString, Errno> {
        // Only the error matters: this call checks the mount.
        SymlinkKind::of(&self.fd)?;
        readlinkat(&self.fd, c"", Vec::new())
    }

    /// Returns a path that is valid while `self` is alive.
    pub(super) fn path(&self) -> PathBuf {
        self.name.clone().unwrap_or_else(|| format!("/proc/self/fd/{}", self.fd.as_raw_fd()).into())
    }

    pub(super) fn canonical_path(&self) -> io::Result<PathBuf> {
        self.name.clone().map_or_else(|| fs::read_link(self.path()), Ok)
    }

    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { fd: self.fd.try_clone()?, name: self.name.clone() })
    }
}
