//! Creates a container's device nodes and its console.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{Mode, SFlag, fstat, makedev, mknodat, umask};
use nix::unistd::symlinkat;
use oci_spec::runtime::{LinuxDevice, LinuxDeviceType};
use rustix::fs::OFlags;

use super::targets::open_target;
use crate::error::{Context, SetupError};
use crate::init::nested_mounts::MountTracker;
use crate::init_config::{IdRange, Plan};
use crate::rootfs::root_dir::Root;
use crate::sys::{attach_mount, clone_opened};

const NO_MODE: Mode = Mode::empty();

/// Creates the default devices and those in the spec.
pub(super) fn create_devices(
    root: &Root,
    tracker: &MountTracker,
    plan: &Plan,
) -> Result<(), SetupError> {
    create_default_devices(root, tracker).context("populate /dev")?;
    let linux = plan.spec.linux().as_ref();
    for device in linux.and_then(|linux| linux.devices().as_ref()).into_iter().flatten() {
        create_device(root, tracker, device, plan.ids)
            .with_context(|| format!("create device {}", device.path().display()))?;
    }
    Ok(())
}

/// Creates the default devices and symlinks (runtime-spec, config-linux.md, "Default Devices").
/// /dev is a private tmpfs unless the spec mounts something else there.
fn create_default_devices(root: &Root, tracker: &MountTracker) -> io::Result<()> {
    let (root, rest) = tracker.within(root, Path::new("/dev"))?;
    let dev = root.open_no_symlinks(&rest, OFlags::PATH | OFlags::DIRECTORY)?;
    for (name, major, minor) in [
        ("null", 1, 3),
        ("zero", 1, 5),
        ("full", 1, 7),
        ("random", 1, 8),
        ("urandom", 1, 9),
        ("tty", 5, 0),
    ] {
        let mode = Mode::from_bits_truncate(0o666);
        root.create_in(&dev, || {
            create_node(&dev, name, SFlag::S_IFCHR, mode, makedev(major, minor))
        })??;
    }

    for (name, target) in [
        ("fd", "/proc/self/fd"),
        ("stdin", "/proc/self/fd/0"),
        ("stdout", "/proc/self/fd/1"),
        ("stderr", "/proc/self/fd/2"),
        ("ptmx", "pts/ptmx"),
    ] {
        match root.create_in(&dev, || symlinkat(target, &dev, name))? {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Creates the node for a host device. An existing file, such as /dev/null, is kept.
fn create_device(
    root: &Root,
    tracker: &MountTracker,
    device: &LinuxDevice,
    ids: Option<IdRange>,
) -> io::Result<()> {
    let path = device.path();
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    };
    let (outer, dir) = tracker.within_for_create(root, &tracker.resolve(root, dir)?)?;
    let dir = outer.create_dir_all(&dir)?;

    let kind = match device.typ() {
        LinuxDeviceType::B => SFlag::S_IFBLK,
        _ => SFlag::S_IFCHR,
    };
    let mode = Mode::from_bits_truncate(device.file_mode().unwrap_or(0o600) & 0o777);
    let number = makedev(device.major() as u64, device.minor() as u64);
    let is_new = root.create_in(&dir, || create_node(&dir, name, kind, mode, number))??;
    if !is_new {
        return Ok(());
    }

    // Verify the node before changing its owner, because the directory may be a shared volume.
    let created =
        openat(&dir, name, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, NO_MODE)?;
    let stat = fstat(&created)?;
    if stat.st_mode & SFlag::S_IFMT.bits() != kind.bits() || stat.st_rdev != number {
        return Err(io::Error::other("the device node was replaced by another container"));
    }

    let owner = (device.uid().unwrap_or(0), device.gid().unwrap_or(0));
    let (uid, gid) = ids.map_or(owner, |ids| ids.to_host(owner));
    let empty_path = nix::fcntl::AtFlags::AT_EMPTY_PATH;
    Ok(nix::unistd::fchownat(&created, "", Some(uid.into()), Some(gid.into()), empty_path)?)
}

/// Creates a device node with exactly `mode`. Returns false if the name exists. A later chmod by
/// name would be unsafe, because the directory may be a shared volume where an attacker can swap in
/// a symlink.
fn create_node(
    dir: &OwnedFd,
    name: impl AsRef<OsStr>,
    kind: SFlag,
    mode: Mode,
    number: u64,
) -> io::Result<bool> {
    let saved_umask = umask(NO_MODE);
    let created = mknodat(dir, name.as_ref(), kind, mode, number);
    umask(saved_umask);
    match created {
        Ok(()) => Ok(true),
        Err(Errno::EEXIST) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Bind-mounts the terminal at /dev/console by descriptor, because its path could have been
/// replaced (CVE-2025-52565).
pub(in crate::init) fn mount_console(
    root: &Root,
    tracker: &MountTracker,
    terminal: &OwnedFd,
) -> io::Result<()> {
    let target = open_target(root, tracker, Path::new("/dev/console"), true)?;
    attach_mount(clone_opened(terminal.as_fd(), false)?.as_fd(), target.as_fd())
}
