//! The links that a folder has before any container gets it: those are its owner's (docs/decisions/0037).

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, FileType, OFlags, ResolveFlags};

use crate::traced_path::{Link, open_plain};
use crate::{Folder, kind, resolve};

/// `./data`, `./volumes/db`, `./docker/volumes/db`.
const LEVELS: usize = 3;
/// Entries that are looked at: a start waits for it.
const MOST_ENTRIES: usize = 2000;
/// Each takes room in the node's list.
const MOST_LINKS: usize = 256;

/// Those near the top, the uppermost first. What can't be read, or is another mount's, is left out.
#[must_use]
pub fn of(top: &Path) -> Vec<Link> {
    let mut search =
        Search { top, folders: [PathBuf::new()].into(), entries: MOST_ENTRIES, links: Vec::new() };
    while let Some(folder) = search.folders.pop_front().filter(|_| search.entries > 0) {
        let _ = search.read(&folder);
    }
    search.links.truncate(MOST_LINKS);
    search.links
}

struct Search<'a> {
    top: &'a Path,
    /// Yet to be read, by their paths from the top.
    folders: VecDeque<PathBuf>,
    /// That may still be looked at.
    entries: usize,
    links: Vec<Link>,
}

impl Search<'_> {
    fn read(&mut self, path: &Path) -> io::Result<()> {
        let within = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        let opened = resolve(open_plain(self.top)?, &Path::new(".").join(path), flags, within)?;
        let entries = Dir::read_from(&opened)?;
        let (folder, level) = (Folder::from(opened), path.iter().count() + 1);
        for entry in entries.take(self.entries) {
            self.entries -= 1;
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            let found = match entry.file_type() {
                _ if name == "." || name == ".." => continue,
                FileType::Unknown => kind(&folder.look(name)?),
                known => known,
            };
            if found == FileType::Directory && level < LEVELS {
                self.folders.push_back(path.join(name));
            } else if found == FileType::Symlink {
                let target = folder.link(name)?;
                self.links.push(Link { path: self.top.join(path).join(name), target });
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
    fn those_near_the_top_are_found_and_none_behind_another() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        std::fs::create_dir_all(top.join("a/b/c")).unwrap();
        for (link, target) in [("a/b/c/deep", "/"), ("a/b/up", ".."), ("down", "a")] {
            symlink(target, top.join(link)).unwrap();
        }
        let found: Vec<PathBuf> = of(&top).into_iter().map(|link| link.path).collect();
        assert_eq!(found, ["down", "a/b/up"].map(|link| top.join(link)));
    }
}
