//! Ensures that a mount whose target is below another mount's target ends up inside that mount.
//!
//! Users rely on this to protect subdirectories (`-v src:/src -v src/.git:/src/.git:ro`). Symlinks
//! in the image could otherwise change what `/src` resolves to, so that the second mount lands
//! elsewhere. Nesting is therefore decided on resolved paths, which are absolute and free of
//! symlinks.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

use oci_spec::runtime::Mount;
use rustix::fs::{AtFlags, OFlags, ResolveFlags, StatxFlags, readlinkat, statx};
use rustix::io::Errno;
use shoal_files::path_walk::MAX_SYMLINKS;
use shoal_files::shared_dirs::SharedDirs;
use shoal_files::truncate_text::excerpt;

use crate::rootfs::root_dir::{Root, is_procfs};
use crate::spec::{TRUSTED_SYMLINKS, has_option};
use crate::sys;

/// Work budget for resolving all mount points, a few seconds of CPU time. Each component costs one
/// step per parent directory and per 16 mounts. Without it, a crafted image could take hours, and
/// copies run outside the container's limits.
const MAX_STEPS: usize = 16_000_000;

/// A file's mount ID, device and inode.
type Identity = (u64, (u32, u32), u64);

/// Tracks the visible mounts under a rootfs during setup.
#[derive(Default)]
pub(crate) struct MountTracker {
    dir_mounts: Vec<DirMount>,
    /// The targets that have not been mounted yet.
    pending: Vec<PathBuf>,
    /// The targets of the mounts with the [`TRUSTED_SYMLINKS`] option.
    unconfined: BTreeSet<PathBuf>,
    /// All mounts, including files, as `(requested target, resolved path)`.
    mounted: Vec<(PathBuf, PathBuf)>,
    /// Whether any mount may propagate submounts to the host.
    pub(super) has_shared: bool,
    /// Host system directories such as `/etc`, whose symlinks are trusted. Symlinks in their
    /// subdirectories are not.
    system_dirs: SharedDirs,
    /// The work done so far, which [`MAX_STEPS`] limits.
    steps: Cell<usize>,
}

struct DirMount {
    /// The requested target.
    path: PathBuf,
    resolved: PathBuf,
    tree: OwnedFd,
    /// Whether this is a new filesystem, so that no container or image has created symlinks in it.
    is_new: bool,
    /// Whether the mount may have submounts, from the host or for cgroup v1 hierarchies.
    has_mounts: bool,
}

/// A resolved mount point.
pub(super) struct MountPoint {
    pub(super) path: PathBuf,
    /// Whether the last component is a dangling symlink, which the mount covers.
    pub(super) is_link: bool,
}

impl MountTracker {
    /// Creates a tracker for `mounts`, in order. Must be called before leaving the host's root.
    pub(crate) fn new(mounts: &[Mount]) -> Self {
        let unconfined = mounts.iter().filter(|mount| has_option(mount, TRUSTED_SYMLINKS));
        Self {
            pending: mounts.iter().map(Mount::destination).cloned().collect(),
            unconfined: unconfined.map(Mount::destination).cloned().collect(),
            system_dirs: SharedDirs::system_dirs(),
            ..Self::default()
        }
    }

    /// Resolves and records a mount point, and opens it with `open`. An earlier mount at the same
    /// resolved path becomes hidden, as with /run and /var/run.
    ///
    /// # Errors
    ///
    /// Returns any error from [`Self::resolve_mount_point`], [`Self::check_shadowing`] or `open`.
    pub(super) fn claim_mount_point(
        &mut self,
        root: &Root,
        path: &Path,
        is_file: bool,
        open: impl FnOnce(&Self, &MountPoint) -> io::Result<OwnedFd>,
    ) -> io::Result<(OwnedFd, PathBuf)> {
        let resolved = self.resolve_mount_point(root, path, is_file)?;
        if let Some(index) = self.pending.iter().position(|target| target == path) {
            self.pending.remove(index);
        }
        self.check_shadowing(root, path, &resolved.path)?;
        // Open the target while the earlier mount is still tracked. Only a mount on its descriptor
        // reliably covers it.
        let target = open(self, &resolved)?;
        let resolved = resolved.path;
        self.dir_mounts.retain(|outer| !outer.resolved.starts_with(&resolved));
        self.mounted.retain(|(_, other)| !other.starts_with(&resolved));
        self.mounted.push((path.to_owned(), resolved.clone()));
        Ok((target, resolved))
    }

    /// Resolves a mount target. A file may be mounted over a dangling symlink in the image, which
    /// is common for /etc/resolv.conf and /etc/localtime.
    ///
    /// # Errors
    ///
    /// Returns any error from [`Self::resolve`]. Also fails if symlinks lead into /proc, /sys or
    /// /dev, or to the root, where the command and execs would see different filesystems.
    fn resolve_mount_point(
        &self,
        root: &Root,
        path: &Path,
        is_file: bool,
    ) -> io::Result<MountPoint> {
        let (resolved, is_link) = match self.resolve(root, path) {
            Err(error) if is_file && error.kind() == io::ErrorKind::NotFound => {
                let (dir, name) = shoal_files::split(path);
                let dir = self.resolve(root, dir)?;
                // Inside another mount, the intent may be to hide the symlink's host target, so do
                // not just cover the symlink.
                if self.untrusted_mount(&dir).is_some() {
                    return Err(error);
                }
                (dir.join(name), true)
            }
            found => (found?, false),
        };

        if resolved.parent().is_none() {
            return Err(io::Error::other(
                "the target resolves to the container's root through symlinks in the image",
            ));
        }
        // Allow /dev/shm, because Debian's /run/shm is a symlink to it.
        if is_kernel_path(&resolved) && resolved != path && !resolved.starts_with("/dev/shm") {
            let resolved = excerpt(&resolved.to_string_lossy());
            return Err(io::Error::other(format!(
                "the target resolves to {resolved} through symlinks in the image"
            )));
        }
        Ok(MountPoint { path: resolved, is_link })
    }

    /// Rejects a mount that would hide an earlier mount, or be hidden by a later mount, only
    /// because of symlinks. In the second case its mount point would be created in a directory that
    /// is meant to be covered.
    fn check_shadowing(&self, root: &Root, path: &Path, resolved: &Path) -> io::Result<()> {
        let refusal = |what: String| {
            Err(io::Error::other(format!(
                "because of symlinks in the image, {what}; specify both targets without symlinks"
            )))
        };

        let mut covered = self.mounted.iter().filter(|(_, other)| below(resolved, other).is_some());
        if let Some((hidden, _)) = covered.find(|(requested, _)| !requested.starts_with(path)) {
            return refusal(format!("it would hide the mount at {}", hidden.display()));
        }

        // A later mount that hides this mount fails the check above when its turn comes. Looking
        // ahead only prevents a stray mount point, which is harmless on the container's own rootfs.
        let Some((outer, _)) = self.containing(resolved) else { return Ok(()) };
        // Without symlinks, the mount point is created exactly where it was requested.
        let is_symlink_free = resolved == path && outer.resolved == outer.path;
        if is_symlink_free {
            return Ok(());
        }

        for later in self.pending.iter().filter(|later| !path.starts_with(later)) {
            match self.resolve(root, later) {
                Ok(later_resolved) if below(&later_resolved, resolved).is_some() => {
                    return refusal(format!("the mount at {} would hide it", later.display()));
                }
                // A target in the same mount might cover this mount, so it must resolve.
                Err(error) if later.starts_with(&outer.path) => return Err(error),
                // Fail if the lookup was abandoned because the budget is exhausted.
                Err(_) => self.check_budget()?,
                Ok(_) => {}
            }
        }
        Ok(())
    }

    /// Records `steps` of work, and fails if the budget is exhausted.
    fn charge(&self, steps: usize) -> io::Result<()> {
        self.steps.set(self.steps.get() + steps);
        self.check_budget()
    }

    fn check_budget(&self) -> io::Result<()> {
        match self.steps.get() <= MAX_STEPS {
            true => Ok(()),
            false => Err(io::Error::other("the mount paths take too long to resolve")),
        }
    }

    /// Resolves `path` against the mounts made so far.
    ///
    /// # Errors
    ///
    /// Fails if the target of a containing mount no longer resolves to that mount, if an untrusted
    /// symlink escapes its mount, or if [`MAX_STEPS`] is exceeded.
    pub(super) fn resolve(&self, root: &Root, path: &Path) -> io::Result<PathBuf> {
        let mut from = Path::new("/");
        let mut rest = path;
        for outer in &self.dir_mounts {
            let Ok(below) = path.strip_prefix(&outer.path) else { continue };
            let found = root.open(&outer.path, OFlags::PATH).and_then(identity);
            if found.ok() != Some(identity(&outer.tree)?) {
                return Err(io::Error::other(format!(
                    "because of symlinks in the image, {} no longer resolves to its mount",
                    outer.path.display()
                )));
            }
            // Continue from the mount's resolved path, because a symlink before it may have
            // changed.
            (from, rest) = (&outer.resolved, below);
        }

        let mut walk = Walk {
            tracker: self,
            root,
            requested: path,
            current: from.into(),
            links: 0,
            bounds: vec![],
        };
        walk.walk(rest)?;
        walk.finish()
    }

    /// Returns the innermost mount that contains `resolved` as a root, and the path within it.
    /// Concurrent renames and symlinks cannot redirect it.
    pub(super) fn within(&self, root: &Root, resolved: &Path) -> io::Result<(Root, PathBuf)> {
        match self.containing(resolved) {
            Some((outer, rest)) => Ok((root.for_mount(&outer.tree)?, Path::new("/").join(rest))),
            None => Ok((root.for_mount(root)?, resolved.to_owned())),
        }
    }

    /// Like [`Self::within`], but for creating files. The returned root rejects symlinks, and also
    /// mount crossings unless the mount may have submounts, because a mount could have been moved
    /// there.
    pub(super) fn within_for_create(
        &self,
        root: &Root,
        resolved: &Path,
    ) -> io::Result<(Root, PathBuf)> {
        let (outer, rest) = self.within(root, resolved)?;
        let has_submounts = self.containing(resolved).is_some_and(|(outer, _)| outer.has_mounts);
        let refused = match has_submounts {
            true => ResolveFlags::NO_SYMLINKS,
            false => ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV,
        };
        Ok((outer.with_restrictions(refused), rest))
    }

    /// Returns whether a resolved path is on a mount rather than on the rootfs.
    pub(super) fn is_mounted(&self, resolved: &Path) -> bool {
        self.mounted.iter().any(|(_, mount)| resolved.starts_with(mount))
    }

    /// Returns the innermost mount that contains `resolved`, and the path relative to that mount.
    fn containing<'p>(&self, resolved: &'p Path) -> Option<(&DirMount, &'p Path)> {
        let mut innermost_first = self.dir_mounts.iter().rev();
        innermost_first
            .find_map(|outer| Some((outer, resolved.strip_prefix(&outer.resolved).ok()?)))
    }

    /// Returns the mount that contains `dir` if a container could have created symlinks in that
    /// directory.
    fn untrusted_mount(&self, dir: &Path) -> Option<&DirMount> {
        let (outer, rest) = self.containing(dir)?;
        let fd = shoal_files::resolve(
            &outer.tree,
            &Path::new(".").join(rest),
            OFlags::PATH,
            ResolveFlags::NO_SYMLINKS,
        );
        let is_trusted = outer.is_new || fd.is_ok_and(|fd| self.system_dirs.contains_fd(fd));
        (!is_trusted).then_some(outer)
    }

    /// Records a bind mount attached at `resolved` for the target `path`.
    pub(super) fn add(
        &mut self,
        path: &Path,
        resolved: PathBuf,
        tree: &OwnedFd,
        has_mounts: bool,
    ) -> io::Result<()> {
        let path = path.to_owned();
        self.dir_mounts.push(DirMount {
            path,
            resolved,
            tree: tree.try_clone()?,
            is_new: false,
            has_mounts,
        });
        Ok(())
    }

    /// Records a newly created filesystem attached at `resolved`.
    pub(super) fn add_new_fs(
        &mut self,
        path: &Path,
        resolved: PathBuf,
        tree: OwnedFd,
        has_mounts: bool,
    ) {
        self.dir_mounts.push(DirMount {
            path: path.to_owned(),
            resolved,
            tree,
            is_new: true,
            has_mounts,
        });
    }
}

/// Resolves a mount target one component at a time.
struct Walk<'a> {
    tracker: &'a MountTracker,
    root: &'a Root,
    requested: &'a Path,
    /// The resolved path so far.
    current: PathBuf,
    /// The number of symlinks followed.
    links: usize,
    /// The mounts in which untrusted symlinks were followed. The result must stay inside them, or
    /// another writer could redirect a mount over `/bin`, or a secret into a publicly served
    /// directory.
    bounds: Vec<&'a DirMount>,
}

impl Walk<'_> {
    fn walk(&mut self, path: &Path) -> io::Result<()> {
        /// The fixed cost of a component's system calls, in steps.
        const COMPONENT_COST: usize = 32;
        for part in path.components() {
            let depth = self.current.components().count();
            self.tracker.charge(COMPONENT_COST + depth + self.tracker.dir_mounts.len() / 16)?;
            match part {
                Component::RootDir => self.current = "/".into(),
                Component::ParentDir => drop(self.current.pop()),
                Component::CurDir | Component::Prefix(_) => {}
                Component::Normal(name) => match self.link_here(name) {
                    None => self.current.push(name),
                    Some(target) => self.follow(name, &target)?,
                },
            }
        }
        Ok(())
    }

    /// Follows the symlink `name` in the current directory, and decides whether it is confined to
    /// its mount.
    fn follow(&mut self, name: &OsStr, target: &Path) -> io::Result<()> {
        self.links += 1;
        if self.links > MAX_SYMLINKS {
            return Err(Errno::LOOP.into());
        }

        let outer = self.tracker.untrusted_mount(&self.current);
        // No exemption applies to a mount under /proc, /sys or /dev.
        let is_kernel_target = is_kernel_path(self.requested);
        let is_unconfined = !is_kernel_target
            && outer.is_some_and(|outer| self.tracker.unconfined.contains(&outer.path));
        match outer {
            // The mount has the `TRUSTED_SYMLINKS` option.
            Some(_) if is_unconfined => {}
            // The path would lead to the same place without the mount.
            Some(_) if !is_kernel_target && self.image_has_same_link(name, target)? => {}
            // A container may have planted the symlink. `finish` checks that it stays in its mount.
            Some(outer) => self.bounds.push(outer),
            // The image must not redirect a mount under /proc, /sys or /dev.
            None if is_kernel_target => return Err(image_symlink_error()),
            // A symlink in the rootfs, a new filesystem or a host system directory is not confined.
            None => {}
        }

        // Symlinks in procfs can lead to this process's open files.
        if is_procfs(self.open_here()?.as_fd())? {
            return Err(inside_procfs_error());
        }
        let link = self.current.join(name);
        self.walk(target)?;
        if is_unconfined {
            return Ok(());
        }

        // Do not create the target of a dangling symlink.
        self.open_here().map(drop).map_err(|error| match error.kind() {
            kind @ io::ErrorKind::NotFound => {
                let link = excerpt(&link.to_string_lossy());
                io::Error::new(kind, format!("symlink {link} is dangling"))
            }
            _ => error,
        })
    }

    /// Returns whether the image has an equivalent symlink at this path, such as `/var/run` under a
    /// volume at `/var`.
    fn image_has_same_link(&self, name: &OsStr, target: &Path) -> io::Result<bool> {
        let image = self.root.for_mount(&sys::clone_opened(self.root.as_fd(), false)?)?;
        let image_target = image
            .open_no_symlinks(&self.current, OFlags::PATH)
            .ok()
            .and_then(|dir| read_link(dir, name));
        let Some(image_target) = image_target else { return Ok(false) };
        Ok(from_root(&self.current, &image_target) == from_root(&self.current, target))
    }

    fn link_here(&self, name: &OsStr) -> Option<PathBuf> {
        read_link(self.open_here().ok()?, name)
    }

    fn open_here(&self) -> io::Result<OwnedFd> {
        let (mount, rest) = self.tracker.within(self.root, &self.current)?;
        mount.open_no_symlinks(&rest, OFlags::PATH)
    }

    /// Returns the resolved path, unless an untrusted symlink has led out of its mount.
    fn finish(self) -> io::Result<PathBuf> {
        let mut mount_points = self.tracker.mounted.iter().rev().map(|(_, resolved)| resolved);
        let innermost = mount_points.find(|resolved| self.current.starts_with(resolved));
        if let Some(escaped) = self.bounds.iter().find(|outer| Some(&outer.resolved) != innermost) {
            return Err(io::Error::other(format!(
                "a symlink in the mount at {} leads out of that mount; if you created the \
                 symlink, use its target instead",
                escaped.path.display()
            )));
        }
        Ok(self.current)
    }
}

/// Returns whether `path` is under /proc, /sys or /dev, where image symlinks must not be followed
/// (CVE-2019-19921, CVE-2023-27561).
pub(super) fn is_kernel_path(path: &Path) -> bool {
    ["/proc", "/sys", "/dev"].iter().any(|dir| path.starts_with(dir))
}

pub(super) fn image_symlink_error() -> io::Error {
    io::Error::other("the image has a symlink in this path")
}

pub(super) fn inside_procfs_error() -> io::Error {
    io::Error::other("mounts inside /proc are not allowed")
}

/// Returns `path` relative to `dir` if it is strictly below it.
fn below<'p>(dir: &Path, path: &'p Path) -> Option<&'p Path> {
    path.strip_prefix(dir).ok().filter(|rest| !rest.as_os_str().is_empty())
}

/// Returns the target of the symlink `name`, or `None` if it is not a symlink.
pub(crate) fn read_link(dir: impl AsFd, name: &OsStr) -> Option<PathBuf> {
    let target = readlinkat(dir, name, Vec::new()).ok()?;
    Some(OsString::from_vec(target.into_bytes()).into())
}

/// Makes the target of a symlink in `resolved` absolute. Only leading `..` components are resolved,
/// because later components may be symlinks.
fn from_root(resolved: &Path, target: &Path) -> PathBuf {
    let ups = target.components().take_while(|part| *part == Component::ParentDir).count();
    let from = resolved.ancestors().nth(ups).unwrap_or(Path::new("/"));
    from.join(target.components().skip(ups).collect::<PathBuf>())
}

fn identity(opened: impl AsFd) -> io::Result<Identity> {
    let found = statx(opened, c"", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID | StatxFlags::INO)?;
    // Include the device, because Btrfs subvolumes in one mount reuse inode numbers.
    Ok((found.stx_mnt_id, (found.stx_dev_major, found.stx_dev_minor), found.stx_ino))
}
