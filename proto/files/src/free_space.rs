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
const RESERVE_DIVISOR: u64 = 20;
/// Maximum reserve in bytes, enough to keep a manager and a few containers logging for a while.
const MAX_RESERVED_BYTES: u64 = 512 << 20;
/// Maximum reserve in inodes, enough for containers to start.
const MAX_RESERVED_INODES: u64 = 16 << 10;
/// Bytes written between free space checks.
const CHECK_INTERVAL_BYTES: u64 = 1 << 20;

/// A blocking callback that reclaims disk space. Returns whether anything was freed.
pub type Reclaimer = Arc<dyn Fn() -> bool + Send + Sync>;

thread_local! {
    /// The callback that reclaims disk space for work on this thread.
    static RECLAIMER: RefCell<Option<Reclaimer>> = const { RefCell::new(None) };
}

/// Runs `work` with `reclaimer` installed on this thread. If the disk fills up, [`FreeSpaceGuard`]
/// calls `reclaimer` before failing.
pub fn with_reclaimer<T>(reclaimer: Reclaimer, work: impl FnOnce() -> T) -> T {
    let before = RECLAIMER.replace(Some(reclaimer));
    let done = work();
    RECLAIMER.set(before);
    done
}

/// Checks free disk space periodically during a write.
pub struct FreeSpaceGuard {
    /// Bytes written since the last check.
    written: u64,
    reclaimer: Option<Reclaimer>,
}

impl Default for FreeSpaceGuard {
    fn default() -> Self {
        Self::new()
    }
}

impl FreeSpaceGuard {
    /// Bytes to charge per new directory entry. On most filesystems a directory occupies a full
    /// block.
    pub const ENTRY_COST: u64 = 4096;

    /// Creates a guard that checks free space on the first write.
    #[must_use]
    pub fn new() -> Self {
        Self { written: CHECK_INTERVAL_BYTES, reclaimer: RECLAIMER.with_borrow(Clone::clone) }
    }

    /// Creates a guard that first checks after 1 MiB, so that small writes may use the reserve.
    #[must_use]
    pub fn lenient() -> Self {
        Self { written: 0, ..Self::new() }
    }

    /// Accounts for `bytes` about to be written to the filesystem that contains `fd`.
    ///
    /// # Errors
    ///
    /// Returns ENOSPC if free space is below the reserve and none can be reclaimed.
    pub fn charge(&mut self, fd: impl AsFd, bytes: u64) -> io::Result<()> {
        self.written += bytes;
        if self.written < CHECK_INTERVAL_BYTES {
            return Ok(());
        }
        self.written = 0;

        let mut may_reclaim_more = true;
        while !has_free_space(&rustix::fs::fstatvfs(&fd)?) {
            if !may_reclaim_more {
                return Err(Errno::NOSPC.into());
            }
            // Check again even if this frees nothing, because another thread may have freed space.
            may_reclaim_more = self.reclaimer.as_ref().is_some_and(|reclaimer| reclaimer());
        }
        Ok(())
    }
}

/// Returns how many bytes must be freed for the filesystem of `dir` to have twice the reserve
/// available. Below that threshold, images are evicted.
///
/// # Errors
///
/// Returns any error from statvfs(3).
pub fn shortfall(dir: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(dir)?;
    let wanted = 2 * reserve(&disk);
    let bytes = wanted.saturating_sub(disk.f_bavail.saturating_mul(disk.f_frsize));
    // An inode shortage cannot be expressed in bytes. Report one byte so that images are evicted
    // one at a time.
    Ok(if has_free_space(&disk) { bytes } else { bytes.max(1) })
}

/// Returns how many bytes can be written to the filesystem of `dir` before it has a [`shortfall`].
///
/// # Errors
///
/// Returns any error from statvfs(3).
pub fn spare_bytes(dir: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(dir)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(2 * reserve(&disk)))
}

/// Returns the number of bytes to keep free.
fn reserve(disk: &StatVfs) -> u64 {
    (disk.f_blocks.saturating_mul(disk.f_frsize) / RESERVE_DIVISOR).min(MAX_RESERVED_BYTES)
}

/// Returns whether the filesystem has at least the reserved bytes and inodes available.
#[must_use]
pub fn has_free_space(disk: &StatVfs) -> bool {
    let has_bytes = disk.f_bavail.saturating_mul(disk.f_frsize) >= reserve(disk);
    let reserved_inodes = (disk.f_files / RESERVE_DIVISOR).min(MAX_RESERVED_INODES);
    // Filesystems that allocate inodes dynamically report zero inodes.
    let has_inodes = disk.f_files == 0 || disk.f_favail >= reserved_inodes;
    has_bytes && has_inodes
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
        assert!(has_free_space(&disk(1000, 50, 0, 0)));
        assert!(!has_free_space(&disk(1000, 49, 0, 0)));
        let large = 1 << 30;
        assert!(has_free_space(&disk(
            large,
            MAX_RESERVED_BYTES / 4096,
            large,
            MAX_RESERVED_INODES
        )));
        assert!(!has_free_space(&disk(
            large,
            MAX_RESERVED_BYTES / 4096 - 1,
            large,
            MAX_RESERVED_INODES
        )));
        assert!(!has_free_space(&disk(large, large, large, MAX_RESERVED_INODES - 1)));
    }
}
