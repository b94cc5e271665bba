//! A mount whose path is below another's is within that one. People protect a part of a host's folder so
//! (`-v src:/src -v src/.git:/src/.git:ro`), and the image's links can make `/src` mean something else once it is mounted:
//! the second mount would land beside its place.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, OFlags, StatxFlags, readlinkat, statx};
use rustix::io::Errno;
use shoal_files::shared::is_hosts_own;

use crate::root::Root;
use crate::sys;

/// Links that are followed in one path (path_resolution(7)).
const MOST_LINKS: usize = 40;

/// A mount, and a file in it.
type Identity = (u64, (u32, u32), u64);

/// What of the host's has been mounted below a root so far, by the paths that were asked for.
#[derive(Default)]
pub(crate) struct Nesting {
    outers: Vec<Outer>,
    /// What is mounted in one of them goes to the host as well.
    pub(super) has_shared: bool,
}

struct Outer {
    path: PathBuf,
    identity: Identity,
    tree: OwnedFd,
    /// On the host.
    source: Option<PathBuf>,
}

/// To a mount's place.
pub(super) enum Way {
    /// A mount as a root, and a path in that.
    Within(Root, PathBuf),
    FromRoot(PathBuf),
}

impl Outer {
    /// Follows the links on a path in it. Whoever else writes to it could have a mount of his come over `/bin`, or a secret go
    /// to where it is served: so they lead out only where the image has the same, as `/var/run` in a volume at `/var`.
    fn follow(&self, root: &Root, inner: Root, path: &Path) -> io::Result<Way> {
        let unmounted = sys::clone_opened(root.as_fd(), false)?;
        let image = root.of_mount(&unmounted)?;
        let (mut here, mut rest) = (PathBuf::from("/"), path.to_owned());
        let (mut links, mut are_the_images) = (0, true);
        let outside = loop {
            let mut parts = rest.components();
            let Some(next) = parts.next() else { return Ok(Way::Within(inner, here)) };
            let mut after = parts.as_path().to_owned();
            match next {
                Component::RootDir => match rest.strip_prefix(&self.path) {
                    Ok(below) => (here, after) = ("/".into(), below.to_owned()),
                    Err(_) => break rest,
                },
                Component::ParentDir if here == Path::new("/") => break self.path.join(rest),
                Component::ParentDir => drop(here.pop()),
                Component::CurDir | Component::Prefix(_) => {}
                Component::Normal(name) => {
                    match link(inner.open_plain(&here, OFlags::PATH), name) {
                        None => here.push(name),
                        Some(_) if links == MOST_LINKS => return Err(Errno::LOOP.into()),
                        Some(target) => {
                            let folder = self.path.join(here.strip_prefix("/").unwrap_or(&here));
                            let own = link(image.open(&folder, OFlags::PATH), name);
                            are_the_images &= own.as_ref() == Some(&target);
                            links += 1;
                            after = target.components().chain(after.components()).collect();
                        }
                    }
                }
            }
            rest = after;
        };
        match are_the_images {
            true => Ok(Way::FromRoot(outside)),
            false => Err(io::Error::other(format!(
                "a link in what is mounted at {} leads out of that; if the link is yours, name what it leads to",
                self.path.display()
            ))),
        }
    }
}

/// Where a name of a folder leads to; none where it is no link.
fn link(folder: io::Result<OwnedFd>, name: &OsStr) -> Option<PathBuf> {
    let target = readlinkat(folder.ok()?, name, Vec::new()).ok()?;
    Some(OsString::from_vec(target.into_bytes()).into())
}

impl Nesting {
    /// To be called before anything is mounted at a path.
    ///
    /// # Errors
    /// The path of a mount that it is to be in leads elsewhere by now.
    pub(super) fn prepare(&mut self, root: &Root, path: &Path) -> io::Result<()> {
        // These are hidden from now on, as it was asked for.
        self.outers.retain(|earlier| !earlier.path.starts_with(path));
        for outer in self.outers.iter().filter(|outer| path.starts_with(&outer.path)) {
            let found = root.open(&outer.path, OFlags::PATH).and_then(identity);
            if found.ok() != Some(outer.identity) {
                return Err(io::Error::other(format!(
                    "by the image's links {} does not lead to what is mounted there",
                    outer.path.display()
                )));
            }
        }
        Ok(())
    }

    /// Where a mount goes. Within the mount that its path is in, the way to that is not walked again, on which a link may
    /// have changed since.
    ///
    /// # Errors
    /// A link in that mount leads out of it, and is neither the image's nor the host's.
    pub(super) fn way(&self, root: &Root, path: &Path) -> io::Result<Way> {
        let around = self
            .outers
            .iter()
            .rev()
            .find_map(|outer| Some((outer, path.strip_prefix(&outer.path).ok()?)));
        let Some((outer, rest)) = around else { return Ok(Way::FromRoot(path.to_owned())) };
        let (inner, whole) = (root.of_mount(&outer.tree)?, Path::new("/").join(rest));
        match inner.open_plain(&whole, OFlags::PATH) {
            Err(error) if error.raw_os_error() == Some(libc::ELOOP) => {}
            _ => return Ok(Way::Within(inner, whole)),
        }
        match outer.source.as_deref().is_some_and(is_hosts_own) {
            true => Ok(Way::FromRoot(path.to_owned())),
            false => outer.follow(root, inner, rest),
        }
    }

    /// To be called with the place that the path has led to. A mount that is there is hidden from now on, as when both
    /// /run and /var/run are asked for.
    ///
    /// # Errors
    /// It is the root itself: the command would not see what is mounted there, and an exec nothing but.
    pub(super) fn cover(&mut self, root: &Root, target: impl AsFd) -> io::Result<()> {
        let target = identity(target)?;
        self.outers.retain(|outer| outer.identity != target);
        match target == identity(root)? {
            true => Err(io::Error::other("by the image's links that is the root itself")),
            false => Ok(()),
        }
    }

    /// Notes a tree that has been attached at a path.
    pub(super) fn add(
        &mut self,
        source: Option<&Path>,
        path: &Path,
        tree: &OwnedFd,
    ) -> io::Result<()> {
        self.outers.push(Outer {
            path: path.to_owned(),
            identity: identity(tree)?,
            tree: tree.try_clone()?,
            source: source.map(Path::to_owned),
        });
        Ok(())
    }
}

fn identity(opened: impl AsFd) -> io::Result<Identity> {
    let found = statx(opened, c"", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID | StatxFlags::INO)?;
    // Within one mount of Btrfs each subvolume counts its inodes anew.
    Ok((found.stx_mnt_id, (found.stx_dev_major, found.stx_dev_minor), found.stx_ino))
}
