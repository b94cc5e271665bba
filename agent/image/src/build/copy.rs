//! Adds files, directories and heredocs to a copy plan.

pub(super) mod cache_key;
pub(super) mod chmod;
pub(super) mod chown;
pub(super) mod filter;
pub(super) mod hash_cache;
pub(super) mod instruction;
pub(super) mod layer;
pub(super) mod link_flag;
pub(super) mod plan;
pub(super) mod source_match;
pub(super) mod write;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use shoal_files::kind;

use super::error::CopyError;
use super::layered_tree::{Dir, Found, Place, Tree, fits};
use crate::task::cancel::Stop;
use filter::{Filter, Verdict};
use plan::{Content, Item, Manner, Origin, Plan, modified};

/// The traversal state of a directory that is being copied.
struct Level {
    dir: Dir,
    names: std::vec::IntoIter<OsString>,
    /// The path in the source.
    from: PathBuf,
    /// The path in the new layer.
    to: PathBuf,
    /// The existing directory at the destination, if any.
    beneath: Option<Dir>,
    found: Found,
    there: Option<FileType>,
    /// Whether the directory is in the plan. An excluded directory is added only when a descendant
    /// is included.
    is_made: bool,
    filter: Filter,
}

impl Plan {
    /// Plans a copy of `place` from `origin`. `name` is the source file name before symlinks were
    /// followed. A trailing slash marks `destination` as a directory.
    pub(super) fn copy(
        &mut self,
        origin: &Origin,
        place: Place,
        name: &OsStr,
        destination: &Path,
        manner: &Manner,
        filter: Filter,
    ) -> Result<(), CopyError> {
        let found = place.found.ok_or_else(|| CopyError::Missing(place.path.clone()))?;
        let number = self.add_origin(origin);
        let modified = modified(&found.stat);
        let made = self.made(manner, modified);
        let (path, is_folder) = self.destination(destination, &made)?;
        let Some(dir) = place.dir else {
            let path = if is_folder { path.join(name) } else { path };
            if let Some(parent) = path.parent() {
                self.ensure(parent, &made)?;
            }
            let item = self.item(number, &found, &place.path, manner);
            let there = self.there(&path)?;
            return self.put(path, item, &found, number, there);
        };
        self.ensure(&path, &made)?;
        let level = self.level(dir, place.path, path, found, filter)?;
        self.walk(number, level, manner)
    }

    /// Plans a copy of `place` that preserves its parent directories below `pivot` (`--parents`).
    pub(super) fn copy_with_parents(
        &mut self,
        origin: &Origin,
        place: Place,
        pivot: &Path,
        destination: &Path,
        manner: &Manner,
        filter: Filter,
    ) -> Result<(), CopyError> {
        let found = place.found.ok_or_else(|| CopyError::Missing(place.path.clone()))?;
        let number = self.add_origin(origin);
        let made = self.made(manner, modified(&found.stat));
        let (base, _) = self.destination(destination, &made)?;
        self.ensure(&base, &made)?;
        let below = place.path.strip_prefix(pivot).unwrap_or(&place.path).to_owned();
        let root = origin.tree.root().map_err(CopyError::at(&place.path))?;
        let mut dir = root;
        for part in pivot {
            dir = dir.enter(part).map_err(CopyError::at(pivot))?;
        }
        let (mut from, mut to) = (pivot.to_owned(), base);
        for part in below.parent().into_iter().flatten() {
            (from, to) = (from.join(part), to.join(part));
            dir = dir.enter(part).map_err(CopyError::at(&from))?;
            let found = dir.stat().map_err(CopyError::at(&from))?;
            let found = found.ok_or_else(|| CopyError::Changed(from.clone()))?;
            let item = self.item(number, &found, &from, manner);
            let there = self.there(&to)?;
            self.put(to.clone(), item, &found, number, there)?;
        }
        if let Some(name) = below.file_name() {
            to.push(name);
            let item = self.item(number, &found, &place.path, manner);
            let there = self.there(&to)?;
            self.put(to.clone(), item, &found, number, there)?;
        }
        match place.dir {
            None => Ok(()),
            Some(dir) => {
                let level = self.level(dir, place.path, to, found, filter)?;
                self.walk(number, level, manner)
            }
        }
    }

    /// Adds a heredoc to the plan as a regular file.
    pub(super) fn add_text(
        &mut self,
        name: &str,
        text: &str,
        destination: &Path,
        manner: &Manner,
    ) -> Result<(), CopyError> {
        let made = self.made(manner, (self.now, 0));
        let (path, is_folder) = self.destination(destination, &made)?;
        let path = if is_folder { path.join(name) } else { path };
        if let Some(parent) = path.parent() {
            self.ensure(parent, &made)?;
        }
        let mode = manner.chmod.as_ref().map_or(0o644, |chmod| chmod.apply(0o644, false));
        let item = Item {
            kind: FileType::RegularFile,
            mode,
            size: text.len() as u64,
            content: Content::Text(text.as_bytes().into()),
            ..made
        };
        self.check(&path, false, self.there(&path)?)?;
        self.insert(path, item)
    }

    /// Adds a directory to the plan if it does not exist (WORKDIR).
    pub(super) fn make_folder(&mut self, path: &Path, owner: (u32, u32)) -> Result<(), CopyError> {
        let manner = Manner { owner: Some(owner), chmod: None };
        let made = self.made(&manner, (self.now, 0));
        let (path, _) = self.destination(path, &made)?;
        self.ensure(&path, &made)
    }

    fn level(
        &self,
        dir: Dir,
        from: PathBuf,
        to: PathBuf,
        found: Found,
        filter: Filter,
    ) -> Result<Level, CopyError> {
        let names = dir.names().map_err(CopyError::at(&from))?.into_iter();
        let beneath = self.beneath(&to)?.dir;
        let there = beneath.as_ref().map(|_| FileType::Directory);
        Ok(Level { dir, names, from, to, beneath, found, there, is_made: true, filter })
    }

    /// Recursively adds the contents of a directory, applying its filter.
    fn walk(&mut self, origin: usize, top: Level, manner: &Manner) -> Result<(), CopyError> {
        let mut levels = vec![top];
        while let Some(level) = levels.last_mut() {
            let Some(name) = level.names.next() else {
                levels.pop();
                continue;
            };
            self.stop().check().map_err(|_| CopyError::Stopped)?;
            let (from, to) = (level.from.join(&name), level.to.join(&name));
            // Limit the path length, which also bounds the number of directory listings in memory.
            for path in [&from, &to] {
                fits(path).map_err(CopyError::at(path))?;
            }
            // Skip entries that were removed concurrently.
            let Some(found) = level.dir.look(&name).map_err(CopyError::at(&from))? else {
                continue;
            };
            let is_folder = kind(&found.stat) == FileType::Directory;
            let (verdict, filter) = level.filter.see(&from, is_folder);
            if verdict == Verdict::Out {
                continue;
            }
            let there = match &level.beneath {
                Some(dir) => dir.look(&name).map_err(CopyError::at(&to))?,
                None => None,
            };
            let there = there.map(|found| kind(&found.stat));
            let mut next = None;
            if is_folder {
                let beneath = match (&level.beneath, there) {
                    (Some(dir), Some(FileType::Directory)) => {
                        Some(dir.enter(&name).map_err(CopyError::at(&to))?)
                    }
                    _ => None,
                };
                let dir = level.dir.enter(&name).map_err(CopyError::at(&from))?;
                let names = dir.names().map_err(CopyError::at(&from))?.into_iter();
                next = Some(Level {
                    dir,
                    names,
                    from: from.clone(),
                    to: to.clone(),
                    beneath,
                    found: found.clone(),
                    there,
                    is_made: verdict == Verdict::In,
                    filter,
                });
            }
            if verdict == Verdict::In {
                // Excluded directories are still needed as parents of included files.
                for level in levels.iter_mut().filter(|level| !level.is_made) {
                    level.is_made = true;
                    let item = self.item(origin, &level.found, &level.from, manner);
                    self.put(level.to.clone(), item, &level.found, origin, level.there)?;
                }
                let item = self.item(origin, &found, &from, manner);
                self.put(to, item, &found, origin, there)?;
            }
            levels.extend(next);
        }
        Ok(())
    }
}

/// Copies the subpath `part` of `tree` into the new directory `to`.
pub(super) fn fill(tree: Tree, part: &str, to: &Path, stop: Stop) -> Result<(), CopyError> {
    let at = |error| CopyError::at(Path::new(part))(error);
    let place = tree.root().map_err(at)?.resolve(Path::new(part), &tree, true).map_err(at)?;
    let mut plan = Plan::new(None, stop, 0)?;
    let origin = Origin { tree, keeps_owners: true, replaces: false };
    let (manner, filter) = (Manner::default(), Filter::default());
    plan.copy(&origin, place, OsStr::new("file"), Path::new("/"), &manner, filter)?;
    plan.link();
    plan.write(to, None, None)
}
