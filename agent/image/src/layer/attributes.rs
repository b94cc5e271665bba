//! Applies the owner, mode, xattrs and timestamps of archive entries.
//!
//! They must be applied in that order, because chown clears setuid bits and file capabilities.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use rustix::fs::{AtFlags, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use shoal_files::archive::Entry;

/// The xattr for a directory's default ACL, which new entries inherit as their access ACL (acl(5)).
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
const ACCESS_ACL: &[u8] = b"system.posix_acl_access";

/// Returns whether the entry has a default ACL, which files created in it would inherit.
pub(super) fn has_default_acl(entry: &Entry) -> bool {
    allowed_xattrs(entry).any(|(name, _)| name == DEFAULT_ACL)
}

/// Removes inherited ACLs from `name`.
pub(super) fn remove_inherited_acls(parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
    for acl in [ACCESS_ACL, DEFAULT_ACL] {
        match rustix::fs::lremovexattr(proc_path(parent, name), acl) {
            // The ACL is absent, or the file is not a directory.
            Err(Errno::NODATA | Errno::ACCESS) => {}
            removed => ignore_unsupported(removed)?,
        }
    }
    Ok(())
}

/// Applies the owner, mode and xattrs. Timestamps are left to the caller, because directories get
/// them last.
pub(super) fn apply(handle: &OwnedFd, entry: &Entry) -> io::Result<()> {
    rustix::fs::fchown(handle, Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)))?;
    rustix::fs::fchmod(handle, Mode::from_raw_mode(entry.mode))?;
    for (name, value) in allowed_xattrs(entry) {
        ignore_unsupported(rustix::fs::fsetxattr(handle, name, value, XattrFlags::empty()))?;
    }
    Ok(())
}

/// Applies all metadata to a symlink, device or FIFO without opening it.
pub(super) fn apply_at(
    parent: &OwnedFd,
    name: &[u8],
    entry: &Entry,
    has_mode: bool,
) -> io::Result<()> {
    let (owner, group) = (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid));
    let nofollow = AtFlags::SYMLINK_NOFOLLOW;
    rustix::fs::chownat(parent, name, Some(owner), Some(group), nofollow)?;
    if has_mode {
        rustix::fs::chmodat(parent, name, Mode::from_raw_mode(entry.mode), AtFlags::empty())?;
    }
    for (attribute, value) in allowed_xattrs(entry) {
        let set =
            rustix::fs::lsetxattr(proc_path(parent, name), attribute, value, XattrFlags::empty());
        ignore_unsupported(set)?;
    }
    Ok(rustix::fs::utimensat(parent, name, &times(entry.mtime), nofollow)?)
}

/// Returns a /proc path for `name` in `parent`, for system calls that have no `*at` variant.
pub(super) fn proc_path(parent: &OwnedFd, name: &[u8]) -> PathBuf {
    let mut path = PathBuf::from(format!("/proc/self/fd/{}", parent.as_raw_fd()));
    path.push(OsString::from_vec(name.to_vec()));
    path
}

pub(super) fn times((seconds, nanos): (i64, u32)) -> Timestamps {
    let time = Timespec { tv_sec: seconds, tv_nsec: i64::from(nanos) };
    Timestamps { last_access: time, last_modification: time }
}

/// Returns the entry's xattrs that an image is allowed to set.
fn allowed_xattrs(entry: &Entry) -> impl Iterator<Item = (&[u8], &[u8])> {
    let all = entry.xattrs.iter().map(|(name, value)| (name.as_slice(), value.as_slice()));
    all.filter(|(name, _)| shoal_files::is_portable(name))
}

/// Ignores errors from filesystems without xattr support and from symlinks, which cannot have
/// `user.` xattrs.
fn ignore_unsupported(result: rustix::io::Result<()>) -> io::Result<()> {
    match result {
        Err(Errno::NOTSUP | Errno::PERM) | Ok(()) => Ok(()),
        // Free space was just checked. ext4 returns ENOSPC when a file's xattrs exceed one block
        // (xattr(7)).
        Err(Errno::NOSPC) => {
            Err(io::Error::other("extended attributes are too large for the filesystem"))
        }
        Err(error) => Err(error.into()),
    }
}
