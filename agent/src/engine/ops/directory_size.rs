//! How much files take.

use std::path::Path;

use rustix::fs::FileType;
use shoal_files::{Folder, Links, Walk, kind};

/// Of the regular files below a folder, as long as `is_wanted`; what has several names counts once. How many there
/// are, how deep and under which names is a container's to choose, and does not decide how much memory it takes:
/// of very many with several names some count more than once, and what lies deeper than a path can say does not, nor
/// does what goes meanwhile.
pub(super) fn bytes(folder: &Path, is_wanted: impl Fn() -> bool) -> u64 {
    let Ok(folder) = Folder::at(folder) else { return 0 };
    let (mut walk, mut links, mut bytes) = (Walk::new(&folder), Links::new(), 0);
    while is_wanted() {
        let entry = match walk.next() {
            Ok(Some(entry)) => entry,
            Ok(None) => break,
            // It goes on behind that.
            Err(_) => continue,
        };
        let found = &entry.found;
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

    fn all(folder: &Path) -> u64 {
        bytes(folder, || true)
    }

    #[test]
    fn files_count_once_and_links_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        fs::create_dir(at("a")).unwrap();
        fs::write(at("a/b"), [0; 100]).unwrap();
        fs::hard_link(at("a/b"), at("c")).unwrap();
        std::os::unix::fs::symlink("a/b", at("d")).unwrap();
        assert_eq!(all(folder.path()), 100);
        assert_eq!(all(&at("nowhere")), 0);
    }
}
