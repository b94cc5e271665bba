//! Adds files, directories and heredocs to a copy plan.

pub(super) mod cache_key;
pub(super) mod chmod;
pub(super) mod chown;
pub(super) mod filter;
pub(super) mod hash_cache;
pub(super) mod instruction;
pub(super) mod layer;
pub(super) mod link_flag;
pub(super) mod memory_pool;
pub(super) mod plan;
pub(super) mod plan_path;
pub(super) mod source_match;
pub(super) mod write;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use shoal_files::kind;

use super::error::CopyError;
use super::merged_layers::{Dir, ResolvedPath, Tree, TreeEntry, check_path_length};
use crate::concurrency::cancel::CancelToken;
use filter::{Filter, Verdict};
use memory_pool::PoolShare;
use plan::{Content, CopyOptions, CopyPlan, Item, Origin, modified};

/// The traversal state of a directory that is being copied.
struct Level {
    dir: Dir,
    names: std::vec::IntoIter<OsString>,
    /// The path in the source.
    from: PathBuf,
    /// The path in the new layer.
    to: PathBuf,
    /// The existing directory at the destination, if any.
    lower: Option<Dir>,
    /// The directory's entry in the source.
    found: TreeEntry,
    /// The type of the file that is already at the destination, if any.
    existing: Option<FileType>,
    /// Whether the directory is in the plan. An excluded directory is added only when a descendant
    /// is included.
    is_planned: bool,
    filter: Filter,
}

impl CopyPlan {
    /// Plans a copy of `source` from `origin`. `name` is the source file name before symlinks were
    /// followed. A trailing slash marks `destination` as a directory.
    pub(super) fn copy(
        &mut self,
        origin: &Origin,
        source: ResolvedPath,
        name: &OsStr,
        destination: &Path,
        options: &CopyOptions,
        filter: Filter,
    ) -> Result<(), CopyError> {
        let found = source.found.ok_or_else(|| CopyError::Missing(source.path.clone()))?;
        let origin_index = self.add_origin(origin);
        let modified = modified(&found.stat);
        let dir_item = self.implicit_dir(options, modified);
        let (path, is_dir) = self.destination(destination, &dir_item)?;

        let Some(dir) = source.dir else {
            let path = if is_dir { path.join(name) } else { path };
            if let Some(parent) = path.parent() {
                self.ensure_dir(parent, &dir_item)?;
            }
            let item = self.item(origin_index, &found, &source.path, options);
            let existing = self.existing_type(&path)?;
            return self.add_copy(path, item, &found, origin_index, existing);
        };

        self.ensure_dir(&path, &dir_item)?;
        let level = self.open_level(dir, source.path, path, found, filter)?;
        self.walk(origin_index, level, options)
    }

    /// Plans a copy of `source` that preserves its parent directories below `pivot` (`--parents`).
    pub(super) fn copy_with_parents(
        &mut self,
        origin: &Origin,
        source: ResolvedPath,
        pivot: &Path,
        destination: &Path,
        options: &CopyOptions,
        filter: Filter,
    ) -> Result<(), CopyError> {
        let found = source.found.ok_or_else(|| CopyError::Missing(source.path.clone()))?;
        let origin_index = self.add_origin(origin);
        let dir_item = self.implicit_dir(options, modified(&found.stat));
        let (base, _) = self.destination(destination, &dir_item)?;
        self.ensure_dir(&base, &dir_item)?;

        let below = source.path.strip_prefix(pivot).unwrap_or(&source.path).to_owned();
        let root = origin.tree.root().map_err(CopyError::at(&source.path))?;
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
            let item = self.item(origin_index, &found, &from, options);
            let existing = self.existing_type(&to)?;
            self.add_copy(to.clone(), item, &found, origin_index, existing)?;
        }

        if let Some(name) = below.file_name() {
            to.push(name);
            let item = self.item(origin_index, &found, &source.path, options);
            let existing = self.existing_type(&to)?;
            self.add_copy(to.clone(), item, &found, origin_index, existing)?;
        }

        match source.dir {
            None => Ok(()),
            Some(dir) => {
                let level = self.open_level(dir, source.path, to, found, filter)?;
                self.walk(origin_index, level, options)
            }
        }
    }

    /// Adds a heredoc to the plan as a regular file.
    pub(super) fn add_text(
        &mut self,
        name: &str,
        text: &str,
        destination: &Path,
        options: &CopyOptions,
    ) -> Result<(), CopyError> {
        let dir_item = self.implicit_dir(options, (self.now, 0));
        let (path, is_dir) = self.destination(destination, &dir_item)?;
        let path = if is_dir { path.join(name) } else { path };
        if let Some(parent) = path.parent() {
            self.ensure_dir(parent, &dir_item)?;
        }
        let mode = options.chmod.as_ref().map_or(0o644, |chmod| chmod.apply(0o644, false));
        let item = Item {
            kind: FileType::RegularFile,
            mode,
            size: text.len() as u64,
            content: Content::Inline(text.as_bytes().into()),
            ..dir_item
        };
        self.check(&path, false, self.existing_type(&path)?)?;
        self.insert(path, item)
    }

    /// Adds a directory to the plan if it does not exist (WORKDIR).
    pub(super) fn create_dir(
        &mut self,
        path: &Path,
        owner: Option<(u32, u32)>,
    ) -> Result<(), CopyError> {
        let options = CopyOptions { owner, chmod: None };
        let dir_item = self.implicit_dir(&options, (self.now, 0));
        let (path, _) = self.destination(path, &dir_item)?;
        self.ensure_dir(&path, &dir_item)
    }

    /// Lists a source directory that is already in the plan, to start a walk.
    fn open_level(
        &self,
        dir: Dir,
        from: PathBuf,
        to: PathBuf,
        found: TreeEntry,
        filter: Filter,
    ) -> Result<Level, CopyError> {
        let names = dir.names().map_err(CopyError::at(&from))?.into_iter();
        let lower = self.lookup_lower(&to)?.dir;
        let existing = lower.as_ref().map(|_| FileType::Directory);
        Ok(Level { dir, names, from, to, lower, found, existing, is_planned: true, filter })
    }

    /// Recursively adds the contents of a directory, applying its filter.
    fn walk(&mut self, origin: usize, top: Level, options: &CopyOptions) -> Result<(), CopyError> {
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
                check_path_length(path).map_err(CopyError::at(path))?;
            }

            // Skip entries that were removed concurrently.
            let Some(found) = level.dir.lookup(&name).map_err(CopyError::at(&from))? else {
                continue;
            };
            let is_dir = kind(&found.stat) == FileType::Directory;
            let (verdict, filter) = level.filter.check_child(&from, is_dir);
            if verdict == Verdict::Exclude {
                continue;
            }

            let existing = match &level.lower {
                Some(dir) => dir.lookup(&name).map_err(CopyError::at(&to))?,
                None => None,
            };
            let existing = existing.map(|found| kind(&found.stat));

            let mut next = None;
            if is_dir {
                let lower = match (&level.lower, existing) {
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
                    lower,
                    found: found.clone(),
                    existing,
                    is_planned: verdict == Verdict::Include,
                    filter,
                });
            }

            if verdict == Verdict::Include {
                // Excluded directories are still needed as parents of included files.
                for level in levels.iter_mut().filter(|level| !level.is_planned) {
                    level.is_planned = true;
                    let item = self.item(origin, &level.found, &level.from, options);
                    self.add_copy(level.to.clone(), item, &level.found, origin, level.existing)?;
                }
                let item = self.item(origin, &found, &from, options);
                self.add_copy(to, item, &found, origin, existing)?;
            }
            levels.extend(next);
        }
        Ok(())
    }
}

/// Copies the subpath `part` of `tree` into the new directory `to`.
pub(super) fn fill(
    tree: Tree,
    part: &str,
    to: &Path,
    stop: CancelToken,
    share: PoolShare,
) -> Result<(), CopyError> {
    let at = |error| CopyError::at(Path::new(part))(error);
    let source = tree.root().map_err(at)?.resolve(Path::new(part), &tree, true).map_err(at)?;
    let mut plan = CopyPlan::new(None, stop, share, 0)?;
    let origin = Origin { tree, keeps_owners: true, replaces: false };
    let options = CopyOptions::default();
    let filter = Filter::default();
    plan.copy(&origin, source, OsStr::new("file"), Path::new("/"), &options, filter)?;
    plan.resolve_hard_links();
    plan.write(to, None, None)
}
