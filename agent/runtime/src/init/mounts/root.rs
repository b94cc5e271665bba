//! Mounts the overlay that is a container's rootfs, and pivots into it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::Mode;
use nix::unistd::symlinkat;

use crate::error::{Context, SetupError};
use crate::init::idmap;
use crate::init_config::{IdRange, Rootfs};
use crate::rootfs::root_dir::Root;

/// The target of the /etc/mtab symlink.
pub(crate) const MTAB_TARGET: &str = "/proc/mounts";

/// Mounts a container's rootfs. With a user namespace, the layers are first ID-mapped under
/// `mapped`, and this process then creates files as the container's root user. `extra_options` is
/// appended to the mount options.
pub(crate) fn mount_root(
    at: &Path,
    rootfs: &Rootfs,
    mapped: &Path,
    users: Option<(IdRange, BorrowedFd<'_>)>,
    extra_options: &str,
) -> Result<Root, SetupError> {
    clear_volatile_marker(rootfs);
    match users {
        Some((ids, userns)) => {
            let mapped = idmap::map_layers(rootfs, mapped, userns)?;
            idmap::set_fs_ids(ids)?;
            mount_overlay(at, &mapped, extra_options)?;
        }
        None => mount_overlay(at, rootfs, extra_options)?,
    }
    let root = Root::at(at).with_context(|| format!("open {}", at.display()))?;
    Ok(root.with_users(users.map(|(ids, _)| ids)))
}

/// Removes the marker with which a volatile mount prevents the next mount. It guards against using
/// the layer after a host crash, but volatile layers are discarded then.
pub(crate) fn clear_volatile_marker(rootfs: &Rootfs) {
    let Rootfs::Overlay { work, .. } = rootfs;
    // If a marker remains, the mount reports the error.
    let _ = shoal_files::remove_tree(&work.join("work/incompat"));
}

pub(crate) fn mount_overlay(root: &Path, rootfs: &Rootfs, extra: &str) -> Result<(), SetupError> {
    let Rootfs::Overlay { lower, upper, work, is_volatile } = rootfs;
    // Override the kernel defaults so that the upper directory holds all changes, as diff and
    // commit require. With `index=on`, a local user holding a stopped container's mount could
    // prevent its restart.
    let mut writable = format!("{extra},redirect_dir=off,metacopy=off,index=off");
    writable += &format!(",upperdir={},workdir={}", upper.display(), work.display());
    if *is_volatile {
        writable += ",volatile";
    }
    mount_layers(root, lower, &writable)
}

/// Mounts an overlay of `lower`, topmost first. It is read-only unless `extra` adds an upper
/// directory. Options are limited to one page, so layer paths are relative to their common parent.
pub(crate) fn mount_layers(root: &Path, lower: &[PathBuf], extra: &str) -> Result<(), SetupError> {
    let common = common_dir(lower);
    let names = lower.iter().map(|layer| layer.strip_prefix(&common).unwrap_or(layer));
    let names: Vec<String> = names.map(|name| name.display().to_string()).collect();
    let options = format!("lowerdir={}{extra}", names.join(":"));
    let page_size = 4096;
    if options.len() >= page_size {
        return Err(SetupError::TooManyLayers(lower.len()));
    }
    std::env::set_current_dir(&common).with_context(|| format!("enter {}", common.display()))?;
    mount(Some("overlay"), root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
        .with_context(|| format!("mount the overlay of {} layers", lower.len()))?;
    std::env::set_current_dir("/").with_context(|| format!("leave {}", common.display()))
}

pub(in crate::init) fn common_dir(paths: &[PathBuf]) -> PathBuf {
    let first = paths.first().and_then(|path| path.parent()).unwrap_or(Path::new("/"));
    let shared = |dir: &&Path| paths.iter().all(|path| path.starts_with(dir));
    first.ancestors().find(shared).unwrap_or(Path::new("/")).to_owned()
}

/// Creates /.dockerenv and /etc/mtab in the rootfs, as Docker does, unless the image already has
/// them.
pub(super) fn create_marker_files(root: &Root) -> io::Result<()> {
    let ignore_exists = |created: nix::Result<()>| match created {
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(error) => Err(io::Error::from(error)),
    };
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
    let mode = Mode::from_bits_truncate(0o755);
    ignore_exists(openat(root.as_fd(), ".dockerenv", flags, mode).map(drop))?;
    let dir = root.create_dir_all(Path::new("/etc"))?;
    ignore_exists(symlinkat(MTAB_TARGET, &dir, "mtab"))
}

/// Pivots into the new root. `pivot_root(".", ".")` stacks the old root on top, from where it is
/// detached, so no temporary directory is needed (pivot_root(2), "Notes").
pub(in crate::init) fn switch_root(root: &Root) -> Result<(), SetupError> {
    let switch = || {
        nix::unistd::fchdir(root)?;
        nix::unistd::pivot_root(".", ".")?;
        umount2(".", MntFlags::MNT_DETACH)?;
        nix::unistd::chdir("/")
    };
    switch().context("pivot_root")
}
