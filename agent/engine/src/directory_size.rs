//! Disk usage of directory trees.

use std::path::Path;

use rustix::fs::FileType;
use shoal_files::{HardLinks, SafeDir, Walk, kind};

/// Returns the total size of the regular files under a directory, counting hard links once. Stops
/// early when `is_wanted` returns false.
///
/// Memory use is bounded because a container controls the tree. As a result, hard links may be
/// counted twice if there are very many. Files beyond the maximum path length and concurrently
/// deleted files are skipped.
pub(crate) fn dir_size(dir: &Path, is_wanted: impl Fn() -> bool) -> u64 {
    let Ok(dir) = SafeDir::from_path(dir) else { return 0 };
    let mut walk = Walk::new(&dir);
    let mut links = HardLinks::new();
    let mut bytes = 0;

    while is_wanted() {
        let entry = match walk.next() {
            Ok(Some(entry)) => entry,
            Ok(None) => break,
            // Skip entries that cannot be read.
            Err(_) => continue,
        };
        let found = &entry.stat;
        if kind(found) != FileType::RegularFile {
            continue;
        }
        if found.st_nlink > 1 {
            if links.find(found).is_some() {
                continue;
            }
            let _ = links.add(found, &entry.path);
        }
        bytes += u64::try_from(found.st_size).unwrap_or(0);
    }
    bytes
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
}
