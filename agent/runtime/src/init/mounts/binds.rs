//! Clones the sources of bind mounts, and attaches them beneath the rootfs.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::mount::{MsFlags, mount};
use oci_spec::runtime::Mount;
use rustix::fs::{OFlags, ResolveFlags};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use shoal_files::SafeDir;
use shoal_files::symlink_safe_path::open_no_symlinks;

use super::targets::{check_target, open_mount_point};
use super::{NONE, by_fd, is_dir};
use crate::init::mount_options::{MS_NOSYMFOLLOW, Options};
use crate::init::nested_mounts::MountTracker;
use crate::init::{propagation, shared_memory, shared_procfs};
use crate::launch::namespace_fds::SharedNamespaces;
use crate::rootfs::root_dir::{Root, is_procfs};
use crate::spec::{OPTIONAL, has_option, is_shared_memory};
use crate::sys::{attach_mount, clone_mount, clone_opened, map_owners, restrict_mount};

/// Clones the existing mount that `entry` refers to. Returns `None` if it needs a new filesystem.
pub(super) fn clone_tree(entry: &Mount, joined: &SharedNamespaces) -> io::Result<Option<OwnedFd>> {
    let options = Options::from_mount(entry);
    let clone_bind_source = || {
        if let (Some(source), Some(wanted)) = (entry.source(), options.propagation) {
            propagation::check(source, wanted)?;
        }
        clone_source(entry)
    };

    let is_procfs = entry.typ().as_deref() == Some("proc");
    // A container that joins another's IPC or PID namespace also gets its /dev/shm or /proc.
    let tree = match (&joined.shared_memory, &joined.processes, &joined.pids) {
        (Some(mounts), ..) if is_shared_memory(entry) => Some(shared_memory::clone_shm(mounts)),
        (_, Some(mounts), Some(pids)) if is_procfs => {
            Some(shared_procfs::clone_procfs(mounts, pids))
        }
        _ => options.is_bind(entry).then(clone_bind_source),
    };
    tree.transpose()
}

/// Returns a detached clone of a bind mount's source.
fn clone_source(entry: &Mount) -> io::Result<OwnedFd> {
    let source = entry.source().as_deref().ok_or(io::ErrorKind::InvalidInput)?;
    let options = Options::from_mount(entry);
    let is_recursive = options.flags.contains(MsFlags::MS_REC);
    let opened = match &options.subpath {
        None if options.no_symlinks => open_no_symlinks(source)?,
        None => return clone_mount(source, is_recursive),
        Some(subpath) => open_subpath(source, subpath, &options)?,
    };
    clone_opened(opened.as_fd(), is_recursive)
}

/// Opens the subpath `subpath` beneath `source`. Another container could have placed a symlink to
/// the host in it.
pub(in crate::init) fn open_subpath(
    source: &Path,
    subpath: &Path,
    options: &Options,
) -> io::Result<OwnedFd> {
    let resolve = ResolveFlags::BENEATH | options.refused_links;
    let opened = match options.no_symlinks {
        true => shoal_files::resolve(open_no_symlinks(source)?, subpath, OFlags::PATH, resolve),
        false => SafeDir::from_path(source)?.resolve(subpath, OFlags::PATH, resolve),
    };

    opened.map_err(|error| match error.raw_os_error() {
        Some(libc::ELOOP) if options.refused_links == ResolveFlags::NO_SYMLINKS => {
            io::Error::other(format!("subpath {} now contains a symlink", subpath.display()))
        }
        Some(libc::EXDEV | libc::ELOOP) => {
            io::Error::other(format!("subpath {} leads out of the mount source", subpath.display()))
        }
        Some(libc::ENOENT | libc::ENOTDIR) => io::Error::other(format!(
            "subpath {} does not exist in the mount source",
            subpath.display()
        )),
        _ => error,
    })
}

/// Attaches a mount to a stopped container's rootfs. A tmpfs holds only mount points for later
/// mounts, and is returned so that the caller can make it read-only afterwards.
pub(crate) fn bind(
    root: &Root,
    tracker: &mut MountTracker,
    entry: &Mount,
    userns: Option<BorrowedFd<'_>>,
) -> io::Result<Option<OwnedFd>> {
    if entry.typ().as_deref() != Some("tmpfs") {
        return attach(root, tracker, entry, &clone_source(entry)?, userns).map(|()| None);
    }
    let is_file = false;
    let (target, resolved) = open_mount_point(root, tracker, entry.destination(), is_file)?;
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let tree = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    attach_mount(tree.as_fd(), target.as_fd())?;
    let has_submounts = false;
    tracker.add_new_fs(entry.destination(), resolved, tree.try_clone()?, has_submounts);
    Ok(Some(tree))
}

/// Attaches the detached mount `tree` at its target, and applies its propagation and restrictions.
pub(super) fn attach(
    root: &Root,
    tracker: &mut MountTracker,
    entry: &Mount,
    tree: &OwnedFd,
    userns: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let options = Options::from_mount(entry);
    let is_directory = is_dir(tree)?;
    let (target, resolved) =
        match open_mount_point(root, tracker, entry.destination(), !is_directory) {
            Err(_) if has_option(entry, OPTIONAL) => return Ok(()),
            opened => opened?,
        };
    check_target(entry.destination(), &target, is_procfs(tree.as_fd())?)?;

    if let Some(userns) = userns.filter(|_| options.map_owners) {
        map_owners(tree.as_fd(), userns)?;
    }
    attach_mount(tree.as_fd(), target.as_fd())?;
    if is_directory {
        // ID-mapped mounts are volumes, which have no host submounts.
        let has_mounts = options.flags.contains(MsFlags::MS_REC) && !options.map_owners;
        tracker.add(entry.destination(), resolved, tree, has_mounts)?;
    }

    let propagation = options.propagation.unwrap_or(MsFlags::MS_PRIVATE | MsFlags::MS_REC);
    mount(NONE, &by_fd(tree), NONE, propagation, NONE)?;
    // Without MS_REC, submounts keep their propagation from the host.
    let is_isolated =
        propagation.contains(MsFlags::MS_REC) && !propagation.contains(MsFlags::MS_SHARED);
    tracker.has_shared |= !is_isolated;

    if options.flags.contains(MS_NOSYMFOLLOW) {
        forbid_symlinks(tree)?;
    }
    let restrictions = options.flags - MsFlags::MS_BIND - MsFlags::MS_REC;
    if !restrictions.is_empty() {
        let is_recursive = options.flags.contains(MsFlags::MS_REC) && !options.top_only;
        restrict_mount(tree.as_fd(), restrictions, is_recursive)?;
    }
    Ok(())
}

/// Sets `nosymfollow` on an attached mount. mount_setattr(2) supports it only since Linux 5.14.
fn forbid_symlinks(tree: &OwnedFd) -> io::Result<()> {
    // A remount clears the restrictions that it does not repeat. statvfs(3) uses the same bits.
    let current = MsFlags::from_bits_retain(rustix::fs::fstatvfs(tree)?.f_flag.bits() as _);
    let restrictions =
        MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MS_NOSYMFOLLOW | (current & restrictions);
    Ok(mount(NONE, &by_fd(tree), NONE, flags, NONE)?)
}
