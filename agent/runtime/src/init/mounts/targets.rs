//! Opens, creates and checks mount points beneath the rootfs.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{Mode, mkdirat};
use rustix::fs::{OFlags, ResolveFlags};
use shoal_files::SafeDir;

use crate::init::nested_mounts::{
    MountPoint, MountTracker, image_symlink_error, inside_procfs_error, is_kernel_path,
};
use crate::init::propagation;
use crate::rootfs::root_dir::{Root, is_procfs};

/// The files in /proc that may be mounted over, as lxcfs does. Any other mount there could
/// intercept writes meant for the kernel (CVE-2019-16884).
const REPLACEABLE: [&str; 8] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/slabinfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/uptime",
];

/// Allows only procfs at /proc, and only the [`REPLACEABLE`] files as mount points inside it.
pub(super) fn check_target(path: &Path, target: &OwnedFd, brings_procfs: bool) -> io::Result<()> {
    if path == Path::new("/proc") {
        return match brings_procfs {
            true => Ok(()),
            false => Err(io::Error::other("only a procfs can be mounted there")),
        };
    }
    let replaceable = REPLACEABLE.iter().any(|file| path == Path::new(file));
    match is_procfs(target.as_fd())? && !replaceable {
        true => Err(inside_procfs_error()),
        false => Ok(()),
    }
}

/// Opens an existing mount target.
pub(super) fn open_existing(root: &Root, path: &Path) -> io::Result<OwnedFd> {
    match is_kernel_path(path) {
        true => {
            root.open_no_symlinks(path, OFlags::PATH).map_err(|error| match error.raw_os_error() {
                Some(libc::ELOOP) => image_symlink_error(),
                _ => error,
            })
        }
        false => root.open(path, OFlags::PATH),
    }
}

/// Resolves and opens a mount point. Returns its descriptor and its symlink-free path. A missing
/// mount point is created, as a file if `is_file` is set.
pub(super) fn open_mount_point(
    root: &Root,
    tracker: &mut MountTracker,
    path: &Path,
    is_file: bool,
) -> io::Result<(OwnedFd, PathBuf)> {
    let open = |tracker: &MountTracker, resolved: &MountPoint| match resolved.is_link {
        true => {
            let (outer, rest) = tracker.within(root, &resolved.path)?;
            outer.open_no_symlinks(&rest, OFlags::PATH | OFlags::NOFOLLOW)
        }
        false => open_target(root, tracker, &resolved.path, is_file),
    };
    let (target, resolved) = tracker.claim_mount_point(root, path, is_file, open)?;
    if tracker.has_shared {
        propagation::check_not_shared(target.as_fd())?;
    }
    Ok((target, resolved))
}

/// Opens a resolved mount point, creating it and its parents if necessary.
pub(super) fn open_target(
    root: &Root,
    tracker: &MountTracker,
    resolved: &Path,
    is_file: bool,
) -> io::Result<OwnedFd> {
    let (root, path) = tracker.within_for_create(root, resolved)?;
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return root.open_no_symlinks(&path, OFlags::PATH);
    };

    let explain_symlink = |error: io::Error| match error.raw_os_error() {
        Some(libc::ELOOP) => image_symlink_error(),
        _ => error,
    };
    let dir = root.create_dir_all(dir).map_err(explain_symlink)?;

    let no_symlinks = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let parent = SafeDir::from(dir.try_clone()?);
    let open =
        || parent.resolve(Path::new(name), OFlags::PATH, no_symlinks).map_err(explain_symlink);
    match open() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => return other,
    }

    let create = || match is_file {
        true => {
            let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
            openat(&dir, name, flags, Mode::from_bits_truncate(0o644)).map(drop)
        }
        false => mkdirat(&dir, name, Mode::from_bits_truncate(0o755)),
    };
    match root.create_in(&dir, create)? {
        Ok(()) | Err(Errno::EEXIST) => open(),
        Err(error) => Err(root.creation_error(error)),
    }
}
