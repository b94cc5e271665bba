//! All that is beneath a folder that somebody else has filled: how much that is, how deep and under which
//! names is up to them. None of it decides how much memory it takes to go through it.

use std::collections::{BinaryHeap, HashMap};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{Dir, FileType, Stat};
use rustix::io::Errno;

use crate::safe_dir::{Folder, kind};

/// Bytes of names that are held at once, but for what is being read.
const ROOM: usize = 32 << 20;
/// A folder's names have one part in so many of that, however much those above it hold: to read some of a folder's names,
/// one goes through all of them.
const PART: usize = 4;
/// What an allocation takes besides what is in it.
const OVERHEAD: usize = 16;

/// Something beneath a folder.
pub struct Entry {
    /// What it is in.
    pub folder: Rc<Folder>,
    /// Its name in that.
    pub name: OsString,
    /// From where the walk began.
    pub path: PathBuf,
    /// What it was when it was met.
    pub found: Stat,
}

/// A walk in the order of names, each folder before what is in it. Of the folders, one is open at a time.
pub struct Walk<'a> {
    top: &'a Folder,
    /// From the top to the folder that it is in.
    levels: Vec<Level>,
    /// That folder.
    path: PathBuf,
    open: Option<Rc<Folder>>,
    /// Bytes that names may take, and do.
    room: usize,
    held: usize,
}

/// A folder that is being gone through.
struct Level {
    /// What comes next is last.
    names: Vec<OsString>,
    /// There may be more in it after this name.
    after: Option<OsString>,
}

impl<'a> Walk<'a> {
    /// A walk from a folder down; that one is not met.
    pub fn new(top: &'a Folder) -> Self {
        Self::within(top, ROOM)
    }

    fn within(top: &'a Folder, room: usize) -> Self {
        Self { top, levels: vec![Level::new()], path: PathBuf::new(), open: None, room, held: 0 }
    }

    /// The next one. What goes away meanwhile is passed by.
    ///
    /// # Errors
    /// A folder can't be read, or lies deeper than any path can say ([`io::ErrorKind::InvalidFilename`]).
    #[allow(clippy::should_implement_trait)] // it can fail, and the caller has more to do than to collect
    pub fn next(&mut self) -> io::Result<Option<Entry>> {
        while let Some(level) = self.levels.last_mut() {
            if let Some(name) = level.names.pop() {
                self.held -= size(&name);
                let Some(folder) = there(self.folder())? else { continue };
                let Some(found) = there(folder.look(&name))? else { continue };
                let path = self.path.join(&name);
                if kind(&found) == FileType::Directory {
                    self.levels.push(Level::new());
                    self.path.push(&name);
                    self.open = None;
                }
                return Ok(Some(Entry { folder, name, path, found }));
            }
            if let Some(after) = level.after.take()
                && let Some(folder) = there(self.folder())?
            {
                self.read(&folder, &after)?;
                continue;
            }
            self.levels.pop();
            self.path.pop();
            self.open = None;
        }
        Ok(None)
    }

    /// Passes by what is in the folder that was met last.
    pub fn leave(&mut self) {
        let is_begun = |level: &Level| level.after.as_ref().is_none_or(|name| !name.is_empty());
        if self.levels.len() > 1 && self.levels.last().is_some_and(|level| !is_begun(level)) {
            self.levels.pop();
            self.path.pop();
            self.open = None;
        }
    }

    /// Takes the next names of the folder that the walk is in.
    fn read(&mut self, folder: &Folder, after: &OsStr) -> io::Result<()> {
        let (names, is_all) = names(folder, after, self.room / PART)?;
        self.held += names.iter().map(|name| size(name)).sum::<usize>();
        if let Some(level) = self.levels.last_mut() {
            level.after = names.last().filter(|_| !is_all).cloned();
            level.names = names;
            level.names.reverse();
        }
        self.make_room();
        Ok(())
    }

    /// Forgets names of the outermost folders, which are needed last: they are read again when the walk is back there. That is
    /// rare, because a folder's names are forgotten only when those beneath it fill most of the room.
    fn make_room(&mut self) {
        for (level, inside) in self.levels.iter_mut().zip(&self.path) {
            if self.held <= self.room {
                return;
            }
            if !level.names.is_empty() {
                self.held -= level.names.iter().map(|name| size(name)).sum::<usize>();
                *level = Level { names: Vec::new(), after: Some(inside.to_owned()) };
            }
        }
    }

    fn folder(&mut self) -> io::Result<Rc<Folder>> {
        if let Some(folder) = &self.open {
            return Ok(folder.clone());
        }
        let opened = self.top.plain(&self.path).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidFilename => {
                let why = "there are folders deeper in each other than a path can say";
                io::Error::new(error.kind(), why)
            }
            _ => error,
        });
        Ok(self.open.insert(Rc::new(opened?)).clone())
    }
}

impl Level {
    /// Nothing of it is read yet.
    fn new() -> Self {
        Self { names: Vec::new(), after: Some(OsString::new()) }
    }
}

fn size(name: &OsStr) -> usize {
    name.len() + size_of::<OsString>() + OVERHEAD
}

/// The first names after one that have room, one at least, in order; and whether these are all. A folder with
/// more is read several times.
fn names(folder: &Folder, after: &OsStr, room: usize) -> io::Result<(Vec<OsString>, bool)> {
    let (mut names, mut taken) = (BinaryHeap::new(), 0);
    // The first that there was no room for. A shorter one behind it is no more among them: those between would be lost.
    let mut left: Option<OsString> = None;
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        let is_behind = left.as_deref().is_some_and(|left| name >= left);
        if name == "." || name == ".." || name <= after || is_behind {
            continue;
        }
        taken += size(name);
        names.push(name.to_owned());
        while taken > room && names.len() > 1 {
            left = names.pop();
            taken -= left.as_deref().map_or(0, size);
        }
    }
    Ok((names.into_sorted_vec(), left.is_none()))
}

/// None for what is not there, or is no folder any more.
fn there<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
            _ => Err(error),
        },
    }
}

/// Room for what has to be remembered of a walk to its end.
pub struct Memory(usize);

impl Memory {
    /// Room for so many bytes.
    pub fn new(bytes: usize) -> Self {
        Self(bytes)
    }

    /// Takes it for a path and what belongs to it.
    ///
    /// # Errors
    /// [`io::ErrorKind::FileTooLarge`]: there is no more.
    pub fn take<T>(&mut self, path: &Path) -> io::Result<()> {
        let left = self.0.checked_sub(path.as_os_str().len() + size_of::<T>() + OVERHEAD);
        self.0 = left.ok_or(io::ErrorKind::FileTooLarge)?;
        Ok(())
    }

    fn give_back<T>(&mut self, path: &Path) {
        self.0 += path.as_os_str().len() + size_of::<T>() + OVERHEAD;
    }
}

/// Files with several names, each until all of them were met.
pub struct Links {
    /// By device and inode: the first name, and how many are still to come.
    first: HashMap<(u64, u64), (PathBuf, u64)>,
    memory: Memory,
}

/// What is remembered of a file besides its path; hash maps have some places free.
type Link = [((u64, u64), (PathBuf, u64)); 2];

impl Default for Links {
    fn default() -> Self {
        Self::new()
    }
}

impl Links {
    /// None yet.
    #[must_use]
    pub fn new() -> Self {
        Self { first: HashMap::new(), memory: Memory::new(ROOM) }
    }

    /// The first name of a file that has been met.
    pub fn find(&mut self, found: &Stat) -> Option<PathBuf> {
        let inode = (found.st_dev, found.st_ino);
        let (path, left) = self.first.get_mut(&inode)?;
        *left = left.saturating_sub(1);
        if *left > 0 {
            return Some(path.clone());
        }
        let (path, _) = self.first.remove(&inode)?;
        self.memory.give_back::<Link>(&path);
        Some(path)
    }

    /// Remembers the first name.
    ///
    /// # Errors
    /// There are too many of which other names are still to come.
    pub fn add(&mut self, found: &Stat, path: &Path) -> io::Result<()> {
        self.memory.take::<Link>(path).map_err(|error| {
            io::Error::new(error.kind(), "there are too many files with several names")
        })?;
        #[allow(clippy::unnecessary_cast)] // it is smaller on some machines
        let left = (found.st_nlink as u64).saturating_sub(1);
        self.first.insert((found.st_dev, found.st_ino), (path.to_owned(), left));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    fn paths(mut walk: Walk<'_>) -> Vec<String> {
        let entries = std::iter::from_fn(|| walk.next().unwrap());
        entries.map(|entry| entry.path.display().to_string()).collect()
    }

    #[test]
    fn a_walk_is_sorted_and_goes_through_no_link() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("b/c")).unwrap();
        for file in ["a", "b/c/d", "b/e", "f"] {
            fs::write(dir.path().join(file), "").unwrap();
        }
        symlink("b", dir.path().join("link")).unwrap();
        let top = Folder::at(dir.path()).unwrap();
        assert_eq!(paths(Walk::new(&top)), ["a", "b", "b/c", "b/c/d", "b/e", "f", "link"]);
        assert!(top.plain(Path::new("link")).is_err());
        assert!(top.plain(Path::new("..")).is_err());
    }

    #[test]
    fn a_folder_can_be_left_when_it_is_met() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/b")).unwrap();
        fs::create_dir_all(dir.path().join("c/d")).unwrap();
        let top = Folder::at(dir.path()).unwrap();
        let mut walk = Walk::new(&top);
        let mut met = Vec::new();
        while let Some(entry) = walk.next().unwrap() {
            met.push(entry.path.display().to_string());
            if entry.name != "c" {
                walk.leave();
            }
        }
        assert_eq!(met, ["a", "c", "c/d"]);
    }

    #[test]
    fn a_folder_with_more_names_than_there_is_room_for_is_gone_through_all_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let mut all = Vec::new();
        for folder in 0..3 {
            all.push(format!("{folder}"));
            fs::create_dir(dir.path().join(&all[all.len() - 1])).unwrap();
            for file in 0..500 {
                all.push(format!("{folder}/{file:03}"));
                fs::write(dir.path().join(&all[all.len() - 1]), "").unwrap();
            }
        }
        let top = Folder::at(dir.path()).unwrap();
        for room in [0, 10_000] {
            let mut walk = Walk::within(&top, room);
            let mut most = 0;
            while walk.next().unwrap().is_some() {
                most = most.max(walk.held);
            }
            assert!(most <= room, "{most} bytes of names were held");
            assert_eq!(paths(Walk::within(&top, room)), all);
        }
    }

    proptest::proptest! {
        #[test]
        fn all_is_met_whatever_the_names_and_the_room(
            files in proptest::collection::btree_set("[a-c]{1,60}(/[a-c]{1,60}){0,2}", 0..40),
            room in 0..3000_usize,
        ) {
            let dir = tempfile::tempdir().unwrap();
            files.iter().for_each(|path| fs::create_dir_all(dir.path().join(path)).unwrap());
            let top = Folder::at(dir.path()).unwrap();
            assert_eq!(paths(Walk::within(&top, room)), paths(Walk::new(&top)));
        }
    }

    /// Each is gone through as often as its names are read.
    #[test]
    fn a_large_folder_is_read_a_few_times_however_full_those_above_it_are() {
        const FULL: usize = 800;
        const LARGE: usize = 4000;
        let dir = tempfile::tempdir().unwrap();
        let mut folder = dir.path().to_owned();
        let fill = |folder: &Path, files: usize| {
            (0..files).for_each(|file| fs::write(folder.join(format!("f{file:04}")), "").unwrap());
        };
        for _ in 0..12 {
            fill(&folder, FULL);
            folder.push("a");
            fs::create_dir(&folder).unwrap();
        }
        fill(&folder, LARGE);
        let all = 12 * (FULL + 1) + LARGE;

        let top = Folder::at(dir.path()).unwrap();
        // For the names of six full folders.
        let mut walk = Walk::within(&top, 6 * FULL * size(OsStr::new("f0000")));
        let (mut met, mut gone_through) = (0, 0);
        loop {
            let next = |level: &Level| level.names.last().cloned();
            let known: Vec<_> = walk.levels.iter().map(next).collect();
            let Some(entry) = walk.next().unwrap() else { break };
            met += 1;
            let depth = entry.path.iter().count();
            if known.get(depth - 1) != Some(&Some(entry.name)) {
                gone_through += if depth > 12 { LARGE } else { FULL };
            }
        }
        assert_eq!(met, all);
        assert!(gone_through < 4 * all, "{gone_through} names for {all}");
    }

    #[test]
    fn a_file_is_forgotten_with_its_last_name() {
        let dir = tempfile::tempdir().unwrap();
        let (first, second) = (dir.path().join("first"), dir.path().join("second"));
        fs::write(&first, "").unwrap();
        fs::hard_link(&first, &second).unwrap();
        let found = Folder::at(dir.path()).unwrap().look(OsStr::new("first")).unwrap();
        let mut links = Links::new();
        let before = links.memory.0;
        for _ in 0..2 {
            assert!(links.find(&found).is_none());
            links.add(&found, &first).unwrap();
            assert_eq!(links.find(&found), Some(first.clone()));
        }
        assert_eq!(links.memory.0, before);
        links.memory = Memory::new(10);
        assert!(links.add(&found, &first).unwrap_err().to_string().contains("several names"));
    }
}
