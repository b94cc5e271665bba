//! Selects the metadata of layer entries, and keeps them from inheriting ACLs.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;

use rustix::fs::{Timespec, Timestamps};
use rustix::io::Errno;
use shoal_files::archive::{Entry, Kind};
use shoal_files::platform::fd_path;
use shoal_files::{Metadata, XattrPolicy};

/// The xattr for a directory's default ACL, which new entries inherit as their access ACL (acl(5)).
pub(super) const DEFAULT_ACL: &str = "system.posix_acl_default";
const ACCESS_ACL: &str = "system.posix_acl_access";

/// Returns whether the entry has a default ACL, which files created in it would inherit.
pub(super) fn has_default_acl(entry: &Entry) -> bool {
    entry.xattrs.contains_key(DEFAULT_ACL.as_bytes())
}

/// Removes inherited ACLs from `name`.
pub(super) fn remove_inherited_acls(parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
    let path = fd_path(parent)?.join(OsStr::from_bytes(name));
    for acl in [ACCESS_ACL, DEFAULT_ACL] {
        match rustix::fs::lremovexattr(&path, acl) {
            // The ACL is absent, or the file or its filesystem cannot have one.
            Err(Errno::NODATA | Errno::ACCESS | Errno::NOTSUP | Errno::PERM) => {}
            removed => removed?,
        }
    }
    Ok(())
}

/// Returns the metadata that an image is allowed to set. Directories get their timestamps last.
pub(super) fn metadata(entry: &Entry) -> Metadata<'_> {
    Metadata {
        xattrs: Some((&entry.xattrs, XattrPolicy::Layer)),
        times: (entry.kind != Kind::Directory).then(|| entry.times()),
        ..Metadata::from_entry(entry)
    }
}

pub(super) fn times((seconds, nanos): (i64, u32)) -> Timestamps {
    let time = Timespec { tv_sec: seconds, tv_nsec: i64::from(nanos) };
    Timestamps { last_access: time, last_modification: time }
}
