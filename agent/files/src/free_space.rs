//! Room on the disk that an image does not take.
//!
//! A kilobyte of a layer can unpack to a gigabyte, and the disk is shared with containers, their
//! logs and the cluster's own: an image that is too large fails before they do.

use std::cell::RefCell;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::StatVfs;
use rustix::io::Errno;

/// What stays free: this part of the disk's bytes and of its inodes ...
const PART: u64 = 20;
/// ... but no more bytes than the logs of a few containers and of a manager need for a while ...
const BYTES: u64 = 512 << 20;
/// ... and no more inodes than containers need to start.
const INODES: u64 = 16 << 10;
/// Written between two looks at the disk.
const BETWEEN: u64 = 1 << 20;

/// Makes room on a full disk; says whether any came free. Blocks the thread.
pub type Relief = Arc<dyn Fn() -> bool + Send + Sync>;

thread_local! {
    /// What helps the work of this thread.
    static RELIEF: RefCell<Option<Relief>> = const { RefCell::new(None) };
}

/// Does work that writes to a disk: when that is full, `relief` is asked before the work fails.
pub fn with_relief<T>(relief: Relief, work: impl FnOnce() -> T) -> T {
    let before = RELIEF.replace(Some(relief));
    let done = work();
    RELIEF.set(before);
    done
}

/// Watches a disk while something is written to it.
pub struct Room {
    /// Since the last look.
    written: u64,
    relief: Option<Relief>,
}

impl Default for Room {
    fn default() -> Self {
        Self::new()
    }
}

impl Room {
    /// What a new name takes: on most file systems a directory has a block of its own.
    pub const OF_A_NAME: u64 = 4096;

    /// The first look comes with the first byte.
    #[must_use]
    pub fn new() -> Self {
        Self { written: BETWEEN, relief: RELIEF.with_borrow(Clone::clone) }
    }

    /// The first look comes after a megabyte: who needs less gets it from what stays free.
    #[must_use]
    pub fn lenient() -> Self {
        Self { written: 0, ..Self::new() }
    }

    /// Says that so many bytes are written next, to the disk that `place` is on.
    ///
    /// # Errors
    /// That of a full disk when it has no room left for images.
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
            // Somebody else may have made room meanwhile.
            is_helped = self.relief.as_ref().is_some_and(|relief| relief());
        }
        Ok(())
    }
}

/// The bytes that are missing until a folder's disk has twice as much as stays free: below that, images begin to go.
///
/// # Errors
/// The disk can't be asked.
pub fn missing(folder: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(folder)?;
    let wanted = 2 * reserve(&disk);
    let bytes = wanted.saturating_sub(disk.f_bavail.saturating_mul(disk.f_frsize));
    // Where inodes are short nobody can tell how many bytes go with them: one image at a time.
    Ok(bytes.max(u64::from(!has_room(&disk))))
}

/// Bytes that stay free.
fn reserve(disk: &StatVfs) -> u64 {
    (disk.f_blocks.saturating_mul(disk.f_frsize) / PART).min(BYTES)
}

/// Whether a disk has more than what is to stay free.
#[must_use]
pub fn has_room(disk: &StatVfs) -> bool {
    let reserve = reserve(disk);
    // File systems that make inodes as they need them tell of none.
    disk.f_bavail.saturating_mul(disk.f_frsize) >= reserve
        && (disk.f_files == 0 || disk.f_favail >= (disk.f_files / PART).min(INODES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_of_a_disk_is_for_others() {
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
