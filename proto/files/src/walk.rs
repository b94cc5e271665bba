//! Traverses an untrusted directory tree in bounded memory, regardless of its size, depth and file
//! names.

use std::collections::{BinaryHeap, HashMap};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{Dir, FileType, Stat};
use rustix::io::Errno;

use crate::platform::file_id;
use crate::safe_dir::{SafeDir, kind};

/// Maximum bytes of buffered names, excluding the batch that is being read.
const MAX_BUFFERED_BYTES: usize = 32 << 20;
/// Each directory may buffer the limit divided by this number, however much its ancestors hold.
/// Small batches would be slow, because each batch scans the whole directory.
const BATCH_DIVISOR: usize = 4;
/// Estimated allocator overhead per allocation, in bytes.
const OVERHEAD: usize = 16;

/// A file or directory found by a [`Walk`].
pub struct Entry {
    /// The parent directory.
    pub dir: Rc<SafeDir>,
    /// The file name within the parent directory.
    pub name: OsString,
    /// The path relative to the root of the walk.
    pub path: PathBuf,
    /// The metadata at the time the entry was visited.
    pub stat: Stat,
}

/// A pre-order directory traversal sorted by name. Keeps one subdirectory open at a time.
pub struct Walk<'a> {
    root: &'a SafeDir,
    /// The stack of directories from the root to the current directory.
    levels: Vec<Level>,
    /// The current directory, relative to the root.
    path: PathBuf,
    /// The current directory, if it has been opened.
    open: Option<Rc<SafeDir>>,
    /// Maximum bytes of buffered names. `buffered` is the current usage.
    limit: usize,
    buffered: usize,
}

/// The traversal state of one directory.
struct Level {
    /// Buffered names in reverse order.
    names: Vec<OsString>,
    /// The name after which to resume reading, or `None` if the directory has been read completely.
    after: Option<OsString>,
}

impl<'a> Walk<'a> {
    /// Creates a walk over the contents of `root`. `root` itself is not returned.
    pub fn new(root: &'a SafeDir) -> Self {
        Self::with_limit(root, MAX_BUFFERED_BYTES)
    }

    fn with_limit(root: &'a SafeDir, limit: usize) -> Self {
        Self {
            root,
            levels: vec![Level::new()],
            path: PathBuf::new(),
            open: None,
            limit,
            buffered: 0,
        }
    }

    /// Returns the next entry. Entries that are removed during the walk are skipped.
    ///
    /// # Errors
    ///
    /// Fails if a directory cannot be read, or with [`io::ErrorKind::InvalidFilename`] if its path
    /// is too long.
    #[allow(clippy::should_implement_trait)] // not an Iterator: it is fallible, and callers steer the walk between calls
    pub fn next(&mut self) -> io::Result<Option<Entry>> {
        while let Some(level) = self.levels.last_mut() {
            if let Some(name) = level.names.pop() {
                self.buffered -= size(&name);
                let Some(dir) = ignore_missing(self.open_current_dir())? else { continue };
                let Some(stat) = ignore_missing(dir.lstat(&name))? else { continue };
                let path = self.path.join(&name);
                if kind(&stat) == FileType::Directory {
                    self.levels.push(Level::new());
                    self.path.push(&name);
                    self.open = None;
                }
                return Ok(Some(Entry { dir, name, path, stat }));
            }
            if let Some(after) = level.after.take()
                && let Some(dir) = ignore_missing(self.open_current_dir())?
            {
                self.read_batch(&dir, &after)?;
                continue;
            }
            self.levels.pop();
            self.path.pop();
            self.open = None;
        }
        Ok(None)
    }

    /// Skips the contents of the directory that was just returned.
    pub fn skip_dir(&mut self) {
        if self.levels.len() > 1 && self.levels.last().is_some_and(Level::is_unread) {
            self.levels.pop();
            self.path.pop();
            self.open = None;
        }
    }

    /// Reads the next batch of names from the current directory.
    fn read_batch(&mut self, dir: &SafeDir, after: &OsStr) -> io::Result<()> {
        let (names, is_complete) = names(dir, after, self.limit / BATCH_DIVISOR)?;
        self.buffered += names.iter().map(|name| size(name)).sum::<usize>();
        if let Some(level) = self.levels.last_mut() {
            level.after = names.last().filter(|_| !is_complete).cloned();
            level.names = names;
            level.names.reverse();
        }
        self.evict_names();
        Ok(())
    }

    /// Evicts the buffered names of the outermost directories, which are needed last and are read
    /// again later. This is rare, because their descendants must first fill most of the buffer.
    fn evict_names(&mut self) {
        for (level, entered_child) in self.levels.iter_mut().zip(&self.path) {
            if self.buffered <= self.limit {
                return;
            }
            if !level.names.is_empty() {
                self.buffered -= level.names.iter().map(|name| size(name)).sum::<usize>();
                *level = Level { names: Vec::new(), after: Some(entered_child.to_owned()) };
            }
        }
    }

    fn open_current_dir(&mut self) -> io::Result<Rc<SafeDir>> {
        if let Some(dir) = &self.open {
            return Ok(dir.clone());
        }
        let opened = self.root.open_dir_nofollow(&self.path).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidFilename => {
                let message = "directories are nested deeper than the maximum path length allows";
                io::Error::new(error.kind(), message)
            }
            _ => error,
        });
        Ok(self.open.insert(Rc::new(opened?)).clone())
    }
}

impl Level {
    /// Creates the state for a directory that has not been read yet.
    fn new() -> Self {
        Self { names: Vec::new(), after: Some(OsString::new()) }
    }

    /// Returns whether no names have been read yet.
    fn is_unread(&self) -> bool {
        self.after.as_ref().is_some_and(|name| name.is_empty())
    }
}

fn size(name: &OsStr) -> usize {
    name.len() + size_of::<OsString>() + OVERHEAD
}

/// Returns the sorted names after `after` that fit in `limit` bytes (at least one), and whether the
/// listing is complete. Larger directories take several passes.
fn names(dir: &SafeDir, after: &OsStr, limit: usize) -> io::Result<(Vec<OsString>, bool)> {
    let (mut names, mut batch_bytes) = (BinaryHeap::new(), 0);
    // The smallest name that did not fit. Later names are excluded even if they fit, or the next
    // batch would skip the names in between.
    let mut cutoff: Option<OsString> = None;
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        let is_past_cutoff = cutoff.as_deref().is_some_and(|cutoff| name >= cutoff);
        if name == "." || name == ".." || name <= after || is_past_cutoff {
            continue;
        }
        batch_bytes += size(name);
        names.push(name.to_owned());
        while batch_bytes > limit && names.len() > 1 {
            cutoff = names.pop();
            batch_bytes -= cutoff.as_deref().map_or(0, size);
        }
    }
    let mut names = names.into_sorted_vec();
    // A name that is replaced during the listing can appear twice.
    names.dedup();
    Ok((names, cutoff.is_none()))
}

/// Returns `None` instead of an error if the entry is missing or no longer a directory.
pub(crate) fn ignore_missing<T>(stat: io::Result<T>) -> io::Result<Option<T>> {
    match stat {
        Ok(stat) => Ok(Some(stat)),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
            _ => Err(error),
        },
    }
}

/// A memory budget for data that is retained until a walk finishes.
pub struct MemoryBudget(usize);

impl MemoryBudget {
    /// Creates a budget of `bytes` bytes.
    pub fn new(bytes: usize) -> Self {
        Self(bytes)
    }

    /// Reserves memory for `path` and an associated `T`.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::FileTooLarge`] if the budget is exhausted.
    pub fn reserve<T>(&mut self, path: &Path) -> io::Result<()> {
        let left = self.0.checked_sub(path.as_os_str().len() + size_of::<T>() + OVERHEAD);
        self.0 = left.ok_or(io::ErrorKind::FileTooLarge)?;
        Ok(())
    }

    fn release<T>(&mut self, path: &Path) {
        self.0 += path.as_os_str().len() + size_of::<T>() + OVERHEAD;
    }
}

/// Tracks hard-linked files until all of their links have been visited.
pub struct HardLinks {
    /// The first path and the number of unvisited links, by device and inode.
    first: HashMap<(u64, u64), (PathBuf, u64)>,
    memory: MemoryBudget,
}

/// A type whose size estimates one map entry. Doubled to allow for spare hash map capacity.
type LinkOverhead = [((u64, u64), (PathBuf, u64)); 2];

impl Default for HardLinks {
    fn default() -> Self {
        Self::new()
    }
}

impl HardLinks {
    /// Creates an empty tracker.
    #[must_use]
    pub fn new() -> Self {
        Self { first: HashMap::new(), memory: MemoryBudget::new(MAX_BUFFERED_BYTES) }
    }

    /// Returns the first path recorded for this inode, if any, and counts one more link as visited.
    pub fn find(&mut self, stat: &Stat) -> Option<PathBuf> {
        let inode = file_id(stat);
        let (path, unvisited) = self.first.get_mut(&inode)?;
        *unvisited = unvisited.saturating_sub(1);
        if *unvisited > 0 {
            return Some(path.clone());
        }
        let (path, _) = self.first.remove(&inode)?;
        self.memory.release::<LinkOverhead>(&path);
        Some(path)
    }

    /// Records the first path of a hard-linked file.
    ///
    /// # Errors
    ///
    /// Fails if tracking the file would exceed the memory budget.
    pub fn add(&mut self, stat: &Stat, path: &Path) -> io::Result<()> {
        self.memory.reserve::<LinkOverhead>(path).map_err(|error| {
            io::Error::new(error.kind(), "too many files with multiple hard links")
        })?;
        #[allow(clippy::unnecessary_cast)] // `st_nlink` is narrower on some platforms
        let unvisited = (stat.st_nlink as u64).saturating_sub(1);
        self.first.insert(file_id(stat), (path.to_owned(), unvisited));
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
    fn walk_is_sorted_and_does_not_follow_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("b/c")).unwrap();
        for file in ["a", "b/c/d", "b/e", "f"] {
            fs::write(dir.path().join(file), "").unwrap();
        }
        symlink("b", dir.path().join("link")).unwrap();
        let root = SafeDir::from_path(dir.path()).unwrap();
        assert_eq!(paths(Walk::new(&root)), ["a", "b", "b/c", "b/c/d", "b/e", "f", "link"]);
        assert!(root.open_dir_nofollow(Path::new("link")).is_err());
        assert!(root.open_dir_nofollow(Path::new("..")).is_err());
    }

    #[test]
    fn can_skip_directory_contents() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/b")).unwrap();
        fs::create_dir_all(dir.path().join("c/d")).unwrap();
        let root = SafeDir::from_path(dir.path()).unwrap();
        let mut walk = Walk::new(&root);
        let mut visited = Vec::new();
        while let Some(entry) = walk.next().unwrap() {
            visited.push(entry.path.display().to_string());
            if entry.name != "c" {
                walk.skip_dir();
            }
        }
        assert_eq!(visited, ["a", "c", "c/d"]);
    }

    #[test]
    fn walks_directory_larger_than_buffer() {
        let dir = tempfile::tempdir().unwrap();
        let mut all = Vec::new();
        for directory in 0..3 {
            all.push(format!("{directory}"));
            fs::create_dir(dir.path().join(&all[all.len() - 1])).unwrap();
            for file in 0..500 {
                all.push(format!("{directory}/{file:03}"));
                fs::write(dir.path().join(&all[all.len() - 1]), "").unwrap();
            }
        }
        let root = SafeDir::from_path(dir.path()).unwrap();
        for limit in [0, 10_000] {
            let mut walk = Walk::with_limit(&root, limit);
            let mut peak = 0;
            while walk.next().unwrap().is_some() {
                peak = peak.max(walk.buffered);
            }
            assert!(peak <= limit, "{peak} bytes of names were held");
            assert_eq!(paths(Walk::with_limit(&root, limit)), all);
        }
    }

    proptest::proptest! {
        #[test]
        fn result_is_independent_of_buffer_size(
            files in proptest::collection::btree_set("[a-c]{1,60}(/[a-c]{1,60}){0,2}", 0..40),
            limit in 0..3000_usize,
        ) {
            let dir = tempfile::tempdir().unwrap();
            files.iter().for_each(|path| fs::create_dir_all(dir.path().join(path)).unwrap());
            let root = SafeDir::from_path(dir.path()).unwrap();
            assert_eq!(paths(Walk::with_limit(&root, limit)), paths(Walk::new(&root)));
        }
    }

    /// Each batch of names costs one full scan of the directory.
    #[test]
    fn full_ancestors_do_not_cause_excessive_rescans() {
        const FULL: usize = 800;
        const LARGE: usize = 4000;
        let dir = tempfile::tempdir().unwrap();
        let mut directory = dir.path().to_owned();
        let fill = |directory: &Path, files: usize| {
            (0..files)
                .for_each(|file| fs::write(directory.join(format!("f{file:04}")), "").unwrap());
        };
        for _ in 0..12 {
            fill(&directory, FULL);
            directory.push("a");
            fs::create_dir(&directory).unwrap();
        }
        fill(&directory, LARGE);
        let all = 12 * (FULL + 1) + LARGE;

        let root = SafeDir::from_path(dir.path()).unwrap();
        // The buffer holds the names of six full directories.
        let mut walk = Walk::with_limit(&root, 6 * FULL * size(OsStr::new("f0000")));
        let (mut visited, mut scanned) = (0, 0);
        loop {
            let next = |level: &Level| level.names.last().cloned();
            let known: Vec<_> = walk.levels.iter().map(next).collect();
            let Some(entry) = walk.next().unwrap() else { break };
            visited += 1;
            let depth = entry.path.iter().count();
            if known.get(depth - 1) != Some(&Some(entry.name)) {
                scanned += if depth > 12 { LARGE } else { FULL };
            }
        }
        assert_eq!(visited, all);
        assert!(scanned < 4 * all, "{scanned} names for {all}");
    }

    #[test]
    fn hard_link_entry_is_dropped_after_last_link() {
        let dir = tempfile::tempdir().unwrap();
        let (first, second) = (dir.path().join("first"), dir.path().join("second"));
        fs::write(&first, "").unwrap();
        fs::hard_link(&first, &second).unwrap();
        let stat = SafeDir::from_path(dir.path()).unwrap().lstat(OsStr::new("first")).unwrap();
        let mut links = HardLinks::new();
        let before = links.memory.0;
        for _ in 0..2 {
            assert!(links.find(&stat).is_none());
            links.add(&stat, &first).unwrap();
            assert_eq!(links.find(&stat), Some(first.clone()));
        }
        assert_eq!(links.memory.0, before);
        links.memory = MemoryBudget::new(10);
        assert!(links.add(&stat, &first).unwrap_err().to_string().contains("multiple hard links"));
    }
}
