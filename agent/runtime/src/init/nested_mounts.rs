//! A mount whose path is below another's is within that one. People protect a part of a host's folder so
//! (`-v src:/src -v src/.git:/src/.git:ro`), and the image's links can make `/src` mean something else once it is mounted:
//! the second mount would land beside its place.
//!
//! A *place* is a path from the root that has no link in it. However a target is spelled, it has one place, and what
//! it is in is told by that.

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

/// Links that are followed in one path (path_resolution(7)).
pub(crate) const MOST_LINKS: usize = 40;

/// Of all walks together; some seconds of a processor. Each name takes one for each folder above it and for every 16 mounts
/// so far. An image's volumes and links could have it take hours, outside of the container's limits for a copy.
const MOST_STEPS: usize = 16_000_000;

/// A mount, and a file in it.
type Identity = (u64, (u32, u32), u64);

/// The folders that have been mounted below a root so far, and are not hidden.
#[derive(Default)]
pub(crate) struct Nesting {
    outers: Vec<Outer>,
    /// The targets that are yet to come.
    later: Vec<PathBuf>,
    /// All that is mounted, files too: where it was asked for, and its place.
    mounted: Vec<(PathBuf, PathBuf)>,
    /// What is mounted in one of them goes to the host as well.
    pub(super) has_shared: bool,
    /// `/etc` and the like, which have the host's links. What is in their subfolders may be a container's.
    hosts_own: Shared,
    steps: Cell<usize>,
}

struct Outer {
    /// As it was asked for.
    path: PathBuf,
    place: PathBuf,
    tree: OwnedFd,
    /// No container or image has made its links.
    is_new: bool,
    /// Mounts may have come with it: the host's, or the hierarchies of cgroup v1.
    has_mounts: bool,
}

/// Where a mount goes.
pub(super) struct Place {
    pub(super) path: PathBuf,
    /// Its last name is a link to nothing, which the mount covers.
    pub(super) is_link: bool,
}

impl Nesting {
    /// For mounts at these targets, in this order; made while the root is the host's.
    pub(crate) fn of(targets: impl Iterator<Item = PathBuf>) -> Self {
        Self { later: targets.collect(), hosts_own: Shared::hosts_own(), ..Self::default() }
    }

    /// Where a mount goes, and what `open` makes of that: the target. One at the same place is hidden from then on, as when
    /// both /run and /var/run are asked for.
    ///
    /// # Errors
    /// Those of [`Self::place_of`], [`Self::check_around`] and `open`.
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
        // While the one before is known: it is hidden only by what goes on its own descriptor, wherever that is by now.
        let target = open(self, &place)?;
        let place = place.path;
        self.outers.retain(|outer| !outer.place.starts_with(&place));
        self.mounted.retain(|(_, other)| !other.starts_with(&place));
        self.mounted.push((path.to_owned(), place.clone()));
        Ok((target, place))
    }

    /// A file goes over a link of the image's that leads to nothing, as /etc/resolv.conf and /etc/localtime do in many.
    ///
    /// # Errors
    /// Those of [`Self::find_place`]. The place is the root itself, where the command would not see what is mounted, and an
    /// exec nothing but; or links lead to what is the kernel's.
    fn place_of(&self, root: &Root, path: &Path, is_file: bool) -> io::Result<Place> {
        let (place, is_link) = match self.find_place(root, path) {
            Err(error) if is_file && error.kind() == io::ErrorKind::NotFound => {
                let (folder, name) = shoal_files::split(path);
                let folder = self.find_place(root, folder)?;
                // In a mount it may be meant to hide what the link leads to on the host, or did before a rename.
                if self.untrusted_around(&folder).is_some() {
                    return Err(error);
                }
                (folder.join(name), true)
            }
            found => (found?, false),
        };
        if place.parent().is_none() {
            return Err(io::Error::other("by the image's links that is the root itself"));
        }
        // Debian's /run/shm leads to that one.
        if is_kernels(&place) && place != path && !place.starts_with("/dev/shm") {
            let place = excerpt(&place.to_string_lossy());
            return Err(io::Error::other(format!("by the image's links that is {place}")));
        }
        Ok(Place { path: place, is_link })
    }

    /// Refuses a place around a mount that has come first, or in one that is to come, as their paths did not tell. It would be
    /// made in what that one is to cover.
    fn check_around(&self, root: &Root, path: &Path, place: &Path) -> io::Result<()> {
        let refusal = |what: String| {
            Err(io::Error::other(format!(
                "by the image's links {what}; write both targets without links"
            )))
        };
        let mut within = self.mounted.iter().filter(|(_, other)| below(place, other).is_some());
        if let Some((hidden, _)) = within.find(|(asked, _)| !asked.starts_with(path)) {
            return refusal(format!("it would hide what is mounted at {}", hidden.display()));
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
                // It has not been looked at, where that was for want of steps.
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
            false => Err(io::Error::other("the paths of its mounts take too long to follow")),
        }
    }

    /// What a path means now.
    ///
    /// # Errors
    /// The path of a mount that it is in leads elsewhere by now. A link in a mount leads out of it, and is neither the
    /// image's nor the host's. There have been [`MOST_STEPS`].
    pub(super) fn find_place(&self, root: &Root, path: &Path) -> io::Result<PathBuf> {
        let (mut from, mut rest) = (Path::new("/"), path);
        for outer in &self.outers {
            let Ok(below) = path.strip_prefix(&outer.path) else { continue };
            let found = root.open(&outer.path, OFlags::PATH).and_then(identity);
            if found.ok() != Some(identity(&outer.tree)?) {
                return Err(io::Error::other(format!(
                    "by the image's links {} does not lead to what is mounted there",
                    outer.path.display()
                )));
            }
            // The way to it is not walked again, on which a link may have changed since.
            (from, rest) = (&outer.place, below);
        }
        let mut walk =
            Walk { nesting: self, root, asked: path, here: from.into(), links: 0, bounds: vec![] };
        walk.go(rest)?;
        walk.end()
    }

    /// The innermost mount that a place is in, as a root, and the path in that. Whatever is renamed or linked meanwhile,
    /// it leads to nothing else.
    pub(super) fn within(&self, root: &Root, place: &Path) -> io::Result<(Root, PathBuf)> {
        match self.around(place) {
            Some((outer, rest)) => Ok((root.of_mount(&outer.tree)?, Path::new("/").join(rest))),
            None => Ok((root.of_mount(root)?, place.to_owned())),
        }
    }

    /// The same for what is to be made: by no link, and into no mount, which may have been moved there; unless that may be the host's.
    pub(super) fn way_to(&self, root: &Root, place: &Path) -> io::Result<(Root, PathBuf)> {
        let (outer, rest) = self.within(root, place)?;
        let mut refused = ResolveFlags::NO_SYMLINKS;
        refused.set(
            ResolveFlags::NO_XDEV,
            !self.around(place).is_some_and(|(outer, _)| outer.has_mounts),
        );
        Ok((outer.refusing(refused), rest))
    }

    /// Whether a place is of a mount, and not of the root's own.
    pub(super) fn is_mounted(&self, place: &Path) -> bool {
        self.mounted.iter().any(|(_, mount)| place.starts_with(mount))
    }

    fn around<'p>(&self, place: &'p Path) -> Option<(&Outer, &'p Path)> {
        let mut innermost_first = self.outers.iter().rev();
        innermost_first.find_map(|outer| Some((outer, place.strip_prefix(&outer.place).ok()?)))
    }

    /// The mount that a folder is in, if a container may have left links in that folder.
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

    /// Notes a tree that has been attached at the place of a path.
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

    /// The same of a new file system.
    pub(super) fn add_own(&mut self, path: &Path, place: PathBuf, tree: OwnedFd, has_mounts: bool) {
        self.outers.push(Outer { path: path.to_owned(), place, tree, is_new: true, has_mounts });
    }
}

/// From a target to its place, one name at a time.
struct Walk<'a> {
    nesting: &'a Nesting,
    root: &'a Root,
    asked: &'a Path,
    here: PathBuf,
    links: usize,
    /// Mounts whose links were followed. Whoever else writes to one could have a mount of his come over `/bin`, or a secret go
    /// to where it is served: so the walk has to end in them.
    bounds: Vec<&'a Outer>,
}

impl Walk<'_> {
    fn go(&mut self, path: &Path) -> io::Result<()> {
        /// What a name takes at any depth: its system calls.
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
        // Some of those lead to what this process has open.
        if is_procfs(self.open_here()?.as_fd())? {
            return Err(inside_procfs());
        }
        let link = self.here.join(name);
        self.go(target)?;
        // Nothing is made where a link says.
        self.open_here().map(drop).map_err(|error| match error.kind() {
            kind @ io::ErrorKind::NotFound => {
                let link = excerpt(&link.to_string_lossy());
                io::Error::new(kind, format!("the link {link} leads to nothing"))
            }
            _ => error,
        })
    }

    /// Whether the image has this link too, in whatever words: as `/var/run` in a volume at `/var`.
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
                "a link in what is mounted at {} leads out of that; if the link is yours, name what it leads to",
                left.path.display()
            )));
        }
        Ok(self.here)
    }
}

/// What is the kernel's is reached by no link of an image's (CVE-2019-19921, CVE-2023-27561).
pub(super) fn is_kernels(path: &Path) -> bool {
    ["/proc", "/sys", "/dev"].iter().any(|own| path.starts_with(own))
}

pub(super) fn linked_by_the_image() -> io::Error {
    io::Error::other("the image has a link there, or on the way")
}

pub(super) fn inside_procfs() -> io::Error {
    io::Error::other("it is inside /proc, which is the kernel's")
}

/// The rest of a path that is in a folder, and is not the folder itself.
fn below<'p>(folder: &Path, path: &'p Path) -> Option<&'p Path> {
    path.strip_prefix(folder).ok().filter(|rest| !rest.as_os_str().is_empty())
}

/// Where a name of a folder leads to; none where it is no link.
pub(crate) fn link(folder: impl AsFd, name: &OsStr) -> Option<PathBuf> {
    let target = readlinkat(folder, name, Vec::new()).ok()?;
    Some(OsString::from_vec(target.into_bytes()).into())
}

/// The target of a link that is in a place. A `..` after a name stays: that may be a link.
fn from_root(place: &Path, target: &Path) -> PathBuf {
    let ups = target.components().take_while(|part| *part == Component::ParentDir).count();
    let from = place.ancestors().nth(ups).unwrap_or(Path::new("/"));
    from.join(target.components().skip(ups).collect::<PathBuf>())
}

fn identity(opened: impl AsFd) -> io::Result<Identity> {
    let found = statx(opened, c"", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID | StatxFlags::INO)?;
    // Within one mount of Btrfs each subvolume counts its inodes anew.
    Ok((found.stx_mnt_id, (found.stx_dev_major, found.stx_dev_minor), found.stx_ino))
}
