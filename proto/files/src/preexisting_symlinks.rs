//! Finds the symlinks that exist in a directory before any container mounts it. These are trusted
//! because the directory's owner created them (docs/internals/runtime.md#mount-sources).

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, FileType, OFlags, ResolveFlags};

use crate::symlink_safe_path::{Symlink, open_no_symlinks};
use crate::{SafeDir, kind, resolve};

/// Maximum search depth, enough for `./data`, `./volumes/db` and `./docker/volumes/db`.
const MAX_DEPTH: usize = 3;
/// Maximum number of directory entries to examine. The scan delays the container's start.
const MAX_ENTRIES: usize = 2000;
/// Maximum number of symlinks to return. The node has to store each of them.
const MAX_SYMLINKS: usize = 256;

/// Searches the upper levels of `top` for symlinks, breadth first. Unreadable directories and other
/// mounts are skipped.
#[must_use]
pub fn scan(top: &Path) -> Vec<Symlink> {
    let mut search =
        Search { top, dirs: [PathBuf::new()].into(), entries: MAX_ENTRIES, links: Vec::new() };
    while let Some(dir) = search.dirs.pop_front()
        && search.entries > 0
    {
        let _ = search.read(&dir);
    }
    search.links.truncate(MAX_SYMLINKS);
    search.links
}

struct Search<'a> {
    top: &'a Path,
    /// Directories still to be read, relative to `top`.
    dirs: VecDeque<PathBuf>,
    /// The number of entries that may still be examined.
    entries: usize,
    links: Vec<Symlink>,
}

impl Search<'_> {
    fn read(&mut self, path: &Path) -> io::Result<()> {
        let within = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        let opened =
            resolve(open_no_symlinks(self.top)?, &Path::new(".").join(path), flags, within)?;
        let entries = Dir::read_from(&opened)?;
        let (dir, level) = (SafeDir::from(opened), path.iter().count() + 1);
        for entry in entries.take(self.entries) {
            self.entries -= 1;
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }

            let found = match entry.file_type() {
                FileType::Unknown => kind(&dir.lstat(name)?),
                known => known,
            };
            if found == FileType::Directory && level < MAX_DEPTH {
                self.dirs.push_back(path.join(name));
            } else if found == FileType::Symlink {
                let target = dir.read_link(name)?;
                self.links.push(Symlink { path: self.top.join(path).join(name), target });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn finds_shallow_symlinks_without_following_them() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        std::fs::create_dir_all(top.join("a/b/c")).unwrap();
        for (link, target) in [("a/b/c/deep", "/"), ("a/b/up", ".."), ("down", "a")] {
            symlink(target, top.join(link)).unwrap();
        }
        let found: Vec<PathBuf> = scan(&top).into_iter().map(|link| link.path).collect();
        assert_eq!(found, ["down", "a/b/up"].map(|link| top.join(link)));
    }
}
