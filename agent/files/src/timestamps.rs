//! Whether a file's times say that it has changed.

use std::io;
use std::os::fd::AsFd;

use rustix::fs::fstatfs;

/// Ext2 to ext4, XFS, btrfs (statfs(2)).
const TELLING: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];

/// Whether something open is on a file system that changes `ctime` with every write, also by a mapping. In tmpfs mappings
/// don't; of others' files it is not known who changes them, and where.
///
/// # Errors
/// The file system can't be asked.
#[allow(clippy::unnecessary_cast)] // they differ between machines
pub fn tells_changes(opened: impl AsFd) -> io::Result<bool> {
    Ok(TELLING.contains(&(fstatfs(opened)?.f_type as u32)))
}
