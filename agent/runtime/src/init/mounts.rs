//! Sets up a container's rootfs and mounts.
//!
//! All mounting happens before pivot_root and before any container process runs. Each mount point
//! is opened beneath the new [`Root`] and mounted by descriptor. Symlinks are never followed under
//! /proc, /sys and /dev, so that masks apply at the paths the container uses.
//!
//! Rootfs directories can still be moved concurrently, along with their mounts, by a container that
//! holds a descriptor from an earlier run. Each mount is therefore kept open, and paths inside it
//! are opened relative to it ([`MountTracker`]).

pub(crate) mod binds;
pub(super) mod devices;
mod filesystems;
pub(crate) mod root;
mod targets;

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sys::stat::{SFlag, fstat};
use oci_spec::runtime::Mount;
use rustix::fs::OFlags;

use self::binds::{attach, clone_tree};
use self::devices::create_devices;
use self::filesystems::mount_new;
use self::root::{create_marker_files, mount_root};
use super::nested_mounts::MountTracker;
use super::{file_labels, hooks, image_mount, private_device, propagation};
use crate::error::{Context, SetupError};
use crate::init_config::Plan;
use crate::launch::namespace_fds::SharedNamespaces;
use crate::rootfs::root_dir::Root;
use crate::spec::{OPTIONAL, PLACEHOLDER, PRIVATE_DEVICE, has_option};

const NONE: Option<&str> = None;

/// Mounts the rootfs and all mounts under `dir`. Returns the new root and its mount tracker.
pub(super) fn set_up(
    dir: &Path,
    plan: &Plan,
    userns: Option<BorrowedFd<'_>>,
    joined: SharedNamespaces,
) -> Result<(Root, MountTracker), SetupError> {
    // Clone the sources before making mounts private, because `rslave` and `rshared` need host
    // propagation.
    let entries = || plan.spec.mounts().iter().flatten();
    let trees = entries()
        .map(|entry| clone_tree(entry, &joined).map_err(|error| mount_error(entry, error)));
    let mut trees: Vec<Option<OwnedFd>> = trees.collect::<Result<_, _>>()?;
    drop(joined);
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)
        .context("make mounts private")?;

    let root_dir = dir.join("rootfs");
    let label = file_labels::mount_option(plan);
    let mut mounts: Vec<Mount> = entries().cloned().collect();
    prepare_sources(dir, plan, userns, &root_dir, &label, &mut mounts, &mut trees)?;

    let root =
        mount_root(&root_dir, &plan.rootfs, &dir.join("layers"), plan.ids.zip(userns), &label)?;
    create_marker_files(&root).context("create /.dockerenv and /etc/mtab")?;

    let mut tracker = MountTracker::new(&mounts);
    for (entry, tree) in mounts.iter().zip(trees) {
        let mounted = match tree {
            Some(tree) => attach(&root, &mut tracker, entry, &tree, userns),
            None => mount_new(&root, &mut tracker, entry, plan, dir),
        };
        if !(has_option(entry, PLACEHOLDER) && has_option(entry, OPTIONAL)) {
            mounted.map_err(|error| mount_error(entry, error))?;
        }
    }
    if tracker.has_shared {
        check_deferred_mounts(&root, &tracker, plan)?;
    }

    create_devices(&root, &tracker, plan)?;
    hooks::run(dir, &plan.spec)?;
    Ok((root, tracker))
}

fn mount_error(entry: &Mount, error: io::Error) -> SetupError {
    let target = entry.destination().display();
    let operation = match entry.source() {
        Some(source) => format!("mount {} at {target}", source.display()),
        None => format!("mount {target}"),
    };
    SetupError::during(operation, error)
}

/// Substitutes private devices, relabels sources and mounts images. `trees` holds the source of
/// each mount, and `root_dir` is the future root.
fn prepare_sources(
    dir: &Path,
    plan: &Plan,
    userns: Option<BorrowedFd<'_>>,
    root_dir: &Path,
    label: &str,
    mounts: &mut [Mount],
    trees: &mut [Option<OwnedFd>],
) -> Result<(), SetupError> {
    for ((number, entry), tree) in mounts.iter_mut().enumerate().zip(trees) {
        if let Some(tree) = tree.as_mut().filter(|_| has_option(entry, PRIVATE_DEVICE)) {
            private_device::substitute(entry, tree, root_dir, plan.ids, label)
                .map_err(|error| mount_error(entry, error))?;
        }

        if let Some(tree) = tree.as_ref() {
            file_labels::relabel(entry, tree).with_context(|| {
                format!("relabel {} for SELinux", entry.destination().display())
            })?;
        }

        if image_mount::is_image_mount(entry) {
            let mapped = dir.join(format!("image-{number}"));
            let image = image_mount::tree(entry, root_dir, &mapped, userns, label);
            *tree = Some(image.map_err(|error| mount_error(entry, error))?);
        }
    }
    Ok(())
}

/// Checks that masked paths, read-only paths and the console are not on a shared mount. A symlink
/// in the image may have put one there.
fn check_deferred_mounts(
    root: &Root,
    tracker: &MountTracker,
    plan: &Plan,
) -> Result<(), SetupError> {
    let linux = plan.spec.linux().iter();
    let paths = linux.flat_map(|linux| linux.masked_paths().iter().chain(linux.readonly_paths()));
    let console = plan.terminal.then_some("/dev/console");
    for path in paths.flatten().map(String::as_str).chain(console) {
        // Check the nearest existing ancestor, because the path may be created later.
        let checked = tracker.within(root, Path::new(path)).and_then(|(outer, rest)| {
            let mut nearest = rest
                .ancestors()
                .flat_map(|ancestor| outer.open_no_symlinks(ancestor, OFlags::PATH));
            nearest
                .next()
                .map_or(Ok(()), |resolved| propagation::check_not_shared(resolved.as_fd()))
        });
        checked.with_context(|| format!("mount at {path}"))?;
    }
    Ok(())
}

/// Returns a /proc path for `fd` that can be passed to `mount`.
pub(super) fn by_fd(fd: &impl AsRawFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", fd.as_raw_fd()))
}

pub(super) fn is_dir(opened: &OwnedFd) -> io::Result<bool> {
    Ok(fstat(opened)?.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFDIR.bits())
}
