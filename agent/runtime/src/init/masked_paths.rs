//! Applies masked and read-only paths. Each path is opened from the descriptor of its containing
//! mount, so a moved mount point cannot make it appear to be missing.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::mount::{MsFlags, mount};
use rustix::fs::OFlags;

use super::mounts::{by_fd, is_dir};
use super::nested_mounts::{MountTracker, is_kernel_path};
use crate::error::{Context, SetupError};
use crate::init_config::Plan;
use crate::rootfs::root_dir::{DEV_NULL, Root};
use crate::sys::{attach_mount, clone_opened, restrict_mount};

/// Applies the spec's masked paths, read-only paths and read-only root. Must run after all setup
/// that writes.
pub(super) fn protect(root: &Root, tracker: &MountTracker, plan: &Plan) -> Result<(), SetupError> {
    let Some(linux) = plan.spec.linux() else { return Ok(()) };
    let find = |path: &String| find(root, tracker, Path::new(path));
    for path in linux.readonly_paths().iter().flatten() {
        find(path)
            .and_then(|target| target.as_ref().map_or(Ok(()), read_only))
            .with_context(|| format!("make {path} read-only"))?;
    }

    if let Some(paths) = linux.masked_paths().as_ref().filter(|paths| !paths.is_empty()) {
        // Verify that this is the real null device, because the image or a volume could replace it
        // (CVE-2025-31133).
        let null = root.find_device("/dev/null", DEV_NULL)?;
        for path in paths {
            find(path)
                .and_then(|target| target.map_or(Ok(()), |target| mask(&target, &null)))
                .with_context(|| format!("mask {path}"))?;
        }
    }

    if plan.spec.root().as_ref().is_some_and(|root| root.readonly().unwrap_or(false)) {
        restrict_mount(root.as_fd(), MsFlags::MS_RDONLY, false)
            .context("make the root read-only")?;
    }
    Ok(())
}

/// Opens a path, or returns `None` if this kernel has no such file. Symlinks are rejected so that
/// they cannot fake its absence.
fn find(root: &Root, tracker: &MountTracker, resolved: &Path) -> io::Result<Option<OwnedFd>> {
    let (outer, rest) = tracker.within(root, resolved)?;
    match outer.open_no_symlinks(&rest, OFlags::PATH) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn read_only(target: &OwnedFd) -> io::Result<()> {
    let tree = clone_opened(target.as_fd(), true)?;
    attach_mount(tree.as_fd(), target.as_fd())?;
    restrict_mount(tree.as_fd(), MsFlags::MS_RDONLY, true)
}

/// Masks the part of a volume or bind mount that another mount would cover if the container were
/// running.
pub(crate) fn hide(root: &Root, tracker: &MountTracker, path: &Path) -> io::Result<()> {
    // At runtime this path is on one of the container's kernel filesystems, regardless of symlinks
    // in the image.
    if is_kernel_path(path) && !tracker.is_mounted(path) {
        return Ok(());
    }

    let is_missing = |error: &io::Error| {
        error.kind() == io::ErrorKind::NotFound
            || matches!(error.raw_os_error(), Some(libc::ENOTDIR | libc::ELOOP))
    };
    let found =
        tracker.resolve(root, path).and_then(|resolved| match tracker.is_mounted(&resolved) {
            true => find(root, tracker, &resolved),
            false => Ok(None),
        });
    let target = match found {
        Ok(Some(target)) => target,
        Err(error) if !is_missing(&error) => return Err(error),
        Ok(None) | Err(_) => return Ok(()),
    };

    let flags = OFlags::PATH | OFlags::CLOEXEC;
    mask(&target, &rustix::fs::open("/dev/null", flags, rustix::fs::Mode::empty())?)
}

fn mask(target: &OwnedFd, null: &OwnedFd) -> io::Result<()> {
    if is_dir(target)? {
        let kind = Some("tmpfs");
        let size = Some("size=0k");
        return Ok(mount(kind, &by_fd(target), kind, MsFlags::MS_RDONLY, size)?);
    }
    let tree = clone_opened(null.as_fd(), false)?;
    attach_mount(tree.as_fd(), target.as_fd())?;
    // Make it read-only so that the container cannot change the device's permissions through this
    // path.
    restrict_mount(tree.as_fd(), MsFlags::MS_RDONLY, false)
}
