//! Creates files with untrusted paths and attributes in a private directory.
//!
//! Parent directories are opened without following symlinks. Only a regular file with one link is
//! ever reopened, so a write can pass through neither a symlink nor a hard link.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{self, AtFlags, Dev, FileType, Gid, Mode, OFlags, Timestamps, Uid};

use super::invalid;
use super::wire::Attributes;
use crate::free_space::FreeSpaceGuard;
use crate::{Metadata, SafeDir, SpecialFile, XattrPolicy, XattrReader, kind, remove_at, split};

/// Mode of a directory until its attributes are set.
const DIR_MODE: Mode = Mode::from_raw_mode(0o755);

pub(super) struct TreeWriter<'a> {
    root: &'a SafeDir,
    /// The parent directory of the most recent path.
    parent: (PathBuf, SafeDir),
    space: FreeSpaceGuard,
    xattrs: XattrReader,
}

impl<'a> TreeWriter<'a> {
    pub(super) fn new(root: &'a SafeDir) -> io::Result<Self> {
        let parent = (PathBuf::new(), root.open_dir_nofollow(Path::new(""))?);
        let (space, xattrs) =
            (FreeSpaceGuard::new(), XattrReader::with_policy(XattrPolicy::VolumeData));
        let mut writer = Self { root, parent, space, xattrs };
        writer.clear_xattrs(root)?;
        Ok(writer)
    }

    /// Fails with ENOSPC if writing `bytes` would use the disk's reserve.
    pub(super) fn charge(&mut self, bytes: u64) -> io::Result<()> {
        self.space.charge(self.root, bytes)
    }

    /// Returns the parent directory and the file name of `path`.
    pub(super) fn locate<'p>(&mut self, path: &'p Path) -> io::Result<(&SafeDir, &'p OsStr)> {
        let (parent, name) = checked_split(path)?;
        if self.parent.0 != parent {
            self.parent = (parent.to_owned(), self.root.open_dir_nofollow(parent)?);
        }
        Ok((&self.parent.1, name))
    }

    /// Creates a directory, or prepares an existing directory for changes.
    pub(super) fn dir(&mut self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.locate(path)?;
        if parent.lstat(name).is_ok_and(|stat| kind(&stat) == FileType::Directory) {
            let dir = parent.open_dir_nofollow(Path::new(name))?;
            return self.clear_xattrs(&dir);
        }
        replace(parent, name, || Ok(fs::mkdirat(parent, name, DIR_MODE)?))
    }

    /// Removes all xattrs. For a directory, this keeps new files from inheriting a default ACL.
    fn clear_xattrs(&mut self, file: impl AsFd) -> io::Result<()> {
        let file = file.as_fd();
        self.xattrs.read(file)?.keys().try_for_each(|name| Ok(fs::fremovexattr(file, &name[..])?))
    }

    /// Opens the regular file at `path` for an update in place, unless it has other links.
    pub(super) fn reopen(&mut self, path: &Path) -> io::Result<Option<File>> {
        let (parent, name) = self.locate(path)?;
        match parent.lstat(name) {
            Ok(stat) if kind(&stat) == FileType::RegularFile && stat.st_nlink == 1 => {
                let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                Ok(Some(fs::openat(parent, name, flags, Mode::empty())?.into()))
            }
            _ => Ok(None),
        }
    }

    /// Replaces a file's attributes. If they are already equal, its ctime does not change.
    pub(super) fn update_attributes(&mut self, file: &File, wanted: &Attributes) -> io::Result<()> {
        if Attributes::new(&fs::fstat(file)?, self.xattrs.read(file)?) == *wanted {
            return Ok(());
        }
        self.clear_xattrs(file)?;
        set_attributes(file, wanted)
    }

    /// Sets a directory's attributes once its contents have been written.
    pub(super) fn end_dir(&self, path: &Path, attributes: &Attributes) -> io::Result<()> {
        set_attributes(self.root.open_dir_nofollow(path)?, attributes)
    }

    /// Creates an empty file, replacing anything at `path`.
    pub(super) fn file(&mut self, path: &Path) -> io::Result<File> {
        let (parent, name) = self.locate(path)?;
        replace(parent, name, || parent.create(name))
    }

    pub(super) fn write(&mut self, file: &File, data: &[u8], offset: u64) -> io::Result<()> {
        // Even one byte can allocate a block.
        self.charge(FreeSpaceGuard::ENTRY_COST.max(data.len() as u64))?;
        file.write_all_at(data, offset)
    }

    pub(super) fn symlink(
        &mut self,
        path: &Path,
        attributes: &Attributes,
        target: &Path,
    ) -> io::Result<()> {
        let (parent, name) = self.locate(path)?;
        replace_with_special(parent, name, attributes, SpecialFile::Symlink(target))
    }

    pub(super) fn special(
        &mut self,
        path: &Path,
        attributes: &Attributes,
        number: Dev,
    ) -> io::Result<()> {
        let (parent, name) = self.locate(path)?;
        create_special(parent, name, attributes, number)
    }

    pub(super) fn hard_link(&mut self, path: &Path, first: &Path) -> io::Result<()> {
        let (first_dir, first_name) = checked_split(first)?;
        let first_dir = self.root.open_dir_nofollow(first_dir)?;
        let inode = first_dir.lstat(first_name)?.st_ino;
        let (parent, name) = self.locate(path)?;
        if parent.lstat(name).is_ok_and(|stat| stat.st_ino == inode) {
            return Ok(());
        }
        let link = || Ok(fs::linkat(&first_dir, first_name, parent, name, AtFlags::empty())?);
        replace(parent, name, link)
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.locate(path)?;
        remove_at(parent, name)
    }
}

/// Creates a FIFO, a socket or an [inert](crate::device::inert) device.
pub(super) fn create_special(
    parent: &SafeDir,
    name: &OsStr,
    attributes: &Attributes,
    number: Dev,
) -> io::Result<()> {
    use FileType::{BlockDevice, CharacterDevice, Fifo, Socket};
    match FileType::from_raw_mode(attributes.mode) {
        kind @ (CharacterDevice | BlockDevice | Fifo | Socket) => {
            replace_with_special(parent, name, attributes, SpecialFile::Node(kind, number))
        }
        _ => Err(invalid("invalid file type")),
    }
}

fn replace_with_special(
    parent: &SafeDir,
    name: &OsStr,
    attributes: &Attributes,
    special: SpecialFile<'_>,
) -> io::Result<()> {
    replace(parent, name, || Ok(special.create(parent, name, Mode::empty())?))?;
    special.finish_in_private_dir(parent, name, &Metadata { xattrs: None, ..metadata(attributes)? })
}

/// Splits `path` into its parent and name. Fails unless it stays beneath the root.
fn checked_split(path: &Path) -> io::Result<(&Path, &OsStr)> {
    let is_beneath = path.components().all(|part| matches!(part, Component::Normal(_)));
    match is_beneath && !path.as_os_str().is_empty() {
        true => Ok(split(path)),
        false => Err(invalid("path leads outside the volume")),
    }
}

/// Runs `create`, first removing whatever has the same name.
fn replace<T>(parent: &SafeDir, name: &OsStr, create: impl Fn() -> io::Result<T>) -> io::Result<T> {
    match create() {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            remove_at(parent, name)?;
            create()
        }
        created => created,
    }
}

/// Sets the attributes of a file or directory.
pub(super) fn set_attributes(file: impl AsFd, attributes: &Attributes) -> io::Result<()> {
    metadata(attributes)?.apply(file)
}

fn metadata(attributes: &Attributes) -> io::Result<Metadata<'_>> {
    // To chown(2), -1 means "unchanged", which would leave the file owned by root.
    if attributes.uid == u32::MAX || attributes.gid == u32::MAX {
        return Err(invalid("invalid owner"));
    }
    let time = attributes.mtime;
    Ok(Metadata {
        owner: Some((Uid::from_raw(attributes.uid), Gid::from_raw(attributes.gid))),
        mode: Mode::from_raw_mode(attributes.mode & 0o7777),
        xattrs: Some((&attributes.xattrs, XattrPolicy::VolumeData)),
        times: Some(Timestamps { last_access: time, last_modification: time }),
    })
}
