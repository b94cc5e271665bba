//! A mount whose path is below another's is within that one. People protect a part of a host's folder so
//! (`-v src:/src -v src/.git:/src/.git:ro`), and the image's links can make `/src` mean something else once it is mounted:
//! the second mount would land beside its place.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, OFlags, StatxFlags, statx};

use crate::root::Root;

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

    /// The mount that a path is in, as a root, and the path in that: the way to it is not walked again, on which a link may
    /// have changed since. None where there is no such mount, or a link in it that means the container's root.
    pub(super) fn within(&self, root: &Root, path: &Path) -> io::Result<Option<(Root, PathBuf)>> {
        let around = self
            .outers
            .iter()
            .rev()
            .find_map(|outer| Some((outer, path.strip_prefix(&outer.path).ok()?)));
        let Some((outer, rest)) = around else { return Ok(None) };
        let (inner, rest) = (root.of_mount(&outer.tree)?, Path::new("/").join(rest));
        Ok(match inner.open_plain(&rest, OFlags::PATH) {
            Err(error) if error.raw_os_error() == Some(libc::ELOOP) => None,
            _ => Some((inner, rest)),
        })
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
    pub(super) fn add(&mut self, path: &Path, tree: &OwnedFd) -> io::Result<()> {
        self.outers.push(Outer {
            path: path.to_owned(),
            identity: identity(tree)?,
            tree: tree.try_clone()?,
        });
        Ok(())
    }
}

fn identity(opened: impl AsFd) -> io::Result<Identity> {
    let found = statx(opened, c"", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID | StatxFlags::INO)?;
    // Within one mount of Btrfs each subvolume counts its inodes anew.
    Ok((found.stx_mnt_id, (found.stx_dev_major, found.stx_dev_minor), found.stx_ino))
}
