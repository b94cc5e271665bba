//! References to files on Linux: `O_PATH` descriptors, which a rename cannot redirect.

use std::ffi::{CString, OsStr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::{fs, io};

use rustix::fs::{CWD, Mode, OFlags, Stat, fstat, openat, readlinkat};
use rustix::io::Errno;
use shoal_files::symlink_safe_path::SymlinkKind;

/// A file, directory or symlink.
#[derive(Debug)]
pub(super) struct Handle(OwnedFd);

impl Handle {
    /// Opens `/` or `.`.
    pub(super) fn start(dir: &str) -> io::Result<Self> {
        Ok(Self::open(CWD, dir.as_ref())?)
    }

    /// Opens an entry of this directory, without following a symlink.
    pub(super) fn child(&self, name: &OsStr) -> Result<Self, Errno> {
        Self::open(&self.0, name)
    }

    fn open(dir: impl AsFd, name: &OsStr) -> Result<Self, Errno> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let open = |flags| openat(&dir, name, flags, Mode::empty()).map(Self);
        // Try `O_DIRECTORY` first, which is needed to trigger autofs mounts.
        match open(flags | OFlags::DIRECTORY) {
            Err(Errno::NOTDIR | Errno::LOOP) => open(flags),
            opened => opened,
        }
    }

    /// Opens the target of this symlink, the entry `name` of `dir`, if it is in /proc. The text of
    /// such a magic link is not a usable path.
    pub(super) fn magic_target(&self, dir: &Self, name: &OsStr) -> io::Result<Option<Self>> {
        if SymlinkKind::of(&self.0)? == SymlinkKind::Plain {
            return Ok(None);
        }
        Ok(Some(Self(openat(&dir.0, name, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)))
    }

    pub(super) fn stat(&self) -> Result<Stat, Errno> {
        fstat(&self.0)
    }

    /// Reads this symlink in order to follow it. Fails with ELOOP on a `nosymfollow` mount.
    pub(super) fn read_link(&self) -> Result<CString, Errno> {
        SymlinkKind::of(&self.0)?;
        readlinkat(&self.0, c"", Vec::new())
    }

    /// Returns a path that is valid while `self` is alive.
    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    pub(super) fn canonical_path(&self) -> io::Result<PathBuf> {
        fs::read_link(self.path())
            .map_err(|error| io::Error::other(format!("/proc must be mounted: {error}")))
    }

    pub(super) fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone().map(Self)
    }
}
