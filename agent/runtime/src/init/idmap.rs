//! ID-mapped mounts for user-namespaced containers. Files keep their unshifted owners on disk, so
//! the same images, volumes and writable layers work with and without a user namespace.

use std::fs;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use nix::unistd::{Gid, Uid, setfsgid, setfsuid, setgroups};

use super::mounts::root::common_dir;
use crate::error::{Context, SetupError};
use crate::init_config::{IdRange, Rootfs};
use crate::sys;

/// Creates ID-mapped mounts of the rootfs layers under `at` in the current mount namespace, and
/// returns their new paths.
pub(super) fn map_layers(
    rootfs: &Rootfs,
    at: &Path,
    user: BorrowedFd<'_>,
) -> Result<Rootfs, SetupError> {
    let Rootfs::Overlay { lower, upper, work, is_volatile } = rootfs;
    let writable = common_dir(&[upper.clone(), work.clone()]);
    let upper_at = at.join("upper");
    map(&writable, &upper_at, user)?;
    Ok(Rootfs::Overlay {
        lower: map_lower(lower, &at.join("lower"), user)?,
        upper: rebase(upper, &writable, &upper_at),
        work: rebase(work, &writable, &upper_at),
        is_volatile: *is_volatile,
    })
}

/// Creates an ID-mapped mount of read-only layers at `at` and returns their new paths.
pub(super) fn map_lower(
    layers: &[PathBuf],
    at: &Path,
    user: BorrowedFd<'_>,
) -> Result<Vec<PathBuf>, SetupError> {
    let common = common_dir(layers);
    map(&common, at, user)?;
    Ok(layers.iter().map(|layer| rebase(layer, &common, at)).collect())
}

fn rebase(path: &Path, from: &Path, to: &Path) -> PathBuf {
    match path.strip_prefix(from) {
        Ok(below) => to.join(below),
        Err(_) => path.to_owned(),
    }
}

fn map(dir: &Path, at: &Path, user: BorrowedFd<'_>) -> Result<(), SetupError> {
    let mapped = || {
        fs::create_dir_all(at)?;
        let tree = sys::clone_mount(dir, false)?;
        sys::map_owners(tree.as_fd(), user)?;
        sys::attach_mount(tree.as_fd(), fs::File::open(at)?.as_fd())
    };
    mapped().map_err(|source| SetupError::IdMappedMount { path: dir.to_owned(), source })
}

/// Switches the filesystem UID and GID to the container's root, and restores the capabilities that
/// this clears (capabilities(7), "Effect of user ID changes").
pub(super) fn set_fs_ids(ids: IdRange) -> Result<(), SetupError> {
    setgroups(&[]).context("drop supplementary groups")?;
    setfsgid(Gid::from_raw(ids.gid));
    setfsuid(Uid::from_raw(ids.uid));
    let permitted = sys::permitted_capabilities().context("read capabilities")?;
    sys::set_capabilities(permitted, permitted, 0).context("restore capabilities after setfsuid")
}
