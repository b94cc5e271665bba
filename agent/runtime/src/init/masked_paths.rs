//! What is hidden and write-protected in a container's mounts. Each path is opened from the descriptor of the mount that
//! it is in: that it is missing there is the kernel's word, whatever has become of the mount's place.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::mount::{MsFlags, mount};
use rustix::fs::OFlags;

use super::mounts::{by_fd, is_folder};
use super::nested_mounts::{Nesting, is_kernels};
use crate::init_config::Plan;
use crate::rootfs::root_dir::{NULL, Root};
use crate::sys::{attach_mount, clone_opened, restrict_mount};

/// Hides and write-protects what the spec says, after everything that must still write has.
pub(super) fn protect(root: &Root, nesting: &Nesting, plan: &Plan) -> Result<(), String> {
    let Some(linux) = plan.spec.linux() else { return Ok(()) };
    let find = |path: &String| find(root, nesting, Path::new(path));
    for path in linux.readonly_paths().iter().flatten() {
        find(path)
            .and_then(|target| target.as_ref().map_or(Ok(()), read_only))
            .map_err(|error| format!("make {path} read-only: {error}"))?;
    }
    if let Some(paths) = linux.masked_paths().as_ref().filter(|paths| !paths.is_empty()) {
        // Of the container's own, and certainly this device: the image or a volume may have put
        // anything at its place (CVE-2025-31133).
        let null = root.find_device("/dev/null", NULL).map_err(|error| error.to_string())?;
        for path in paths {
            find(path)
                .and_then(|target| target.map_or(Ok(()), |target| cover(&target, &null)))
                .map_err(|error| format!("hide {path}: {error}"))?;
        }
    }
    if plan.spec.root().as_ref().is_some_and(|root| root.readonly().unwrap_or(false)) {
        restrict_mount(root.as_fd(), MsFlags::MS_RDONLY, false)
            .map_err(|error| format!("make the root read-only: {error}"))?;
    }
    Ok(())
}

/// What is at a place; none when this kernel has no such file. That is only certain of what no link leads to.
fn find(root: &Root, nesting: &Nesting, place: &Path) -> io::Result<Option<OwnedFd>> {
    let (outer, rest) = nesting.within(root, place)?;
    match outer.open_plain(&rest, OFlags::PATH) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn read_only(target: &OwnedFd) -> io::Result<()> {
    let tree = clone_opened(target.as_fd(), true)?;
    attach_mount(tree.as_fd(), target.as_fd())?;
    restrict_mount(tree.as_fd(), MsFlags::MS_RDONLY, true)
}

/// Hides what a mount that is not there now would hide of a volume or a folder of the host's.
pub(crate) fn hide(root: &Root, nesting: &Nesting, path: &Path) -> io::Result<()> {
    // In a run that is in a file system of the container's own, whatever links the image has there.
    if is_kernels(path) && !nesting.is_mounted(path) {
        return Ok(());
    }
    let leads_nowhere = |error: &io::Error| {
        error.kind() == io::ErrorKind::NotFound
            || matches!(error.raw_os_error(), Some(libc::ENOTDIR | libc::ELOOP))
    };
    let found = nesting.find_place(root, path).and_then(|place| match nesting.is_mounted(&place) {
        true => find(root, nesting, &place),
        false => Ok(None),
    });
    let target = match found {
        Ok(Some(target)) => target,
        Err(error) if !leads_nowhere(&error) => return Err(error),
        Ok(None) | Err(_) => return Ok(()),
    };
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    cover(&target, &rustix::fs::open("/dev/null", flags, rustix::fs::Mode::empty())?)
}

fn cover(target: &OwnedFd, null: &OwnedFd) -> io::Result<()> {
    if is_folder(target)? {
        let (kind, size) = (Some("tmpfs"), Some("size=0k"));
        return Ok(mount(kind, &by_fd(target), kind, MsFlags::MS_RDONLY, size)?);
    }
    let tree = clone_opened(null.as_fd(), false)?;
    attach_mount(tree.as_fd(), target.as_fd())?;
    // Else who owns the container could change the device's rights by this name.
    restrict_mount(tree.as_fd(), MsFlags::MS_RDONLY, false)
}
