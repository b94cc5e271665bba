//! Resolves paths inside a container's filesystem.
//!
//! Another container may have planted a symlink in a shared volume to gain access to this
//! container's files. Such a symlink must resolve within its mount, and within the subtree that the
//! other container could write to. The caller can exempt mounts from the first rule.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, OFlags, ResolveFlags, StatxFlags, statx};
use rustix::io::Errno;
use shoal_files::SafeDir;
use shoal_files::path_walk::{PathWalk, Step};
use shoal_files::writable_dirs::WritableDirs;

use crate::init::nested_mounts::read_link;
use crate::rootfs::root_dir::is_procfs;

pub(crate) struct PathResolver {
    root: SafeDir,
    /// Mount points, each with the subtrees that containers could write to. If those are unknown,
    /// no symlink in the mount is followed.
    writable: Vec<(PathBuf, Option<WritableDirs>)>,
    /// The mount points whose symlinks may point anywhere in the container.
    unconfined: Vec<PathBuf>,
}

/// A followed symlink and the ID of the mount that its target must stay in.
pub(crate) struct MountBoundary {
    link: PathBuf,
    mount: u64,
}

impl MountBoundary {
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

impl PathResolver {
    pub(crate) fn new(root: SafeDir) -> Self {
        Self { root, writable: Vec::new(), unconfined: Vec::new() }
    }

    /// Sets the container-writable subtrees of the mounts at the given targets, and the targets of
    /// the mounts that symlinks may leave.
    pub(crate) fn with_mounts(
        self,
        writable: Vec<(PathBuf, Option<WritableDirs>)>,
        unconfined: &[PathBuf],
    ) -> Self {
        let resolve =
            |target: &PathBuf| self.canonicalize(target).unwrap_or_else(|_| target.clone());
        Self {
            writable: writable.into_iter().map(|(at, parts)| (resolve(&at), parts)).collect(),
            unconfined: unconfined.iter().map(resolve).collect(),
            root: self.root,
        }
    }

    /// Returns whether `link` is in an unconfined mount, and not in a subdirectory that a container
    /// has had mounted separately.
    fn is_unconfined(&self, link: &Path) -> bool {
        let enclosing_mounts = self.writable.iter().filter_map(|(mount, writable)| {
            Some((link.strip_prefix(mount).ok()?, mount, writable))
        });
        // The innermost mount leaves the shortest relative path.
        let innermost = enclosing_mounts.min_by_key(|(link, ..)| link.as_os_str().len());
        let Some((link, mount, Some(writable))) = innermost else { return false };

        self.unconfined.contains(mount)
            && writable.enclosing_dir(link).is_none_or(|dir| dir.as_os_str().is_empty())
    }

    /// Returns the symlink-free equivalent of `path`, or `None` unless all of its symlinks are in
    /// the container's rootfs.
    pub(crate) fn resolve_in_rootfs(&self, path: &Path) -> Option<PathBuf> {
        match self.open_no_symlinks(path, OFlags::PATH) {
            Err(error) if error.raw_os_error() == Some(libc::ELOOP) => {}
            _ => return Some(path.to_owned()),
        }
        let (resolved, bound) = self.resolve(path).ok()?;
        bound.is_none().then_some(resolved)
    }

    /// Opens `path` as the container's processes would resolve it.
    ///
    /// # Errors
    ///
    /// Returns an error if [`Self::canonicalize`] fails or the file cannot be opened.
    pub(crate) fn open(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        match self.open_no_symlinks(path, flags) {
            Err(error) if error.raw_os_error() == Some(libc::ELOOP) => {}
            opened => return opened,
        }
        let text = path.as_os_str().as_encoded_bytes();
        let follows = !flags.contains(OFlags::NOFOLLOW) || text.ends_with(b"/");
        let resolved = match (path.parent(), path.file_name()) {
            (Some(dir), Some(name)) if !follows => self.canonicalize(dir)?.join(name),
            _ => self.canonicalize(path)?,
        };
        self.open_no_symlinks(&resolved, flags)
    }

    /// Returns whether `opened` is on the container's rootfs rather than on another mount.
    pub(crate) fn is_on_rootfs(&self, opened: impl AsFd) -> io::Result<bool> {
        Ok(mount_of(opened)? == mount_of(&self.root)?)
    }

    /// Opens a directory with [`Self::open`].
    pub(crate) fn dir(&self, path: &Path) -> io::Result<SafeDir> {
        self.open(path, OFlags::RDONLY | OFlags::DIRECTORY).map(SafeDir::from)
    }

    /// Resolves all symlinks in `path`. Trailing components need not exist.
    ///
    /// # Errors
    ///
    /// Returns `ELOOP` for too many symlinks or a symlink that leaves /proc, and a descriptive
    /// error for a symlink that leaves another mount.
    pub(crate) fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        self.resolve(path).map(|(resolved, _)| resolved)
    }

    /// Opens a directory for traversal. If it was reached through a symlink in a mount, also
    /// returns the boundary that the traversal must not cross.
    pub(crate) fn open_walk_root(
        &self,
        path: &Path,
    ) -> io::Result<(SafeDir, Option<MountBoundary>)> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        match self.open_no_symlinks(path, flags) {
            Err(error) if error.raw_os_error() == Some(libc::ELOOP) => {}
            opened => return Ok((opened?.into(), None)),
        }
        let (resolved, bound) = self.resolve(path)?;
        Ok((self.open_no_symlinks(&resolved, flags)?.into(), bound))
    }

    /// Resolves `path` and checks each symlink that it crosses. Also returns the boundary of the
    /// last symlink that is confined to its mount.
    fn resolve(&self, path: &Path) -> io::Result<(PathBuf, Option<MountBoundary>)> {
        let mut followed = Vec::new();
        let current = self.walk(path, &mut followed)?;
        let nearest_existing = current
            .ancestors()
            .find_map(|ancestor| self.open_no_symlinks(ancestor, OFlags::PATH).ok());
        let nearest_existing = nearest_existing.ok_or(Errno::NOENT)?;

        let mut last_boundary = None;
        for (dir, link) in followed {
            let bound = MountBoundary { link, mount: mount_of(&dir)? };
            // A symlink in the rootfs may point anywhere in the container.
            if bound.mount == mount_of(&self.root)? {
                continue;
            }
            match bound.check(&nearest_existing) {
                // A symlink must never leave /proc, even if that mount is unconfined.
                Err(_) if is_procfs(dir.as_fd())? => return Err(Errno::LOOP.into()),
                _ if self.is_unconfined(&bound.link) => continue,
                checked => checked?,
            }
            self.check_subtree(&bound.link, &current)?;
            last_boundary = Some(bound);
        }
        Ok((current, last_boundary))
    }

    /// Checks that a symlink's target on the same mount stays within the container-writable
    /// subtree.
    fn check_subtree(&self, link: &Path, resolved: &Path) -> io::Result<()> {
        let enclosing_mounts = self.writable.iter().filter_map(|(mount, writable)| {
            Some((link.strip_prefix(mount).ok()?, resolved.strip_prefix(mount).ok()?, writable))
        });
        // The innermost mount leaves the shortest relative path.
        match enclosing_mounts.min_by_key(|(link, ..)| link.as_os_str().len()) {
            Some((_, _, None)) => Err(io::Error::other(format!(
                "cannot check symlink {}, because the source of its mount was moved or is \
                 inaccessible on the host; if you created the symlink, specify its target directly",
                link.display()
            ))),
            Some((from, to, Some(writable))) if !writable.allows_symlink(from, to) => {
                Err(io::Error::other(format!(
                    "symlink {} points outside the directory that a container could write to; if \
                     you created the symlink, specify its target directly",
                    link.display()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Resolves `path`, recording each symlink's parent directory and path in `followed`.
    fn walk(&self, path: &Path, followed: &mut Vec<(OwnedFd, PathBuf)>) -> io::Result<PathBuf> {
        let mut current = PathBuf::from("/");
        let mut walk = PathWalk::new(path);

        while let Some(step) = walk.next() {
            match step {
                Step::Root => current = "/".into(),
                Step::Parent => drop(current.pop()),
                Step::Name(name) => {
                    let dir = self.open_no_symlinks(&current, OFlags::PATH).ok();
                    let found = dir.and_then(|dir| Some((read_link(&dir, &name)?, dir)));
                    match found {
                        None => current.push(name),
                        Some((target, dir)) => {
                            walk.follow(&target)?;
                            followed.push((dir, current.join(name)));
                        }
                    }
                }
            }
        }
        Ok(current)
    }

    fn open_no_symlinks(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        self.root.resolve(path, flags, ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS)
    }
}

fn mount_of(opened: impl AsFd) -> io::Result<u64> {
    Ok(statx(opened, c"", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID)?.stx_mnt_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_are_refused_only_in_mount_with_unknown_source() {
        let dir = tempfile::tempdir().unwrap();
        let (outer, inner) = (PathBuf::from("/app"), PathBuf::from("/app/data"));
        let resolver = PathResolver {
            root: SafeDir::from_path(dir.path()).unwrap(),
            writable: vec![(outer.clone(), Some(WritableDirs::default())), (inner.clone(), None)],
            unconfined: vec![outer.clone(), inner.clone()],
        };

        for (mount, is_followed) in [(outer, true), (inner, false)] {
            let (link, target) = (mount.join("link"), mount.join("target"));
            assert_eq!(resolver.is_unconfined(&link), is_followed, "{link:?}");
            assert_eq!(resolver.check_subtree(&link, &target).is_ok(), is_followed, "{link:?}");
        }
    }
}
