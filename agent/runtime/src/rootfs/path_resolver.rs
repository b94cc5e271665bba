//! Resolves paths inside a container's filesystem.
//!
//! Another container may have planted a symlink in a shared volume to gain access to this
//! container's files. Such a symlink must resolve within its mount, and within the subtree that the
//! other container could write to.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, OFlags, ResolveFlags, StatxFlags, statx};
use rustix::io::Errno;
use shoal_files::Folder;
use shoal_files::writable_dirs::Written;

use crate::init::nested_mounts::{MOST_LINKS, link};
use crate::rootfs::root_dir::is_procfs;

pub(crate) struct View {
    root: Folder,
    /// Mount points, each with the subtrees that containers could write to.
    written: Vec<(PathBuf, Written)>,
}

/// A followed symlink and the ID of the mount that its target must stay in.
pub(crate) struct Bound {
    link: PathBuf,
    mount: u64,
}

impl Bound {
    /// Checks that `reached` is on the same mount as the symlink.
    ///
    /// # Errors
    ///
    /// Returns an error if it is on a different mount.
    pub(crate) fn check(&self, reached: impl AsFd) -> io::Result<()> {
        match mount_of(reached)? == self.mount {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "symlink {} points outside its mount; if you created the symlink, specify its \
                 target directly",
                self.link.display()
            ))),
        }
    }
}

impl View {
    pub(crate) fn of(root: Folder) -> Self {
        Self { root, written: Vec::new() }
    }

    /// Sets the container-writable subtrees of the mounts at the given targets.
    pub(crate) fn with_written(self, written: Vec<(PathBuf, Written)>) -> Self {
        let placed = |(target, parts): (PathBuf, _)| (self.place(&target).unwrap_or(target), parts);
        Self { written: written.into_iter().map(placed).collect(), root: self.root }
    }

    /// Returns the symlink-free equivalent of `path`, or `None` unless all of its symlinks are in
    /// the container's rootfs.
    pub(crate) fn own_way(&self, path: &Path) -> Option<PathBuf> {
        match self.plain(path, OFlags::PATH) {
            Err(error) if error.raw_os_error() == Some(libc::ELOOP) => {}
            _ => return Some(path.to_owned()),
        }
        let (place, bound) = self.resolve(path).ok()?;
        bound.is_none().then_some(place)
    }

    /// Opens `path` as the container's processes would resolve it.
    ///
    /// # Errors
    ///
    /// Returns an error if [`Self::place`] fails or the file cannot be opened.
    pub(crate) fn open(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        match self.plain(path, flags) {
            Err(error) if error.raw_os_error() == Some(libc::ELOOP) => {}
            opened => return opened,
        }
        let text = path.as_os_str().as_encoded_bytes();
        let follows = !flags.contains(OFlags::NOFOLLOW) || text.ends_with(b"/");
        let place = match (path.parent(), path.file_name()) {
            (Some(folder), Some(name)) if !follows => self.place(folder)?.join(name),
            _ => self.place(path)?,
        };
        self.plain(&place, flags)
    }

    /// Returns whether `opened` is on the container's rootfs rather than on another mount.
    pub(crate) fn is_own(&self, opened: impl AsFd) -> io::Result<bool> {
        Ok(mount_of(opened)? == mount_of(&self.root)?)
    }

    /// Opens a directory with [`Self::open`].
    pub(crate) fn folder(&self, path: &Path) -> io::Result<Folder> {
        self.open(path, OFlags::RDONLY | OFlags::DIRECTORY).map(Folder::from)
    }

    /// Resolves all symlinks in `path`. Trailing components need not exist.
    ///
    /// # Errors
    ///
    /// Returns `ELOOP` for too many symlinks or a symlink that leaves /proc, and a descriptive
    /// error for a symlink that leaves another mount.
    pub(crate) fn place(&self, path: &Path) -> io::Result<PathBuf> {
        self.resolve(path).map(|(place, _)| place)
    }

    /// Opens a directory for traversal. If it was reached through a symlink in a mount, also
    /// returns the boundary that the traversal must not cross.
    pub(crate) fn top(&self, path: &Path) -> io::Result<(Folder, Option<Bound>)> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        match self.plain(path, flags) {
            Err(error) if error.raw_os_error() == Some(libc::ELOOP) => {}
            opened => return Ok((opened?.into(), None)),
        }
        let (place, bound) = self.resolve(path)?;
        Ok((self.plain(&place, flags)?.into(), bound))
    }

    fn resolve(&self, path: &Path) -> io::Result<(PathBuf, Option<Bound>)> {
        let (mut here, mut followed) = (PathBuf::from("/"), Vec::new());
        self.walk(path, &mut here, &mut followed)?;
        let nearest = here.ancestors().find_map(|way| self.plain(way, OFlags::PATH).ok());
        let (nearest, mut last) = (nearest.ok_or(Errno::NOENT)?, None);
        for (folder, link) in followed {
            let bound = Bound { link, mount: mount_of(&folder)? };
            if bound.mount == mount_of(&self.root)? {
                continue;
            }
            match bound.check(&nearest) {
                Err(_) if is_procfs(folder.as_fd())? => return Err(Errno::LOOP.into()),
                checked => checked?,
            }
            self.check_part(&bound.link, &here)?;
            last = Some(bound);
        }
        Ok((here, last))
    }

    /// Checks that a symlink's target on the same mount stays within the container-writable
    /// subtree.
    fn check_part(&self, link: &Path, place: &Path) -> io::Result<()> {
        let around = self.written.iter().filter_map(|(mount, parts)| {
            Some((link.strip_prefix(mount).ok()?, place.strip_prefix(mount).ok()?, parts))
        });
        match around.min_by_key(|(link, ..)| link.as_os_str().len()) {
            Some((from, to, parts)) if !parts.lets_lead(from, to) => {
                Err(io::Error::other(format!(
                    "symlink {} points outside the directory that a container could write to; if \
                     you created the symlink, specify its target directly",
                    link.display()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Resolves `path` from `here`, recording each symlink's parent directory and path in
    /// `followed`.
    fn walk(
        &self,
        path: &Path,
        here: &mut PathBuf,
        followed: &mut Vec<(OwnedFd, PathBuf)>,
    ) -> io::Result<()> {
        for part in path.components() {
            match part {
                Component::RootDir => *here = "/".into(),
                Component::ParentDir => drop(here.pop()),
                Component::CurDir | Component::Prefix(_) => {}
                Component::Normal(name) => {
                    let folder = self.plain(here, OFlags::PATH).ok();
                    let found = folder.and_then(|folder| Some((link(&folder, name)?, folder)));
                    match found {
                        None => here.push(name),
                        Some(_) if followed.len() == MOST_LINKS => return Err(Errno::LOOP.into()),
                        Some((target, folder)) => {
                            followed.push((folder, here.join(name)));
                            self.walk(&target, here, followed)?;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn plain(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        self.root.resolve(path, flags, ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS)
    }
}

fn mount_of(opened: impl AsFd) -> io::Result<u64> {
    Ok(statx(opened, c"", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID)?.stx_mnt_id)
}
