//! Reserves disk space that images may not use.
//!
//! A 1 KB layer can unpack to 1 GB, and the disk also holds containers, their logs and the Raft
//! log. An oversized image must fail before those run out of space.

use std::cell::RefCell;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::StatVfs;
use rustix::io::Errno;

/// The reserve is the disk's total bytes and inodes divided by this number.
const PART: u64 = 20;
/// Maximum reserve in bytes, enough to keep a manager and a few containers logging for a while.
const BYTES: u64 = 512 << 20;
/// Maximum reserve in inodes, enough for containers to start.
const INODES: u64 = 16 << 10;
/// Bytes written between free space checks.
const BETWEEN: u64 = 1 << 20;

/// A blocking callback that reclaims disk space. Returns whether anything was freed.
pub type Relief = Arc<dyn Fn() -> bool + Send + Sync>;

thread_local! {
    /// The callback that reclaims disk space for work on this thread.
    static RELIEF: RefCell<Option<Relief>> = const { RefCell::new(None) };
}

/// Runs `work` with `relief` installed on this thread. If the disk fills up, [`Room`] calls
/// `relief` before failing.
pub fn with_relief<T>(relief: Relief, work: impl FnOnce() -> T) -> T {
    let before = RELIEF.replace(Some(relief));
    let done = work();
    RELIEF.set(before);
    done
}

/// Checks free disk space periodically during a write.
pub struct Room {
    /// Bytes written since the last check.
    written: u64,
    relief: Option<Relief>,
}

impl Default for Room {
    fn default() -> Self {
        Self::new()
    }
}

impl Room {
    /// Bytes to charge per new directory entry. On most filesystems a directory occupies a full
    /// block.
    pub const OF_A_NAME: u64 = 4096;

    /// Creates a guard that checks free space on the first write.
    #[must_use]
    pub fn new() -> Self {
        Self { written: BETWEEN, relief: RELIEF.with_borrow(Clone::clone) }
    }

    /// Creates a guard that first checks after 1 MiB, so that small writes may use the reserve.
    #[must_use]
    pub fn lenient() -> Self {
        Self { written: 0, ..Self::new() }
    }

    /// Accounts for `bytes` about to be written to the filesystem that contains `place`.
    ///
    /// # Errors
    ///
    /// Returns ENOSPC if free space is below the reserve and none can be reclaimed.
    pub fn take(&mut self, place: impl AsFd, bytes: u64) -> io::Result<()> {
        self.written += bytes;
        if self.written < BETWEEN {
            return Ok(());
        }
        self.written = 0;
        let mut is_helped = true;
        while !has_room(&rustix::fs::fstatvfs(&place)?) {
            if !is_helped {
                return Err(Errno::NOSPC.into());
            }
            // Check again even if this frees nothing, because another thread may have freed space.
            is_helped = self.relief.as_ref().is_some_and(|relief| relief());
        }
        Ok(())
    }
}

/// Returns how many bytes must be freed for the filesystem of `folder` to have twice the reserve
/// available. Below that threshold, images are evicted.
///
/// # Errors
///
/// Returns any error from statvfs(3).
pub fn missing(folder: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(folder)?;
    let wanted = 2 * reserve(&disk);
    let bytes = wanted.saturating_sub(disk.f_bavail.saturating_mul(disk.f_frsize));
    // An inode shortage cannot be expressed in bytes. Report one byte so that images are evicted
    // one at a time.
    Ok(bytes.max(u64::from(!has_room(&disk))))
}

/// Returns the number of bytes to keep free.
fn reserve(disk: &StatVfs) -> u64 {
    (disk.f_blocks.saturating_mul(disk.f_frsize) / PART).min(BYTES)
}

/// Returns whether the filesystem has at least the reserved bytes and inodes available.
#[must_use]
pub fn has_room(disk: &StatVfs) -> bool {
    let reserve = reserve(disk);
    // Filesystems that allocate inodes dynamically report zero inodes.
    disk.f_bavail.saturating_mul(disk.f_frsize) >= reserve
        && (disk.f_files == 0 || disk.f_favail >= (disk.f_files / PART).min(INODES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_byte_and_inode_reserve() {
        let disk = |blocks, bavail, files, favail| StatVfs {
            f_bsize: 4096,
            f_frsize: 4096,
            f_blocks: blocks,
            f_bfree: bavail,
            f_bavail: bavail,
            f_files: files,
            f_ffree: favail,
            f_favail: favail,
            f_fsid: 0,
            f_flag: rustix::fs::StatVfsMountFlags::empty(),
            f_namemax: 255,
        };
        assert!(has_room(&disk(1000, 50, 0, 0)));
        assert!(!has_room(&disk(1000, 49, 0, 0)));
        let large = 1 << 30;
        assert!(has_room(&disk(large, BYTES / 4096, large, INODES)));
        assert!(!has_room(&disk(large, BYTES / 4096 - 1, large, INODES)));
        assert!(!has_room(&disk(large, large, large, INODES - 1)));
    }
}
