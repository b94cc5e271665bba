//! Disk space that the Raft log and its snapshots set aside for a full disk.
//!
//! The reserve is a set of allocated files, the spares. A task that keeps writing takes every block
//! that is freed, so a spare is never deleted to make room: it is renamed, and becomes the next log
//! file or snapshot. An obsolete log file or snapshot becomes a spare in the same way.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use shoal_lock::Mutex;

use super::disk::{Disk, is_full};

/// Number of small spares, which hold the log.
pub(super) const SMALL_SPARES: usize = 12;
/// Number of large spares. A snapshot is written before the previous one is deleted.
const LARGE_SPARES: usize = 2;
/// Least size of a large spare, in small spares.
pub(super) const LARGE_FACTOR: u64 = 4;
/// A small spare takes at most this fraction of its filesystem.
const DISK_DIVISOR: u64 = 256;

/// The spares of one Raft directory. The Raft thread and the snapshot thread share them.
#[derive(Debug)]
pub(super) struct Reserve {
    dir: PathBuf,
    disk: Disk,
    pool: Mutex<Pool>,
}

#[derive(Debug)]
struct Spare {
    bytes: u64,
    path: PathBuf,
}

#[derive(Debug, Default)]
struct Pool {
    /// Size of a small spare. Zero if there is no reserve.
    small_bytes: u64,
    /// Size of the latest snapshot, which the large spares must exceed.
    snapshot_bytes: u64,
    spares: Vec<Spare>,
    last_number: u64,
}

impl Pool {
    fn is_small(&self, bytes: u64) -> bool {
        bytes < LARGE_FACTOR * self.small_bytes
    }

    fn small_count(&self) -> usize {
        self.spares.iter().filter(|spare| self.is_small(spare.bytes)).count()
    }

    /// Returns the least size of a large spare that holds the next snapshot.
    fn large_bytes(&self) -> u64 {
        (LARGE_FACTOR * self.small_bytes).max(self.snapshot_bytes + self.small_bytes)
    }

    fn large_count(&self) -> usize {
        self.spares.iter().filter(|spare| spare.bytes >= self.large_bytes()).count()
    }

    /// Returns whether a file of this size is one of the missing spares.
    fn wants(&self, bytes: u64) -> bool {
        if self.small_bytes == 0 || bytes < self.small_bytes {
            false
        } else if self.is_small(bytes) {
            self.small_count() < SMALL_SPARES
        } else {
            bytes >= self.large_bytes() && self.large_count() < LARGE_SPARES
        }
    }

    /// Returns the size of the next spare to allocate, if one is missing.
    fn missing(&self) -> Option<u64> {
        // The excess lets the store grow for a while before the large spares must be replaced.
        let large = self.large_bytes().max(self.snapshot_bytes + self.snapshot_bytes / 2);
        [self.small_bytes, large].into_iter().find(|bytes| self.wants(*bytes))
    }

    /// Returns the position of the smallest spare that holds `bytes`. A large spare is never used
    /// for what a small one would hold.
    fn best_fit(&self, bytes: u64) -> Option<usize> {
        let fits = |spare: &Spare| {
            spare.bytes >= bytes && (self.is_small(spare.bytes) || bytes > self.small_bytes)
        };
        let fitting = self.spares.iter().enumerate().filter(|(_, spare)| fits(spare));
        fitting.min_by_key(|(_, spare)| spare.bytes).map(|(position, _)| position)
    }
}

impl Reserve {
    /// Opens the reserve in `dir`. A small spare has `spare_bytes`, or less on a small filesystem.
    /// A reserve that cannot be read is empty: it must never keep a manager from starting.
    pub(super) fn open(dir: PathBuf, disk: Disk, spare_bytes: u64) -> Self {
        let limit = space(&disk, &dir).map_or(u64::MAX, |(total, _)| total / DISK_DIVISOR);
        let mut pool = Pool { small_bytes: spare_bytes.min(limit), ..Pool::default() };

        for file in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let name = file.file_name();
            let Some(number) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
            let bytes = file.metadata().map_or(0, |metadata| metadata.len());
            pool.last_number = pool.last_number.max(number);
            pool.spares.push(Spare { bytes, path: file.path() });
        }
        Self { dir, disk, pool: Mutex::new(pool) }
    }

    pub(super) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Returns the size of a small spare, or zero if there is no reserve.
    pub(super) fn spare_bytes(&self) -> u64 {
        self.pool.lock().small_bytes
    }

    /// Returns how many small spares are left.
    pub(super) fn small_spares(&self) -> usize {
        self.pool.lock().small_count()
    }

    /// Returns whether the log lives on the reserve, and the disk has had no room since.
    pub(super) fn is_in_use(&self) -> bool {
        let pool = self.pool.lock();
        pool.wants(pool.small_bytes)
    }

    /// Returns whether a spare could hold `bytes`.
    pub(super) fn can_hold(&self, bytes: u64) -> bool {
        self.pool.lock().best_fit(bytes).is_some()
    }

    /// Returns whether `bytes` can be written without the reserve.
    pub(super) fn has_free_space(&self, bytes: u64) -> bool {
        if space(&self.disk, &self.dir).is_some_and(|(_, available)| available >= bytes) {
            return true;
        }

        // The filesystem may keep further blocks for root.
        let path = self.dir.join("probe");
        let is_allocated = self.allocate(&path, bytes).is_ok();
        let _ = fs::remove_file(path);
        is_allocated
    }

    /// Returns the size of the latest snapshot.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.pool.lock().snapshot_bytes
    }

    /// Returns by how much the store may grow until its snapshot no longer fits in a large spare, or
    /// `None` if there is no such spare.
    pub(super) fn snapshot_headroom(&self) -> Option<u64> {
        let pool = self.pool.lock();
        let sizes = pool.spares.iter().map(|spare| spare.bytes).filter(|_| pool.small_bytes > 0);
        Some(sizes.filter(|bytes| *bytes >= pool.large_bytes()).min()? - pool.snapshot_bytes)
    }

    /// Sizes the large spares for a store whose snapshot has `bytes`.
    pub(super) fn expect_snapshot(&self, bytes: u64) {
        self.pool.lock().snapshot_bytes = bytes;
    }

    /// Allocates the missing spares, as far as the disk has room.
    pub(super) fn refill(&self) {
        let mut pool = self.pool.lock();
        while let Some(bytes) = pool.missing() {
            // An allocation that fails takes all free space from other writers for a moment.
            if space(&self.disk, &self.dir).is_some_and(|(_, available)| available < bytes) {
                return;
            }

            let path = self.next_path(&mut pool);
            let allocated =
                fs::create_dir_all(&self.dir).and_then(|()| self.allocate(&path, bytes));
            match allocated {
                Ok(_) => pool.spares.push(Spare { bytes, path }),
                Err(error) if error.kind() == ErrorKind::Unsupported => {
                    tracing::info!("the filesystem cannot allocate a reserve for the Raft log");
                    pool.small_bytes = 0;
                }
                Err(_) => return,
            }
        }

        // Delete the spares that the snapshots have outgrown, and what a crash has left incomplete.
        let usable = |pool: &Pool, bytes| {
            bytes >= pool.large_bytes() || (bytes >= pool.small_bytes && pool.is_small(bytes))
        };
        while let Some(position) = pool.spares.iter().position(|spare| !usable(&pool, spare.bytes))
        {
            let _ = fs::remove_file(pool.spares.swap_remove(position).path);
        }
    }

    /// Creates a file of at least `bytes` zeros, whose blocks are allocated. Uses a spare if the disk
    /// is full. On a filesystem that cannot allocate, the file is empty.
    ///
    /// # Errors
    ///
    /// Returns the I/O error, which is `ENOSPC` if no spare is large enough.
    pub(super) fn create(&self, path: &Path, bytes: u64) -> io::Result<File> {
        // An earlier attempt may have left the file.
        self.remove(path)?;

        match self.allocate(path, bytes) {
            Err(error) if error.kind() == ErrorKind::Unsupported => self.disk.create(path),
            Err(error) if is_full(&error) => {
                let mut pool = self.pool.lock();
                let position = pool.best_fit(bytes).ok_or(error)?;
                let spare = pool.spares.swap_remove(position);
                drop(pool);
                self.reuse(&spare, path).inspect_err(|_| {
                    // On a copy-on-write filesystem, only freeing a spare makes room.
                    let _ = fs::remove_file(&spare.path);
                })
            }
            allocated => allocated,
        }
    }

    /// Removes a file if it exists, and keeps its blocks if the reserve lacks them.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        let bytes = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            metadata => metadata?.len(),
        };

        let mut pool = self.pool.lock();
        let spare = Spare { bytes, path: self.next_path(&mut pool) };
        if !pool.wants(bytes) || self.disk.rename(path, &spare.path).is_err() {
            return fs::remove_file(path);
        }
        // The old name must not return after a power failure, once the spare has been overwritten.
        self.disk.sync_parent(path).inspect_err(|_| drop(fs::remove_file(&spare.path)))?;
        pool.spares.push(spare);
        Ok(())
    }

    fn next_path(&self, pool: &mut Pool) -> PathBuf {
        pool.last_number += 1;
        self.dir.join(pool.last_number.to_string())
    }

    /// Creates a file from free space, or leaves none.
    fn allocate(&self, path: &Path, bytes: u64) -> io::Result<File> {
        let file = self.disk.create(path)?;
        self.disk.allocate(&file, 0, bytes).inspect_err(|_| drop(fs::remove_file(path)))?;
        Ok(file)
    }

    /// Erases a spare, which may hold old records, and renames it to `path`.
    fn reuse(&self, spare: &Spare, path: &Path) -> io::Result<File> {
        let file = OpenOptions::new().read(true).write(true).open(&spare.path)?;
        self.disk.zero_from(&file, 0)?;
        self.disk.sync(&file)?;
        self.disk.rename(&spare.path, path)?;
        Ok(file)
    }
}

/// Returns the total and the available bytes of the filesystem in which `dir` is created. Some
/// filesystems report no size.
fn space(disk: &Disk, dir: &Path) -> Option<(u64, u64)> {
    disk.space(dir.parent()?).ok().filter(|(total, _)| *total > 0)
}
