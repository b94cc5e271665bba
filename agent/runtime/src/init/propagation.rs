//! How mounts made later, on the host or in the container, reach the other side of a bind mount
//! (mount_namespaces(7), "Shared subtrees").

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::mount::MsFlags;
use rustix::fs::{AtFlags, StatxFlags, statx};
use shoal_files::MountEntry;

/// `rslave` and its like; none for another mount option.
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

/// Whether the host's mount that a path is on can give what is wanted: else the option would have no
/// effect, and nobody would hear of it.
pub(super) fn check(source: &Path, wanted: MsFlags) -> io::Result<()> {
    let (fields, lack) = if wanted.contains(MsFlags::MS_SHARED) {
        (&["shared:"][..], "a shared mount")
    } else if wanted.contains(MsFlags::MS_SLAVE) {
        (&["shared:", "master:"][..], "a shared or slave mount")
    } else {
        return Ok(());
    };
    let opened = File::options().read(true).custom_flags(libc::O_PATH).open(source)?;
    let own = mount_of(opened.as_fd())?;
    if own.as_ref().is_some_and(|own| has_field(own, fields)) {
        return Ok(());
    }
    let point = own.as_ref().map_or(Path::new("/"), |own| &own.place).display();
    Err(io::Error::other(format!(
        "it is on {point}, which is not {lack}; try `mount --make-rshared {point}` on the host"
    )))
}

/// Refuses a place on a shared mount: what is mounted there would be on the host too, and stay there.
pub(super) fn check_place(place: BorrowedFd<'_>) -> io::Result<()> {
    match mount_of(place)?.is_some_and(|own| has_field(&own, &["shared:"])) {
        true => Err(io::Error::other(
            "that is within a shared mount, and would be mounted on the host too; mount that one with rslave",
        )),
        false => Ok(()),
    }
}

fn mount_of(opened: BorrowedFd<'_>) -> io::Result<Option<MountEntry>> {
    MountEntry::of_id(statx(opened, c"", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID)?.stx_mnt_id)
}

fn has_field(mount: &MountEntry, beginnings: &[&str]) -> bool {
    mount.propagation.iter().any(|field| beginnings.iter().any(|kind| field.starts_with(kind)))
}
