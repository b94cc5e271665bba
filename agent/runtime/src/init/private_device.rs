//! Replaces a bind mount of a device such as /dev/null with a private device node, so that the
//! container can change its owner and mode without affecting the host.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use oci_spec::runtime::Mount;
use rustix::fs::{CWD, Mode, fstat, major, mknodat};
use shoal_files::{device, kind};

use crate::init_config::IdRange;
use crate::sys::clone_mount;

/// Major number of null, zero, full, random and urandom, which work the same on any filesystem.
const MEMORY_MAJOR: u32 = 1;

/// Replaces `tree` with a copy of its device node and makes `entry` writable. Leaves other devices,
/// such as terminals, unchanged. `scratch` is a trusted directory in a private mount namespace.
pub(super) fn substitute(
    entry: &mut Mount,
    tree: &mut OwnedFd,
    scratch: &Path,
    ids: Option<IdRange>,
    extra_options: &str,
) -> io::Result<()> {
    let found = fstat(&*tree)?;
    if !device::is_harmless(kind(&found), found.st_rdev) || major(found.st_rdev) != MEMORY_MAJOR {
        return Ok(());
    }
    let options = format!("size=4k{extra_options}");
    mount(Some("tmpfs"), scratch, Some("tmpfs"), MsFlags::MS_NOSUID, Some(&*options))?;
    let node = scratch.join("device");
    mknodat(CWD, &node, kind(&found), Mode::empty(), found.st_rdev)?;
    fs::set_permissions(&node, Permissions::from_mode(0o666))?;
    let (uid, gid) = ids.map_or((0, 0), |ids| ids.to_host((0, 0)));
    chown(&node, Some(uid), Some(gid))?;
    *tree = clone_mount(&node, false)?;
    umount2(scratch, MntFlags::MNT_DETACH)?;
    entry.set_options(Some(vec!["bind".to_owned()]));
    Ok(())
}
