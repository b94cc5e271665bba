//! Disk usage of directory trees.

use std::cell::Cell;
use std::path::Path;

use rustix::fs::{FileType, Stat};
use shoal_files::{HardLinks, SafeDir, Walk, kind};

/// Returns the total size of the regular files under a directory, counting hard links once. Stops
/// early when `is_wanted` returns false.
///
/// Memory use is bounded because a container controls the tree. As a result, hard links may be
/// counted twice if there are very many. Files beyond the maximum path length and concurrently
/// deleted files are skipped.
pub(crate) fn dir_size(dir: &Path, is_wanted: impl Fn() -> bool) -> u64 {
    let mut bytes = 0;
    visit(dir, is_wanted, |found| {
        if kind(found) == FileType::RegularFile {
            bytes += u64::try_from(found.st_size).unwrap_or(0);
        }
    });
    bytes
}

/// Returns whether the [`dir_size`] of a directory exceeds `limit`, without reading further.
pub(crate) fn is_larger_than(dir: &Path, limit: u64) -> bool {
    let bytes = Cell::new(0_u64);
    visit(
        dir,
        || bytes.get() <= limit,
        |found| {
            if kind(found) == FileType::RegularFile {
                bytes.set(bytes.get().saturating_add(u64::try_from(found.st_size).unwrap_or(0)));
            }
        },
    );
    bytes.get() > limit
}

/// The space that a directory tree takes from its filesystem.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Allocation {
    /// Allocated bytes, which exclude the holes of sparse files.
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
}

/// Returns the blocks and inodes that are allocated under a directory, within the limits of
/// [`dir_size`].
pub(crate) fn dir_allocation(dir: &Path, is_wanted: impl Fn() -> bool) -> Allocation {
    let mut total = Allocation::default();
    visit(dir, is_wanted, |found| {
        // In blocks of 512 bytes (stat(2)).
        total.bytes += u64::try_from(found.st_blocks).unwrap_or(0) * 512;
        total.inodes += 1;
    });
    total
}

/// Calls `count` for each entry under a directory, and once for all hard links to a file.
fn visit(dir: &Path, is_wanted: impl Fn() -> bool, mut count: impl FnMut(&Stat)) {
    let Ok(dir) = SafeDir::from_path(dir) else { return };
    let mut walk = Walk::new(&dir);
    let mut links = HardLinks::new();

    while is_wanted() {
        let entry = match walk.next() {
            Ok(Some(entry)) => entry,
            Ok(None) => break,
            // Skip entries that cannot be read.
            Err(_) => continue,
        };
        let found = &entry.stat;
        if kind(found) == FileType::RegularFile && found.st_nlink > 1 {
            if links.find(found).is_some() {
                continue;
            }
            let _ = links.add(found, &entry.path);
        }
        count(found);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn all(dir: &Path) -> u64 {
        dir_size(dir, || true)
    }

    #[test]
    fn counts_hard_links_once_and_ignores_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("a")).unwrap();
        fs::write(at("a/b"), [0; 100]).unwrap();
        fs::hard_link(at("a/b"), at("c")).unwrap();
        std::os::unix::fs::symlink("a/b", at("d")).unwrap();
        assert_eq!(all(dir.path()), 100);
        assert_eq!(all(&at("nowhere")), 0);
    }

    #[test]
    fn allocation_excludes_holes() {
        let dir = tempfile::tempdir().unwrap();
        fs::File::create(dir.path().join("sparse")).unwrap().set_len(1 << 30).unwrap();
        assert_eq!(dir_allocation(dir.path(), || true), Allocation { bytes: 0, inodes: 1 });
    }
}
