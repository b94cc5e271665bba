//! The plan of a COPY or ADD layer. It is computed from the sources and the destination before
//! anything is written. The plan fully determines the layer, so its hash is part of the cache key.
//!
//! This module defines the plan and its overwrite rules. `copy` fills it, `cache_key` hashes it and
//! `write` creates the layer.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet, btree_map};
use std::io;
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rustix::fs::{FileType, Stat};
use shoal_files::{MemoryBudget, kind};

use super::chmod::Chmod;
use super::hash_cache::{FileHash, FileVersion};
use super::memory_pool::PoolShare;
use super::plan_path::PlanPath;
use crate::build::error::CopyError;
use crate::build::merged_layers::{Dir, ResolvedPath, Tree, TreeEntry};
use crate::concurrency::cancel::CancelToken;

/// Maximum memory for a plan in bytes, enough for about two million files.
const MAX_PLAN_BYTES: usize = 1 << 30;
/// Default mode of implicitly created directories.
const DEFAULT_DIR_MODE: u32 = 0o755;
/// The `--chmod` bits that apply to implicitly created directories.
const PERMISSIONS: u32 = 0o777;
const SETGID: u32 = 0o2000;
/// The index of the destination image in [`CopyPlan::origins`].
const DESTINATION: usize = 0;

/// Ownership and mode overrides for all files of a step.
#[derive(Debug, Clone, Default)]
pub(in crate::build) struct CopyOptions {
    /// The UID and GID from `--chown`, if specified.
    pub(in crate::build) owner: Option<(u32, u32)>,
    pub(in crate::build) chmod: Option<Chmod>,
}

/// A file tree to copy from.
#[derive(Clone)]
pub(in crate::build) struct Origin {
    pub(in crate::build) tree: Tree,
    /// Whether to preserve owners and xattrs. True for images and false for build contexts.
    pub(in crate::build) keeps_owners: bool,
    /// Whether entries replace existing entries of any type, as when extracting an archive.
    /// Directories are merged.
    pub(in crate::build) replaces: bool,
}

/// An entry of the planned layer.
#[derive(Debug, Clone)]
pub(in crate::build) struct Item {
    pub(in crate::build) kind: FileType,
    pub(in crate::build) mode: u32,
    pub(in crate::build) owner: (u32, u32),
    /// The modification time as seconds and nanoseconds.
    pub(in crate::build) modified: (i64, i64),
    pub(in crate::build) device: u64,
    pub(in crate::build) size: u64,
    pub(in crate::build) content: Content,
}

#[derive(Debug, Clone)]
pub(in crate::build) enum Content {
    /// An implicitly created directory. Without an explicit owner, it takes the group of a setgid
    /// parent.
    ImplicitDir { has_owner: bool },
    /// A copy of an entry in a source tree.
    Copied { origin: usize, layer: usize, path: PathBuf, identity: FileVersion },
    /// A hard link to an earlier entry of this layer (see [`CopyPlan::resolve_hard_links`]).
    HardLink(PathBuf),
    /// Inline contents, such as a heredoc.
    Inline(Arc<[u8]>),
}

/// The contents of a layer that has not been written yet.
pub(in crate::build) struct CopyPlan {
    /// The entries by relative path. Directories sort before their contents.
    pub(in crate::build) items: BTreeMap<PlanPath, Item>,
    /// The source trees. Index 0 is the destination image.
    pub(in crate::build) origins: Vec<Origin>,
    /// Hard-linked files by source index, device and inode.
    linked: HashSet<(usize, (u64, u64))>,
    /// The root directory of the destination image.
    root: Dir,
    memory: MemoryBudget,
    share: PoolShare,
    stop: CancelToken,
    /// The timestamp for entries that have no source mtime.
    pub(in crate::build) now: i64,
    /// Content hashes by item index, once computed.
    pub(in crate::build) sums: OnceLock<HashMap<usize, FileHash>>,
}

impl CopyPlan {
    /// Creates an empty plan on top of `image`. Pass `None` for a layer that is independent of its
    /// base (`--link`).
    pub(in crate::build) fn new(
        image: Option<Tree>,
        stop: CancelToken,
        share: PoolShare,
        now: i64,
    ) -> Result<Self, CopyError> {
        let tree = image.unwrap_or_else(Tree::empty);
        let root = tree.root().map_err(CopyError::at(Path::new("/")))?;
        Ok(Self {
            items: BTreeMap::new(),
            origins: vec![Origin { tree, keeps_owners: true, replaces: false }],
            linked: HashSet::new(),
            root,
            memory: MemoryBudget::new(MAX_PLAN_BYTES),
            share,
            stop,
            now,
            sums: OnceLock::new(),
        })
    }

    /// Returns whether the layer would change the image.
    pub(in crate::build) fn has_changes(&self) -> bool {
        let is_from_image =
            |item: &Item| matches!(item.content, Content::Copied { origin: DESTINATION, .. });
        !self.items.values().all(is_from_image)
    }

    pub(in crate::build) fn stop(&self) -> &CancelToken {
        &self.stop
    }

    /// Returns the index of a source tree, adding it if it is new.
    pub(in crate::build) fn add_origin(&mut self, origin: &Origin) -> usize {
        let known = self.origins.iter().position(|other| other.tree.is_same(&origin.tree));
        known.unwrap_or_else(|| {
            self.origins.push(origin.clone());
            self.origins.len() - 1
        })
    }

    /// Returns the entry to use for implicitly created parent directories.
    pub(in crate::build) fn implicit_dir(
        &self,
        options: &CopyOptions,
        modified: (i64, i64),
    ) -> Item {
        Item {
            kind: FileType::Directory,
            // As in BuildKit, a symbolic mode is ignored because there is no existing mode to
            // modify.
            mode: match options.chmod {
                Some(Chmod::Octal(mode)) => mode & PERMISSIONS,
                Some(Chmod::Symbolic(_)) | None => DEFAULT_DIR_MODE,
            },
            owner: options.owner.unwrap_or((0, 0)),
            modified,
            device: 0,
            size: 0,
            content: Content::ImplicitDir { has_owner: options.owner.is_some() },
        }
    }

    /// Resolves a destination through the image's symlinks. Also returns whether it is a directory,
    /// meaning that it already exists as one or ends in a slash. The latter is added to the plan.
    pub(in crate::build) fn destination(
        &mut self,
        text: &Path,
        dir_item: &Item,
    ) -> Result<(PathBuf, bool), CopyError> {
        let tree = &self.origins[DESTINATION].tree;
        let entry = self.root.resolve(text, tree, true).map_err(CopyError::at(text))?;
        if text.as_os_str().as_bytes().ends_with(b"/") {
            self.ensure_dir(&entry.path, dir_item)?;
            return Ok((entry.path, true));
        }
        let is_planned = self
            .items
            .get(entry.path.as_path())
            .is_some_and(|item| item.kind == FileType::Directory);
        Ok((entry.path, is_planned || entry.dir.is_some()))
    }

    /// Looks up a symlink-free path in the destination image.
    pub(in crate::build) fn lookup_lower(&self, path: &Path) -> Result<ResolvedPath, CopyError> {
        match self.root.resolve(path, &self.origins[DESTINATION].tree, false) {
            // A path below a regular file does not exist.
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                Ok(ResolvedPath { path: path.to_owned(), found: None, dir: None })
            }
            entry => entry.map_err(CopyError::at(path)),
        }
    }

    /// Adds a directory and its parents to the plan. Directories that exist in the image keep their
    /// metadata.
    pub(in crate::build) fn ensure_dir(
        &mut self,
        path: &Path,
        dir_item: &Item,
    ) -> Result<(), CopyError> {
        let mut missing = Vec::new();
        for dir in path.ancestors() {
            match self.items.get(dir) {
                Some(item) if item.kind == FileType::Directory => break,
                Some(_) => return Err(CopyError::File(Path::new("/").join(dir))),
                None => missing.push(dir.to_owned()),
            }
        }

        for dir in missing.into_iter().rev() {
            self.stop.check().map_err(|_| CopyError::Stopped)?;
            let entry = self.lookup_lower(&dir)?;
            let item = match entry.found {
                None => self.new_dir(&dir, dir_item.clone()),
                Some(found) if entry.dir.is_some() => {
                    self.item(DESTINATION, &found, &dir, &CopyOptions::default())
                }
                Some(_) => return Err(CopyError::File(Path::new("/").join(dir))),
            };
            self.insert(dir, item)?;
        }
        Ok(())
    }

    /// Applies what a new directory inherits from its planned parent (mkdir(2)).
    fn new_dir(&self, path: &Path, mut item: Item) -> Item {
        let parent = path.parent().and_then(|parent| self.items.get(parent));
        if let Some(parent) = parent.filter(|parent| parent.mode & SETGID != 0) {
            item.mode |= SETGID;
            if matches!(item.content, Content::ImplicitDir { has_owner: false }) {
                item.owner.1 = parent.owner.1;
            }
        }
        item
    }

    /// Returns the file type at a symlink-free path in the destination image.
    pub(in crate::build) fn existing_type(
        &self,
        path: &Path,
    ) -> Result<Option<FileType>, CopyError> {
        Ok(self.lookup_lower(path)?.found.map(|found| kind(&found.stat)))
    }

    /// Fails if a directory would replace a non-directory, or vice versa.
    pub(in crate::build) fn check(
        &self,
        path: &Path,
        is_dir: bool,
        existing: Option<FileType>,
    ) -> Result<(), CopyError> {
        check_kind(path, is_dir, self.items.get(path).map(|item| item.kind).or(existing))
    }

    /// Creates the plan entry for a copy of `found`, which is at `path` in the source tree
    /// `origin`.
    pub(in crate::build) fn item(
        &self,
        origin: usize,
        found: &TreeEntry,
        path: &Path,
        options: &CopyOptions,
    ) -> Item {
        let stat = &found.stat;
        let is_dir = kind(stat) == FileType::Directory;
        // As in BuildKit, a socket is copied as an empty file.
        let is_socket = kind(stat) == FileType::Socket;
        let mode = stat.st_mode & 0o7777;
        let default_owner = match self.origins[origin].keeps_owners {
            true => (stat.st_uid, stat.st_gid),
            false => (0, 0),
        };

        Item {
            kind: if is_socket { FileType::RegularFile } else { kind(stat) },
            mode: options.chmod.as_ref().map_or(mode, |chmod| chmod.apply(mode, is_dir)),
            owner: options.owner.unwrap_or(default_owner),
            modified: modified(stat),
            device: stat.st_rdev,
            size: u64::try_from(stat.st_size).unwrap_or(0),
            content: match is_socket {
                true => Content::Inline([].into()),
                false => Content::Copied {
                    origin,
                    layer: found.layer,
                    path: path.to_owned(),
                    identity: FileVersion::from_stat(stat),
                },
            },
        }
    }

    /// Adds a copied entry. Fails on a file/directory conflict unless the source is allowed to
    /// replace entries.
    pub(in crate::build) fn add_copy(
        &mut self,
        path: PathBuf,
        item: Item,
        found: &TreeEntry,
        origin: usize,
        existing: Option<FileType>,
    ) -> Result<(), CopyError> {
        let is_dir = item.kind == FileType::Directory;
        let replaces = self.origins[origin].replaces;
        if replaces && !is_dir {
            self.remove_descendants(&path);
        }
        if !is_dir && found.stat.st_nlink > 1 {
            // Account for the extra copy of the path that `resolve_hard_links` stores.
            self.reserve(&path)?;
            self.linked.insert((origin, FileVersion::from_stat(&found.stat).file()));
        }

        self.reserve_item(&path, &item)?;
        // Use the entry API: a lookup among thousands of paths costs about as much as a stat call.
        let entry = self.items.entry(PlanPath::new(path));
        if !replaces {
            let existing = match &entry {
                btree_map::Entry::Occupied(slot) => Some(slot.get().kind),
                btree_map::Entry::Vacant(_) => existing,
            };
            check_kind(entry.key(), is_dir, existing)?;
        }

        match entry {
            btree_map::Entry::Occupied(mut slot) => {
                slot.insert(item);
            }
            btree_map::Entry::Vacant(slot) => {
                slot.insert(item);
            }
        }
        Ok(())
    }

    /// Removes the planned descendants of a directory that a file replaces.
    fn remove_descendants(&mut self, path: &Path) {
        let after = self.items.range::<Path, _>((Bound::Excluded(path), Bound::Unbounded));
        let below = after.map(|(below, _)| below).take_while(|below| below.starts_with(path));
        for below in below.cloned().collect::<Vec<_>>() {
            self.items.remove(&below);
        }
    }

    pub(in crate::build) fn insert(&mut self, path: PathBuf, item: Item) -> Result<(), CopyError> {
        self.reserve_item(&path, &item)?;
        self.items.insert(PlanPath::new(path), item);
        Ok(())
    }

    fn reserve_item(&mut self, path: &Path, item: &Item) -> Result<(), CopyError> {
        self.reserve(path)?;
        match &item.content {
            Content::Copied { path: from, .. } | Content::HardLink(from) => self.reserve(from),
            Content::ImplicitDir { .. } | Content::Inline(_) => Ok(()),
        }
    }

    /// Charges a stored path and its entry to the memory budget.
    fn reserve(&mut self, path: &Path) -> Result<(), CopyError> {
        let bytes = size_of::<(PathBuf, Item)>() + path.as_os_str().len();
        self.share.grow(bytes).map_err(|error| CopyError::at(path)(error))?;

        let reserved = self.memory.reserve::<(PathBuf, Item)>(path);
        let full = || io::Error::other("too many files to copy in one instruction");
        reserved.map_err(|_| CopyError::at(path)(full()))
    }

    /// Converts entries that share a source inode into hard links. Must be called last, because any
    /// of them could still be overwritten before then.
    pub(in crate::build) fn resolve_hard_links(&mut self) {
        let mut first: HashMap<_, PathBuf> = HashMap::new();
        for (path, item) in &mut self.items {
            let Content::Copied { origin, identity, .. } = &item.content else { continue };
            let inode = (*origin, identity.file());
            if item.kind == FileType::Directory || !self.linked.contains(&inode) {
                continue;
            }
            match first.entry(inode) {
                Entry::Occupied(first) => item.content = Content::HardLink(first.get().clone()),
                Entry::Vacant(entry) => {
                    entry.insert(path.to_path_buf());
                }
            }
        }
    }
}

/// Fails if a directory would replace a non-directory, or vice versa.
fn check_kind(path: &Path, is_dir: bool, existing: Option<FileType>) -> Result<(), CopyError> {
    match existing.map(|kind| kind == FileType::Directory) {
        Some(true) if !is_dir => Err(CopyError::Dir(Path::new("/").join(path))),
        Some(false) if is_dir => Err(CopyError::File(Path::new("/").join(path))),
        _ => Ok(()),
    }
}

#[allow(clippy::unnecessary_cast)] // the stat field types vary by platform
pub(in crate::build) fn modified(stat: &Stat) -> (i64, i64) {
    (stat.st_mtime as i64, stat.st_mtime_nsec as i64)
}
