//! What a COPY or an ADD puts into its layer. It is decided first, from what is to be copied and what is at its
//! destination, and done afterwards: the decision is all that the layer depends on, so it is the step's key, and a
//! base that has changed elsewhere makes no difference.
//!
//! Here is what can stand where; `copy` fills a plan, `key` gives its key, and `write` makes the layer.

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

/// Bytes that a plan may take: that of some two million files.
const ROOM: usize = 1 << 30;
/// Of folders that nobody has said anything about.
const FOLDER: u32 = 0o755;
/// What folders can have by `--chmod`.
const PERMISSIONS: u32 = 0o777;

/// How all files of a step are copied.
#[derive(Debug, Clone, Default)]
pub(in crate::build) struct Manner {
    /// `--chown`; none: the sources' own.
    pub(in crate::build) owner: Option<(u32, u32)>,
    pub(in crate::build) chmod: Option<Chmod>,
}

/// Where files come from.
#[derive(Clone)]
pub(in crate::build) struct Origin {
    pub(in crate::build) tree: Tree,
    /// Owners and attributes are the image's business, not the host's that has a context.
    pub(in crate::build) keeps_owners: bool,
    /// Whatever is in the way goes, as for an archive that is unpacked; only folders are joined.
    pub(in crate::build) replaces: bool,
}

/// One thing of the layer's.
#[derive(Debug, Clone)]
pub(in crate::build) struct Item {
    pub(in crate::build) kind: FileType,
    pub(in crate::build) mode: u32,
    pub(in crate::build) owner: (u32, u32),
    /// Seconds and nanoseconds.
    pub(in crate::build) modified: (i64, i64),
    pub(in crate::build) device: u64,
    pub(in crate::build) size: u64,
    pub(in crate::build) content: Content,
}

#[derive(Debug, Clone)]
pub(in crate::build) enum Content {
    /// A folder that only has to be there.
    Nothing,
    /// As something of an origin's.
    Of { origin: usize, layer: usize, path: PathBuf, identity: Identity },
    /// Another name of a file of this layer's, which comes before it ([`Plan::link`]).
    Name(PathBuf),
    /// A text of the Dockerfile's.
    Text(Arc<[u8]>),
}

/// A layer that is still to be made.
pub(in crate::build) struct Plan {
    /// By path from the root; folders come before what is in them.
    pub(in crate::build) items: BTreeMap<PathBuf, Item>,
    /// The first is the image that is copied to.
    pub(in crate::build) origins: Vec<Origin>,
    /// Files with several names, by origin, device and inode.
    linked: HashSet<(usize, (u64, u64))>,
    /// What is copied to.
    root: Dir,
    memory: Memory,
    stop: Stop,
    /// For what has no time of its own.
    pub(in crate::build) now: i64,
    /// Of what its files, links and folders hold, by their numbers among the items, once they are known.
    pub(in crate::build) sums: OnceLock<HashMap<usize, Sum>>,
}

impl Plan {
    /// An empty one for an image; none: whatever is below the layer (`--link`).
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

    /// Whether the layer would change anything of the image.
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

    /// A folder that is made on the way to something.
    pub(in crate::build) fn made(&self, manner: &Manner, modified: (i64, i64)) -> Item {
        Item {
            kind: FileType::Directory,
            // As BuildKit has it: what is symbolic changes rights, and here there are none yet.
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

    /// Where a destination leads by the image's links, and whether it is a folder: it ends in a slash, or there
    /// is one.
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

    /// What the image has at a path without links.
    pub(in crate::build) fn beneath(&self, path: &Path) -> Result<Place, CopyError> {
        match self.root.resolve(path, &self.origins[0].tree, false) {
            // Nothing is below a file.
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                Ok(Place { path: path.to_owned(), found: None, dir: None })
            }
            place => place.map_err(CopyError::at(path)),
        }
    }

    /// Sees that the layer has a folder with those that it is in. Those of the image stay as they are.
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

    /// What kind of file the image has at a path without links.
    pub(in crate::build) fn there(&self, path: &Path) -> Result<Option<FileType>, CopyError> {
        Ok(self.beneath(path)?.found.map(|found| kind(&found.stat)))
    }

    /// A folder and what is none can't take each other's place.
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
        // Without who listens there it is an empty file, as BuildKit has it.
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

    /// Puts a copy in its place, unless that is another kind of thing.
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
            // For its name, which `link` remembers.
            self.take_room(&path)?;
            self.linked.insert((origin, Identity::of(&found.stat).file()));
        }
        self.take_room_of(&path, &item)?;
        // To find a path among thousands takes as long as the kernel does to find a file: once is enough.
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

    /// Takes away what is in a folder whose place a file takes.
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

    /// For a path that is remembered, with what belongs to it.
    fn take_room(&mut self, path: &Path) -> Result<(), CopyError> {
        let taken = self.memory.take::<(PathBuf, Item)>(path);
        let full = || io::Error::other("there are too many files to copy at once");
        taken.map_err(|_| CopyError::at(path)(full()))
    }

    /// Says of files with several names that they are one. That comes last: until then, another file can take the place
    /// of any of them.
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

/// Whether a file or folder can take the place of what is there: a folder and what is none can't.
fn check_kind(path: &Path, is_folder: bool, there: Option<FileType>) -> Result<(), CopyError> {
    match there.map(|kind| kind == FileType::Directory) {
        Some(true) if !is_folder => Err(CopyError::Folder(Path::new("/").join(path))),
        Some(false) if is_folder => Err(CopyError::File(Path::new("/").join(path))),
        _ => Ok(()),
    }
}

#[allow(clippy::unnecessary_cast)] // they differ between machines
pub(in crate::build) fn modified(stat: &Stat) -> (i64, i64) {
    (stat.st_mtime as i64, stat.st_mtime_nsec as i64)
}
