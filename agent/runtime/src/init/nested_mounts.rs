//! Ensures that a mount whose target is below another mount's target ends up inside that mount.
//!
//! Users rely on this to protect subdirectories (`-v src:/src -v src/.git:/src/.git:ro`). Symlinks
//! in the image could otherwise change what `/src` resolves to, so that the second mount lands
//! elsewhere. Nesting is therefore decided on resolved paths, which are absolute and free of
//! symlinks.

use std::cell::Cell;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, OFlags, ResolveFlags, StatxFlags, readlinkat, statx};
use rustix::io::Errno;
use shoal_files::shared_dirs::Shared;
use shoal_files::truncate::excerpt;

use crate::rootfs::root_dir::{Root, is_procfs};
use crate::sys;

/// Maximum number of symlinks followed in one lookup (path_resolution(7)).
pub(crate) const MOST_LINKS: usize = 40;

/// Work budget for resolving all mount points, a few seconds of CPU time. Each component costs one
/// step per parent directory and per 16 mounts. Without it, a crafted image could take hours, and
/// copies run outside the container's limits.
const MOST_STEPS: usize = 16_000_000;

/// A file's mount ID, device and inode.
type Identity = (u64, (u32, u32), u64);

/// Tracks the visible mounts under a rootfs during setup.
#[derive(Default)]
pub(crate) struct Nesting {
    outers: Vec<Outer>,
    /// The targets that have not been mounted yet.
    later: Vec<PathBuf>,
    /// All mounts, including files, as `(requested target, resolved path)`.
    mounted: Vec<(PathBuf, PathBuf)>,
    /// Whether any mount may propagate submounts to the host.
    pub(super) has_shared: bool,
    /// Host system directories such as `/etc`, whose symlinks are trusted. Symlinks in their
    /// subdirectories are not.
    hosts_own: Shared,
    steps: Cell<usize>,
}

struct Outer {
    /// The requested target.
    path: PathBuf,
    place: PathBuf,
    tree: OwnedFd,
    /// Whether this is a new filesystem, so that no container or image has created symlinks in it.
    is_new: bool,
    /// Whether the mount may have submounts, from the host or for cgroup v1 hierarchies.
    has_mounts: bool,
}

/// A resolved mount point.
pub(super) struct Place {
    pub(super) path: PathBuf,
    /// Whether the last component is a dangling symlink, which the mount covers.
    pub(super) is_link: bool,
}

impl Nesting {
    /// Creates a tracker for mounts at `targets`, in order. Must be called before leaving the
    /// host's root.
    pub(crate) fn of(targets: impl Iterator<Item = PathBuf>) -> Self {
        Self { later: targets.collect(), hosts_own: Shared::hosts_own(), ..Self::default() }
    }

    /// Resolves and records a mount point, and opens it with `open`. An earlier mount at the same
    /// resolved path becomes hidden, as with /run and /var/run.
    ///
    /// # Errors
    ///
    /// Returns any error from [`Self::place_of`], [`Self::check_around`] or `open`.
    pub(super) fn take_place(
        &mut self,
        root: &Root,
        path: &Path,
        is_file: bool,
        open: impl FnOnce(&Self, &Place) -> io::Result<OwnedFd>,
    ) -> io::Result<(OwnedFd, PathBuf)> {
        let place = self.place_of(root, path, is_file)?;
        if let Some(own) = self.later.iter().position(|target| target == path) {
            self.later.remove(own);
        }
        self.check_around(root, path, &place.path)?;
        // Open the target while the earlier mount is still tracked. Only a mount on its descriptor
        // reliably covers it.
        let target = open(self, &place)?;
        let place = place.path;
        self.outers.retain(|outer| !outer.place.starts_with(&place));
        self.mounted.retain(|(_, other)| !other.starts_with(&place));
        self.mounted.push((path.to_owned(), place.clone()));
        Ok((target, place))
    }

    /// Resolves a mount target. A file may be mounted over a dangling symlink in the image, which
    /// is common for /etc/resolv.conf and /etc/localtime.
    ///
    /// # Errors
    ///
    /// Returns any error from [`Self::find_place`]. Also fails if symlinks lead into /proc, /sys or
    /// /dev, or to the root, where the command and execs would see different filesystems.
    fn place_of(&self, root: &Root, path: &Path, is_file: bool) -> io::Result<Place> {
        let (place, is_link) = match self.find_place(root, path) {
            Err(error) if is_file && error.kind() == io::ErrorKind::NotFound => {
                let (folder, name) = shoal_files::split(path);
                let folder = self.find_place(root, folder)?;
                // Inside another mount, the intent may be to hide the symlink's host target, so do
                // not just cover the symlink.
                if self.untrusted_around(&folder).is_some() {
                    return Err(error);
                }
                (folder.join(name), true)
            }
            found => (found?, false),
        };
        if place.parent().is_none() {
            return Err(io::Error::other("the target resolves to the container's root through symlinks in the image"));
        }
        // Allow /dev/shm, because Debian's /run/shm is a symlink to it.
        if is_kernels(&place) && place != path && !place.starts_with("/dev/shm") {
            let place = excerpt(&place.to_string_lossy());
            return Err(io::Error::other(format!("the target resolves to {place} through symlinks in the image")));
        }
        Ok(Place { path: place, is_link })
    }

    /// Rejects a mount that would hide an earlier mount, or be hidden by a later mount, only
    /// because of symlinks. In the second case its mount point would be created in a directory that
    /// is meant to be covered.
    fn check_around(&self, root: &Root, path: &Path, place: &Path) -> io::Result<()> {
        let refusal = |what: String| {
            Err(io::Error::other(format!(
                "because of symlinks in the image, {what}; specify both targets without symlinks"
            )))
        };
        let mut within = self.mounted.iter().filter(|(_, other)| below(place, other).is_some());
        if let Some((hidden, _)) = within.find(|(asked, _)| !asked.starts_with(path)) {
            return refusal(format!("it would hide the mount at {}", hidden.display()));
        }
        let is_plain = |outer: &Outer| place == path && outer.place == outer.path;
        let Some((outer, _)) = self.around(place).filter(|(outer, _)| !is_plain(outer)) else {
            return Ok(());
        };
        for later in self.later.iter().filter(|later| !path.starts_with(later)) {
            match self.find_place(root, later) {
                Ok(cover) if below(&cover, place).is_some() => {
                    return refusal(format!("the mount at {} would hide it", later.display()));
                }
                Err(error) if later.starts_with(&outer.path) => return Err(error),
                // Fail if the lookup was abandoned because the budget is exhausted.
                Err(_) => self.take_steps(0)?,
                Ok(_) => {}
            }
        }
        Ok(())
    }

    fn take_steps(&self, steps: usize) -> io::Result<()> {
        self.steps.set(self.steps.get() + steps);
        match self.steps.get() <= MOST_STEPS {
            true => Ok(()),
            false => Err(io::Error::other("the mount paths take too long to resolve")),
        }
    }

    /// Resolves `path` against the mounts made so far.
    ///
    /// # Errors
    ///
    /// Fails if the target of a containing mount no longer resolves to that mount, if an untrusted
    /// symlink escapes its mount, or if [`MOST_STEPS`] is exceeded.
    pub(super) fn find_place(&self, root: &Root, path: &Path) -> io::Result<PathBuf> {
        let (mut from, mut rest) = (Path::new("/"), path);
        for outer in &self.outers {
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
            (from, rest) = (&outer.place, below);
        }
        let mut walk =
            Walk { nesting: self, root, asked: path, here: from.into(), links: 0, bounds: vec![] };
        walk.go(rest)?;
        walk.end()
    }

    /// Returns the innermost mount that contains `place` as a root, and the path within it.
    /// Concurrent renames and symlinks cannot redirect it.
    pub(super) fn within(&self, root: &Root, place: &Path) -> io::Result<(Root, PathBuf)> {
        match self.around(place) {
            Some((outer, rest)) => Ok((root.of_mount(&outer.tree)?, Path::new("/").join(rest))),
            None => Ok((root.of_mount(root)?, place.to_owned())),
        }
    }

    /// Like [`Self::within`], but for creating files. The returned root rejects symlinks, and also
    /// mount crossings unless the mount may have submounts, because a mount could have been moved
    /// there.
    pub(super) fn way_to(&self, root: &Root, place: &Path) -> io::Result<(Root, PathBuf)> {
        let (outer, rest) = self.within(root, place)?;
        let mut refused = ResolveFlags::NO_SYMLINKS;
        refused.set(
            ResolveFlags::NO_XDEV,
            !self.around(place).is_some_and(|(outer, _)| outer.has_mounts),
        );
        Ok((outer.refusing(refused), rest))
    }

    /// Returns whether a resolved path is on a mount rather than on the rootfs.
    pub(super) fn is_mounted(&self, place: &Path) -> bool {
        self.mounted.iter().any(|(_, mount)| place.starts_with(mount))
    }

    fn around<'p>(&self, place: &'p Path) -> Option<(&Outer, &'p Path)> {
        let mut innermost_first = self.outers.iter().rev();
        innermost_first.find_map(|outer| Some((outer, place.strip_prefix(&outer.place).ok()?)))
    }

    /// Returns the mount that contains `folder` if a container could have created symlinks in that
    /// directory.
    fn untrusted_around(&self, folder: &Path) -> Option<&Outer> {
        let (outer, rest) = self.around(folder)?;
        let held = shoal_files::resolve(
            &outer.tree,
            &Path::new(".").join(rest),
            OFlags::PATH,
            ResolveFlags::NO_SYMLINKS,
        );
        (!outer.is_new && !held.is_ok_and(|held| self.hosts_own.holds(held))).then_some(outer)
    }

    /// Records a bind mount attached at `place` for the target `path`.
    pub(super) fn add(
        &mut self,
        path: &Path,
        place: PathBuf,
        tree: &OwnedFd,
        has_mounts: bool,
    ) -> io::Result<()> {
        let path = path.to_owned();
        self.outers.push(Outer { path, place, tree: tree.try_clone()?, is_new: false, has_mounts });
        Ok(())
    }

    /// Records a newly created filesystem attached at `place`.
    pub(super) fn add_own(&mut self, path: &Path, place: PathBuf, tree: OwnedFd, has_mounts: bool) {
        self.outers.push(Outer { path: path.to_owned(), place, tree, is_new: true, has_mounts });
    }
}

/// Resolves a mount target one component at a time.
struct Walk<'a> {
    nesting: &'a Nesting,
    root: &'a Root,
    asked: &'a Path,
    here: PathBuf,
    links: usize,
    /// The mounts in which untrusted symlinks were followed. The result must stay inside them, or
    /// another writer could redirect a mount over `/bin`, or a secret into a publicly served
    /// directory.
    bounds: Vec<&'a Outer>,
}

impl Walk<'_> {
    fn go(&mut self, path: &Path) -> io::Result<()> {
        /// The fixed cost of a component's system calls, in steps.
        const OF_A_NAME: usize = 32;
        for part in path.components() {
            let depth = self.here.components().count();
            self.nesting.take_steps(OF_A_NAME + depth + self.nesting.outers.len() / 16)?;
            match part {
                Component::RootDir => self.here = "/".into(),
                Component::ParentDir => drop(self.here.pop()),
                Component::CurDir | Component::Prefix(_) => {}
                Component::Normal(name) => match self.link_here(name) {
                    None => self.here.push(name),
                    Some(target) => self.follow(name, &target)?,
                },
            }
        }
        Ok(())
    }

    fn follow(&mut self, name: &OsStr, target: &Path) -> io::Result<()> {
        self.links += 1;
        if self.links > MOST_LINKS {
            return Err(Errno::LOOP.into());
        }
        match self.nesting.untrusted_around(&self.here) {
            Some(_) if !is_kernels(self.asked) && self.image_has(name, target)? => {}
            Some(outer) => self.bounds.push(outer),
            None if is_kernels(self.asked) => return Err(linked_by_the_image()),
            None => {}
        }
        // Symlinks in procfs can lead to this process's open files.
        if is_procfs(self.open_here()?.as_fd())? {
            return Err(inside_procfs());
        }
        let link = self.here.join(name);
        self.go(target)?;
        // Never create the target of a dangling symlink.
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
    fn image_has(&self, name: &OsStr, target: &Path) -> io::Result<bool> {
        let image = self.root.of_mount(&sys::clone_opened(self.root.as_fd(), false)?)?;
        let own = image.open_plain(&self.here, OFlags::PATH).ok().and_then(|own| link(own, name));
        Ok(own.is_some_and(|own| from_root(&self.here, &own) == from_root(&self.here, target)))
    }

    fn link_here(&self, name: &OsStr) -> Option<PathBuf> {
        link(self.open_here().ok()?, name)
    }

    fn open_here(&self) -> io::Result<OwnedFd> {
        let (mount, rest) = self.nesting.within(self.root, &self.here)?;
        mount.open_plain(&rest, OFlags::PATH)
    }

    fn end(self) -> io::Result<PathBuf> {
        let mut places = self.nesting.mounted.iter().rev().map(|(_, place)| place);
        let innermost = places.find(|place| self.here.starts_with(place));
        if let Some(left) = self.bounds.iter().find(|outer| Some(&outer.place) != innermost) {
            return Err(io::Error::other(format!(
                "a symlink in the mount at {} leads out of that mount; if you created the \
                 symlink, use its target instead",
                left.path.display()
            )));
        }
        Ok(self.here)
    }
}

/// Returns whether `path` is under /proc, /sys or /dev, where image symlinks must not be followed
/// (CVE-2019-19921, CVE-2023-27561).
pub(super) fn is_kernels(path: &Path) -> bool {
    ["/proc", "/sys", "/dev"].iter().any(|own| path.starts_with(own))
}

pub(super) fn linked_by_the_image() -> io::Error {
    io::Error::other("the image has a symlink in this path")
}

pub(super) fn inside_procfs() -> io::Error {
    io::Error::other("mounts inside /proc are not allowed")
}

/// Returns `path` relative to `folder` if it is strictly below it.
fn below<'p>(folder: &Path, path: &'p Path) -> Option<&'p Path> {
    path.strip_prefix(folder).ok().filter(|rest| !rest.as_os_str().is_empty())
}

/// Returns the target of the symlink `name`, or `None` if it is not a symlink.
pub(crate) fn link(folder: impl AsFd, name: &OsStr) -> Option<PathBuf> {
    let target = readlinkat(folder, name, Vec::new()).ok()?;
    Some(OsString::from_vec(target.into_bytes()).into())
}

/// Makes the target of a symlink in `place` absolute. Only leading `..` components are resolved,
/// because later components may be symlinks.
fn from_root(place: &Path, target: &Path) -> PathBuf {
    let ups = target.components().take_while(|part| *part == Component::ParentDir).count();
    let from = place.ancestors().nth(ups).unwrap_or(Path::new("/"));
    from.join(target.components().skip(ups).collect::<PathBuf>())
}

fn identity(opened: impl AsFd) -> io::Result<Identity> {
    let found = statx(opened, c"", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID | StatxFlags::INO)?;
    // Include the device, because Btrfs subvolumes in one mount reuse inode numbers.
    Ok((found.stx_mnt_id, (found.stx_dev_major, found.stx_dev_minor), found.stx_ino))
}
