//! Determines whether timestamps reliably reflect file changes.

use std::io;
use std::os::fd::AsFd;

use rustix::fs::fstatfs;

/// Filesystem magic numbers of ext2/3/4, XFS and btrfs (statfs(2)).
const RELIABLE_CTIME_FILESYSTEMS: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];

/// Returns whether the file is on a filesystem that updates `ctime` on every write, including
/// writes through mmap. tmpfs does not do so for mmap, and other filesystems may be modified
/// remotely.
///
/// # Errors
///
/// Returns any error from fstatfs(2).
#[allow(clippy::unnecessary_cast)] // the type of `f_type` varies by platform
pub fn has_reliable_ctime(opened: impl AsFd) -> io::Result<bool> {
    Ok(RELIABLE_CTIME_FILESYSTEMS.contains(&(fstatfs(opened)?.f_type as u32)))
}
