//! Creates symlinks, FIFOs, sockets and devices, and sets their metadata without opening them.
//!
//! Every device is created [inert](device::inert).

use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{self, AtFlags, Dev, FileType, Mode, XattrFlags};

use crate::archive::{Entry, Kind};
use crate::platform::fd_path;
use crate::{Metadata, SafeDir, device};

/// A file that has no contents and cannot be opened safely.
#[derive(Debug, Clone, Copy)]
pub enum SpecialFile<'a> {
    /// A symlink with its target.
    Symlink(&'a Path),
    /// A FIFO, a socket, or a device with its untrusted number.
    Node(FileType, Dev),
}

impl<'a> SpecialFile<'a> {
    /// Describes an archive entry. Returns `None` for a regular file, directory or hard link.
    #[must_use]
    pub fn from_entry(entry: &'a Entry) -> Option<Self> {
        let node = |kind| Some(Self::Node(kind, fs::makedev(entry.device.0, entry.device.1)));
        match entry.kind {
            Kind::File | Kind::Directory | Kind::HardLink => None,
            Kind::Symlink => Some(Self::Symlink(entry.target())),
            Kind::CharDevice => node(FileType::CharacterDevice),
            Kind::BlockDevice => node(FileType::BlockDevice),
            Kind::Fifo => node(FileType::Fifo),
        }
    }

    /// Returns whether this is a character or block device.
    #[must_use]
    pub fn is_device(self) -> bool {
        matches!(self, Self::Node(FileType::CharacterDevice | FileType::BlockDevice, _))
    }

    /// Returns the type and device number of the created file.
    fn identity(self) -> (FileType, Dev) {
        match self {
            Self::Symlink(_) => (FileType::Symlink, 0),
            Self::Node(kind, number) if self.is_device() => (kind, device::inert(kind, number)),
            Self::Node(kind, _) => (kind, 0),
        }
    }

    /// Creates the file as `name` in `dir`. The umask applies to `mode`, which a symlink ignores.
    ///
    /// # Errors
    ///
    /// Returns any error from symlinkat(2) or mknodat(2).
    pub fn create(self, dir: impl AsFd, name: &OsStr, mode: Mode) -> rustix::io::Result<()> {
        match self {
            Self::Symlink(target) => fs::symlinkat(target, dir, name),
            Self::Node(kind, _) => fs::mknodat(dir, name, kind, mode, self.identity().1),
        }
    }

    /// Applies all of `metadata` to the created file by name. No other process may be able to write
    /// to `dir`, because chmod(2) would follow a symlink that was swapped in.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Metadata::apply`].
    pub fn finish_in_private_dir(
        self,
        dir: impl AsFd,
        name: &OsStr,
        metadata: &Metadata<'_>,
    ) -> io::Result<()> {
        let dir = dir.as_fd();
        if let Some((uid, gid)) = metadata.owner {
            fs::chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        if let Self::Node(..) = self {
            fs::chmodat(dir, name, metadata.mode, AtFlags::empty())?;
        }
        if let Some((xattrs, policy)) = metadata.xattrs {
            for (key, value) in xattrs.iter().filter(|(key, _)| policy.keeps(key)) {
                let path = fd_path(dir)?.join(name);
                policy.check(fs::lsetxattr(path, &key[..], value, XattrFlags::empty()))?;
            }
        }
        set_times(dir, name, metadata)
    }

    /// Applies the owner and times to the created file, in a directory where an attacker may swap
    /// it for another. The mode remains as created, and no xattrs are set.
    ///
    /// # Errors
    ///
    /// Returns any error from [`SafeDir::chown_special`] or utimensat(2).
    pub fn finish_in_shared_dir(
        self,
        dir: &SafeDir,
        name: &OsStr,
        metadata: &Metadata<'_>,
    ) -> io::Result<()> {
        if let Some(owner) = metadata.owner {
            dir.chown_special(name, self.identity(), owner)?;
        }
        set_times(dir, name, metadata)
    }
}

fn set_times(dir: impl AsFd, name: &OsStr, metadata: &Metadata<'_>) -> io::Result<()> {
    let Some(times) = &metadata.times else { return Ok(()) };
    Ok(fs::utimensat(dir, name, times, AtFlags::SYMLINK_NOFOLLOW)?)
}
