//! The plan of a COPY or ADD layer. It is computed from the sources and the destination before
//! anything is written. The plan fully determines the layer, so it serves as the cache key, and
//! unrelated changes to the base do not invalidate it.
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
use shoal_files::{Memory, kind};

use super::chmod::Chmod;
use super::hash_cache::{Identity, Sum};
use crate::build::error::CopyError;
use crate::build::layered_tree::{Dir, Found, Place, Tree};
use crate::task::cancel::Stop;

/// Maximum memory for a plan in bytes, enough for about two million files.
const ROOM: usize = 1 << 30;
/// Default mode of implicitly created directories.
const FOLDER: u32 = 0o755;
/// The `--chmod` bits that apply to implicitly created directories.
const PERMISSIONS: u32 = 0o777;

/// Ownership and mode overrides for all files of a step.
#[derive(Debug, Clone, Default)]
pub(in crate::build) struct Manner {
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
    /// An implicitly created directory.
    Nothing,
    /// A copy of an entry in a source tree.
    Of { origin: usize, layer: usize, path: PathBuf, identity: Identity },
    /// A hard link to an earlier entry of this layer (see [`Plan::link`]).
    Name(PathBuf),
    /// Inline contents, such as a heredoc.
    Text(Arc<[u8]>),
}

/// The contents of a layer that has not been written yet.
pub(in crate::build) struct Plan {
    /// The entries by relative path. Directories sort before their contents.
    pub(in crate::build) items: BTreeMap<PathBuf, Item>,
    /// The source trees. Index 0 is the destination image.
    pub(in crate::build) origins: Vec<Origin>,
    /// Hard-linked files by source index, device and inode.
    linked: HashSet<(usize, (u64, u64))>,
    /// The root directory of the destination image.
    root: Dir,
    memory: Memory,
    stop: Stop,
    /// The timestamp for entries that have no source mtime.
    pub(in crate::build) now: i64,
    /// Content hashes by item index, once computed.
    pub(in crate::build) sums: OnceLock<HashMap<usize, Sum>>,
}

impl Plan {
    /// Creates an empty plan on top of `image`. Pass `None` for a layer that is independent of its
    /// base (`--link`).
    pub(in crate::build) fn new(
        image: Option<Tree>,
        stop: Stop,
        now: i64,
    ) -> Result<Self, CopyError> {
        let tree = image.unwrap_or_else(Tree::empty);
        let root = tree.root().map_err(CopyError::at(Path::new("/")))?;
        Ok(Self {
            items: BTreeMap::new(),
            origins: vec![Origin { tree, keeps_owners: true, replaces: false }],
            linked: HashSet::new(),
            root,
            memory: Memory::new(ROOM),
            stop,
            now,
            sums: OnceLock::new(),
        })
    }

    /// Returns whether the layer would change the image.
    pub(in crate::build) fn is_needed(&self) -> bool {
        let is_images = |item: &Item| matches!(item.content, Content::Of { origin: 0, .. });
        !self.items.values().all(is_images)
    }

    pub(in crate::build) fn stop(&self) -> &Stop {
        &self.stop
    }

    pub(in crate::build) fn add_origin(&mut self, origin: &Origin) -> usize {
        let known = self.origins.iter().position(|own| own.tree.is_same(&origin.tree));
        known.unwrap_or_else(|| {
            self.origins.push(origin.clone());
            self.origins.len() - 1
        })
    }

    /// Returns the entry to use for implicitly created parent directories.
    pub(in crate::build) fn made(&self, manner: &Manner, modified: (i64, i64)) -> Item {
        Item {
            kind: FileType::Directory,
            // As in BuildKit, a symbolic mode is ignored because there is no existing mode to
            // modify.
            mode: match manner.chmod {
                Some(Chmod::Octal(mode)) => mode & PERMISSIONS,
                Some(Chmod::Symbolic(_)) | None => FOLDER,
            },
            owner: manner.owner.unwrap_or((0, 0)),
            modified,
            device: 0,
            size: 0,
            content: Content::Nothing,
        }
    }

    /// Resolves a destination through the image's symlinks. Also returns whether it is a directory,
    /// meaning that it ends in a slash or already exists as one.
    pub(in crate::build) fn destination(
        &mut self,
        text: &Path,
        made: &Item,
    ) -> Result<(PathBuf, bool), CopyError> {
        let tree = &self.origins[0].tree;
        let place = self.root.resolve(text, tree, true).map_err(CopyError::at(text))?;
        if text.as_os_str().as_bytes().ends_with(b"/") {
            self.ensure(&place.path, made)?;
            return Ok((place.path, true));
        }
        let is_planned =
            self.items.get(&place.path).is_some_and(|item| item.kind == FileType::Directory);
        Ok((place.path, is_planned || place.dir.is_some()))
    }

    /// Looks up a symlink-free path in the destination image.
    pub(in crate::build) fn beneath(&self, path: &Path) -> Result<Place, CopyError> {
        match self.root.resolve(path, &self.origins[0].tree, false) {
            // A path below a regular file does not exist.
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                Ok(Place { path: path.to_owned(), found: None, dir: None })
            }
            place => place.map_err(CopyError::at(path)),
        }
    }

    /// Adds a directory and its parents to the plan. Directories that exist in the image keep their
    /// metadata.
    pub(in crate::build) fn ensure(&mut self, path: &Path, made: &Item) -> Result<(), CopyError> {
        let mut missing = Vec::new();
        for folder in path.ancestors() {
            match self.items.get(folder) {
                Some(item) if item.kind == FileType::Directory => break,
                Some(_) => return Err(CopyError::File(Path::new("/").join(folder))),
                None => missing.push(folder.to_owned()),
            }
        }
        for folder in missing.into_iter().rev() {
            self.stop.check().map_err(|_| CopyError::Stopped)?;
            let place = self.beneath(&folder)?;
            let item = match place.found {
                None => made.clone(),
                Some(found) if place.dir.is_some() => {
                    self.item(0, &found, &folder, &Manner::default())
                }
                Some(_) => return Err(CopyError::File(Path::new("/").join(folder))),
            };
            self.insert(folder, item)?;
        }
        Ok(())
    }

    /// Returns the file type at a symlink-free path in the destination image.
    pub(in crate::build) fn there(&self, path: &Path) -> Result<Option<FileType>, CopyError> {
        Ok(self.beneath(path)?.found.map(|found| kind(&found.stat)))
    }

    /// Fails if a directory would replace a non-directory, or vice versa.
    pub(in crate::build) fn check(
        &self,
        path: &Path,
        is_folder: bool,
        there: Option<FileType>,
    ) -> Result<(), CopyError> {
        check_kind(path, is_folder, self.items.get(path).map(|item| item.kind).or(there))
    }

    pub(in crate::build) fn item(
        &self,
        origin: usize,
        found: &Found,
        path: &Path,
        manner: &Manner,
    ) -> Item {
        let stat = &found.stat;
        let is_folder = kind(stat) == FileType::Directory;
        // As in BuildKit, a socket is copied as an empty file.
        let is_socket = kind(stat) == FileType::Socket;
        let mode = stat.st_mode & 0o7777;
        let own = match self.origins[origin].keeps_owners {
            true => (stat.st_uid, stat.st_gid),
            false => (0, 0),
        };
        Item {
            kind: if is_socket { FileType::RegularFile } else { kind(stat) },
            mode: manner.chmod.as_ref().map_or(mode, |chmod| chmod.apply(mode, is_folder)),
            owner: manner.owner.unwrap_or(own),
            modified: modified(stat),
            device: stat.st_rdev,
            size: u64::try_from(stat.st_size).unwrap_or(0),
            content: match is_socket {
                true => Content::Text([].into()),
                false => Content::Of {
                    origin,
                    layer: found.layer,
                    path: path.to_owned(),
                    identity: Identity::of(stat),
                },
            },
        }
    }

    /// Adds a copied entry. Fails on a file/directory conflict unless the source is allowed to
    /// replace entries.
    pub(in crate::build) fn put(
        &mut self,
        path: PathBuf,
        item: Item,
        found: &Found,
        origin: usize,
        there: Option<FileType>,
    ) -> Result<(), CopyError> {
        let (is_folder, replaces) =
            (item.kind == FileType::Directory, self.origins[origin].replaces);
        if replaces && !is_folder {
            self.clear(&path);
        }
        if !is_folder && found.stat.st_nlink > 1 {
            // Account for the extra copy of the path that `link` stores.
            self.take_room(&path)?;
            self.linked.insert((origin, Identity::of(&found.stat).file()));
        }
        self.take_room_of(&path, &item)?;
        // Use the entry API: a lookup among thousands of paths costs about as much as a stat call.
        let place = self.items.entry(path);
        if !replaces {
            let there = match &place {
                btree_map::Entry::Occupied(own) => Some(own.get().kind),
                btree_map::Entry::Vacant(_) => there,
            };
            check_kind(place.key(), is_folder, there)?;
        }
        match place {
            btree_map::Entry::Occupied(mut own) => {
                own.insert(item);
            }
            btree_map::Entry::Vacant(own) => {
                own.insert(item);
            }
        }
        Ok(())
    }

    /// Removes the planned descendants of a directory that a file replaces.
    fn clear(&mut self, path: &Path) {
        let after = self.items.range::<Path, _>((Bound::Excluded(path), Bound::Unbounded));
        let below = after.map(|(below, _)| below).take_while(|below| below.starts_with(path));
        for below in below.cloned().collect::<Vec<_>>() {
            self.items.remove(&below);
        }
    }

    pub(in crate::build) fn insert(&mut self, path: PathBuf, item: Item) -> Result<(), CopyError> {
        self.take_room_of(&path, &item)?;
        self.items.insert(path, item);
        Ok(())
    }

    fn take_room_of(&mut self, path: &Path, item: &Item) -> Result<(), CopyError> {
        self.take_room(path)?;
        match &item.content {
            Content::Of { path: from, .. } | Content::Name(from) => self.take_room(from),
            Content::Nothing | Content::Text(_) => Ok(()),
        }
    }

    /// Charges a stored path and its entry to the memory budget.
    fn take_room(&mut self, path: &Path) -> Result<(), CopyError> {
        let taken = self.memory.take::<(PathBuf, Item)>(path);
        let full = || io::Error::other("too many files to copy in one instruction");
        taken.map_err(|_| CopyError::at(path)(full()))
    }

    /// Converts entries that share a source inode into hard links. Must be called last, because any
    /// of them could still be overwritten before then.
    pub(in crate::build) fn link(&mut self) {
        let mut first: HashMap<_, PathBuf> = HashMap::new();
        for (path, item) in &mut self.items {
            let Content::Of { origin, identity, .. } = &item.content else { continue };
            let own = (*origin, identity.file());
            if item.kind == FileType::Directory || !self.linked.contains(&own) {
                continue;
            }
            match first.entry(own) {
                Entry::Occupied(first) => item.content = Content::Name(first.get().clone()),
                Entry::Vacant(place) => {
                    place.insert(path.clone());
                }
            }
        }
    }
}

/// Fails if a directory would replace a non-directory, or vice versa.
fn check_kind(path: &Path, is_folder: bool, there: Option<FileType>) -> Result<(), CopyError> {
    match there.map(|kind| kind == FileType::Directory) {
        Some(true) if !is_folder => Err(CopyError::Folder(Path::new("/").join(path))),
        Some(false) if is_folder => Err(CopyError::File(Path::new("/").join(path))),
        _ => Ok(()),
    }
}

#[allow(clippy::unnecessary_cast)] // the stat field types vary by platform
pub(in crate::build) fn modified(stat: &Stat) -> (i64, i64) {
    (stat.st_mtime as i64, stat.st_mtime_nsec as i64)
}
