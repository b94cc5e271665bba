//! Mount propagation between the host and containers (mount_namespaces(7), "Shared subtrees").

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::mount::MsFlags;
use rustix::fs::{AtFlags, StatxFlags, statx};
use shoal_files::MountEntry;

/// Parses a propagation option such as `rslave`. Returns `None` for other options.
pub(super) fn parse(option: &str) -> Option<MsFlags> {
    let (name, recursive) = match option.strip_prefix('r') {
        Some(name) => (name, MsFlags::MS_REC),
        None => (option, MsFlags::empty()),
    };
    let kind = match name {
        "private" => MsFlags::MS_PRIVATE,
        "shared" => MsFlags::MS_SHARED,
        "slave" => MsFlags::MS_SLAVE,
        "unbindable" => MsFlags::MS_UNBINDABLE,
        _ => return None,
    };
    Some(kind | recursive)
}

/// Checks that a bind mount of `source` can have the propagation `option`, such as `rslave`.
///
/// # Errors
///
/// Returns an error if the host's mount does not support it.
pub fn check_propagation(source: &Path, option: &str) -> io::Result<()> {
    parse(option).map_or(Ok(()), |requested| check(source, requested))
}

/// Checks that the host mount containing `source` supports the requested propagation, which would
/// otherwise silently have no effect.
pub(super) fn check(source: &Path, requested: MsFlags) -> io::Result<()> {
    let (fields, required) = if requested.contains(MsFlags::MS_SHARED) {
        (&["shared:"][..], "a shared mount")
    } else if requested.contains(MsFlags::MS_SLAVE) {
        (&["shared:", "master:"][..], "a shared or slave mount")
    } else {
        return Ok(());
    };
    let opened = File::options().read(true).custom_flags(libc::O_PATH).open(source)?;
    let entry = mount_of(opened.as_fd())?;
    if entry.as_ref().is_some_and(|entry| has_field(entry, fields)) {
        return Ok(());
    }
    let point = entry.as_ref().map_or(Path::new("/"), |entry| &entry.mount_point).display();
    Err(io::Error::other(format!(
        "the source is on {point}, which is not {required}; try `mount --make-rshared {point}` on \
         the host"
    )))
}

/// Rejects a mount point on a shared mount, because the new mount would propagate to the host and
/// stay there.
pub(super) fn check_not_shared(target: BorrowedFd<'_>) -> io::Result<()> {
    match mount_of(target)?.is_some_and(|entry| has_field(&entry, &["shared:"])) {
        true => Err(io::Error::other(
            "the target is within a shared mount and would propagate to the host; use rslave for \
             the enclosing mount",
        )),
        false => Ok(()),
    }
}

fn mount_of(opened: BorrowedFd<'_>) -> io::Result<Option<MountEntry>> {
    MountEntry::find_by_id(statx(opened, c"", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID)?.stx_mnt_id)
}

fn has_field(mount: &MountEntry, prefixes: &[&str]) -> bool {
    mount.propagation.iter().any(|field| prefixes.iter().any(|kind| field.starts_with(kind)))
}
