//! References to files on systems without `O_PATH`: plain paths. No container runs there, so none
//! can race with the walk. `handle.rs` documents the methods.

use std::ffi::{CString, OsStr};
use std::path::PathBuf;
use std::{fs, io};

use rustix::fs::{Stat, lstat, readlink};
use rustix::io::Errno;

/// A file, directory or symlink. Only the last component of the path can be a symlink.
#[derive(Debug)]
pub(super) struct Handle(PathBuf);

impl Handle {
    pub(super) fn start(dir: &str) -> io::Result<Self> {
        fs::canonicalize(dir).map(Self)
    }

    pub(super) fn child(&self, name: &OsStr) -> Result<Self, Errno> {
        let child = Self(self.0.join(name));
        child.stat().map(|_| child)
    }

    pub(super) fn magic_target(&self, _dir: &Self, _name: &OsStr) -> io::Result<Option<Self>> {
        Ok(None)
    }

    pub(super) fn stat(&self) -> Result<Stat, Errno> {
        lstat(&self.0)
    }

    pub(super) fn read_link(&self) -> Result<CString, Errno> {
        readlink(&self.0, Vec::new())
    }

    pub(super) fn path(&self) -> PathBuf {
        self.0.clone()
    }

    pub(super) fn canonical_path(&self) -> io::Result<PathBuf> {
        self.0.canonicalize()
    }

    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self(self.path()))
    }
}
