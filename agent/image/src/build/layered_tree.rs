//! Files as they are seen through layers, without a mount: those that a step copies, and those that it copies to.
//!
//! A layer hides names of the ones below by whiteouts and opaque folders (kernel's overlayfs.rst). A context is one
//! folder, in which neither means anything, and whose links lead nowhere else.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FileType, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;
use shoal_files::writable_dirs::Written;
use shoal_files::{Folder, MAX_PATH, Memory, Source, kind, regular};

use crate::layer::{OPAQUE, attribute, is_whiteout};

/// As the kernel follows.
const MOST_LINKS: usize = 40;
/// Longest text that is read: a Dockerfile, /etc/passwd.
const MOST_TEXT: u64 = 4 << 20;
/// Folders that are open on the way to one: how deep they lie in each other, and in how many layers, is up to
/// whoever has made them.
const MOST_OPEN: usize = 1 << 14;
/// Bytes that the names of one folder may take.
const MOST_NAMES: usize = 128 << 20;

/// Files to copy from or to; clones share them.
#[derive(Clone)]
pub(crate) struct Tree {
    /// The topmost first.
    layers: Arc<Vec<Folder>>,
    is_context: bool,
    /// The folders of a context that containers have had, by their paths in it.
    written: Arc<Written>,
}

/// A folder of a tree's: the same one in each layer that has a part of it, with the layer's number.
#[derive(Clone)]
pub(super) struct Dir {
    parts: Vec<(usize, Arc<Folder>)>,
    is_context: bool,
    /// Its parts, and those of the folders that it is in.
    open: usize,
}

/// Something in a tree.
#[derive(Clone)]
pub(super) struct Found {
    /// The layer that it is seen of.
    pub(super) layer: usize,
    pub(super) stat: Stat,
}

/// Where a path leads.
pub(super) struct Place {
    /// From the root and without links, as far as there is anything.
    pub(super) path: PathBuf,
    pub(super) found: Option<Found>,
    /// The same to look into, when it is a folder.
    pub(super) dir: Option<Dir>,
}

impl Tree {
    /// Layers' folders, the topmost first.
    pub(super) fn of_layers(folders: &[PathBuf]) -> io::Result<Self> {
        let layers = folders.iter().map(|folder| Folder::at(folder)).collect::<io::Result<_>>()?;
        Ok(Self { layers: Arc::new(layers), ..Self::empty() })
    }

    /// Nothing at all.
    pub(super) fn empty() -> Self {
        Self { layers: Arc::default(), is_context: false, written: Arc::default() }
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.layers, &other.layers)
    }

    /// A folder by itself.
    pub(super) fn of_context(folder: Folder) -> Self {
        Self { layers: Arc::new(vec![folder]), is_context: true, ..Self::empty() }
    }

    /// The same where no link leads out of these folders of its, nor to what is guarded in them.
    pub(super) fn with_written(self, written: Written) -> Self {
        Self { written: Arc::new(written), ..self }
    }

    pub(super) fn root(&self) -> io::Result<Dir> {
        let own = |layer: &Folder| layer.plain(Path::new("")).map(Arc::new);
        let parts = self.layers.iter().map(own).enumerate();
        let parts = parts.map(|(number, part)| Ok((number, part?))).collect::<io::Result<_>>()?;
        Ok(Dir { parts, is_context: self.is_context, open: self.layers.len() })
    }

    /// A regular file that was found in a layer at a path without links; none when it is another kind of file
    /// by now.
    pub(super) fn file(&self, layer: usize, path: &Path) -> io::Result<Option<File>> {
        let (folder, how) =
            (&self.layers[layer], ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS);
        match self.is_context {
            // Somebody may have put a device there, and to open one may do something.
            true => folder.regular_of_host(path, how),
            // Nobody changes layers.
            false => regular(folder.resolve(path, OFlags::RDONLY | OFlags::NOCTTY, how)?),
        }
    }

    /// What a link says that was found so.
    pub(super) fn link(&self, layer: usize, path: &Path) -> io::Result<PathBuf> {
        let (folder, name) = shoal_files::split(path);
        self.layers[layer].plain(folder)?.link(name)
    }

    /// What there is to read of something that was found so.
    pub(super) fn source(&self, layer: usize, path: &Path, kind: FileType) -> io::Result<Source> {
        Ok(match kind {
            FileType::RegularFile => Source::file(self.file(layer, path)?),
            FileType::Directory => Source::Folder(self.layers[layer].plain(path)?),
            FileType::Symlink => Source::Link(self.link(layer, path)?),
            _ => Source::Special,
        })
    }

    /// A text; none when there is no such file.
    pub(super) fn text(&self, path: &Path) -> io::Result<Option<String>> {
        let text = self.bytes(path)?.map(String::from_utf8).transpose();
        text.map_err(|_| io::Error::other("it is not UTF-8"))
    }

    /// A text in any encoding.
    pub(super) fn bytes(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let place = self.root()?.resolve(path, self, true)?;
        let Some(found) = place.found else { return Ok(None) };
        // To open a device may do something.
        let is_regular = kind(&found.stat) == FileType::RegularFile;
        let file = if is_regular { self.file(found.layer, &place.path)? } else { None };
        let file = file.ok_or_else(|| io::Error::other("it is no file"))?;
        let mut text = Vec::new();
        if file.take(MOST_TEXT + 1).read_to_end(&mut text)? as u64 > MOST_TEXT {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        Ok(Some(text))
    }
}

impl Dir {
    /// What a name is.
    pub(super) fn look(&self, name: &OsStr) -> io::Result<Option<Found>> {
        for (layer, part) in &self.parts {
            match there(part.look(name))? {
                Some(stat) if !self.is_context && is_whiteout(&stat) => return Ok(None),
                Some(stat) => return Ok(Some(Found { layer: *layer, stat })),
                None => {}
            }
        }
        Ok(None)
    }

    /// The folder itself; none for the root of nothing.
    pub(super) fn stat(&self) -> io::Result<Option<Found>> {
        let Some((layer, part)) = self.parts.first() else { return Ok(None) };
        Ok(Some(Found { layer: *layer, stat: part.stat()? }))
    }

    /// A folder in it.
    pub(super) fn enter(&self, name: &OsStr) -> io::Result<Self> {
        let mut parts = Vec::new();
        for (layer, part) in &self.parts {
            let Some(stat) = there(part.look(name))? else { continue };
            // Whatever it is, it hides what lies below.
            if kind(&stat) != FileType::Directory {
                break;
            }
            let folder = part.plain(Path::new(name))?;
            let is_opaque = !self.is_context && attribute(&folder, OPAQUE)? == Some(b'y');
            parts.push((*layer, Arc::new(folder)));
            if is_opaque {
                break;
            }
        }
        let open = self.open + parts.len();
        match parts.is_empty() {
            true => Err(io::ErrorKind::NotADirectory.into()),
            false if open > MOST_OPEN => {
                Err(io::Error::other("too many folders lie in each other, in too many layers"))
            }
            false => Ok(Self { parts, is_context: self.is_context, open }),
        }
    }

    /// The names in it, in order.
    pub(super) fn names(&self) -> io::Result<Vec<OsString>> {
        let mut names: BTreeMap<OsString, bool> = BTreeMap::new();
        let mut memory = Memory::new(MOST_NAMES);
        for (_, part) in &self.parts {
            for entry in rustix::fs::Dir::read_from(part)? {
                let entry = entry?;
                let name = OsStr::from_bytes(entry.file_name().to_bytes());
                if name == "." || name == ".." || names.contains_key(name) {
                    continue;
                }
                let may_hide =
                    matches!(entry.file_type(), FileType::CharacterDevice | FileType::Unknown);
                let hides = !self.is_context
                    && may_hide
                    && there(part.look(name))?.is_some_and(|stat| is_whiteout(&stat));
                let taken = memory.take::<(OsString, bool)>(Path::new(name));
                taken.map_err(|_| io::Error::other("there are too many files in one folder"))?;
                names.insert(name.to_owned(), !hides);
            }
        }
        Ok(names.into_iter().filter_map(|(name, is_seen)| is_seen.then_some(name)).collect())
    }

    /// Follows a path from here, the root. Links end at the root of an image; in a context none leads out.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotADirectory`] on the way, too many links, links that lead out, and a path that is longer
    /// than any can be, there or not.
    pub(super) fn resolve(&self, path: &Path, tree: &Tree, follow_last: bool) -> io::Result<Place> {
        let mut links = Vec::new();
        let place = self.walk(path, tree, follow_last, &mut links)?;
        match links.iter().find(|link| !tree.written.lets_lead(link, &place.path)) {
            None => Ok(place),
            Some(link) => Err(io::Error::other(format!(
                "the link {} leads out of a folder that a container has had, or to a part of it that was kept from it; \
                 if the link is yours, name what it leads to",
                link.display()
            ))),
        }
    }

    /// `links`: those that were followed.
    fn walk(
        &self,
        path: &Path,
        tree: &Tree,
        follow_last: bool,
        links: &mut Vec<PathBuf>,
    ) -> io::Result<Place> {
        let mut todo: VecDeque<OsString> = parts(path).collect();
        let mut at: Vec<(OsString, Self)> = Vec::new();
        while let Some(name) = todo.pop_front() {
            if name == ".." {
                if at.pop().is_none() && self.is_context {
                    return Err(io::Error::other("it leads out of the context"));
                }
                continue;
            }
            let dir = at.last().map_or(self, |(_, dir)| dir);
            let mut path: PathBuf = at.iter().map(|(name, _)| name).chain([&name]).collect();
            fits(&path)?;
            let Some(found) = dir.look(&name)? else {
                // Nothing is there, so neither are links.
                for name in todo {
                    if name == ".." {
                        path.pop();
                    } else {
                        path.push(name);
                        fits(&path)?;
                    }
                }
                return Ok(Place { path, found: None, dir: None });
            };
            match kind(&found.stat) {
                FileType::Directory => {
                    let inner = dir.enter(&name)?;
                    at.push((name, inner));
                }
                FileType::Symlink if follow_last || !todo.is_empty() => {
                    links.push(path.clone());
                    if links.len() > MOST_LINKS {
                        return Err(Errno::LOOP.into());
                    }
                    let target = tree.link(found.layer, &path)?;
                    if target.is_absolute() {
                        if self.is_context {
                            let why = format!("{} is a link out of the context", path.display());
                            return Err(io::Error::other(why));
                        }
                        at.clear();
                    }
                    parts(&target).rev().for_each(|part| todo.push_front(part));
                }
                _ if todo.is_empty() => return Ok(Place { path, found: Some(found), dir: None }),
                _ => return Err(io::ErrorKind::NotADirectory.into()),
            }
        }
        let path = at.iter().map(|(name, _)| name).collect();
        let dir = at.pop().map_or_else(|| self.clone(), |(_, dir)| dir);
        Ok(Place { path, found: dir.stat()?, dir: Some(dir) })
    }
}

/// Refuses a path that is longer than any can be.
pub(super) fn fits(path: &Path) -> io::Result<()> {
    if path.as_os_str().len() <= MAX_PATH {
        return Ok(());
    }
    let why = format!("a path has {MAX_PATH} bytes at the most");
    Err(io::Error::new(io::ErrorKind::InvalidFilename, why))
}

/// Names and `..` of a path.
fn parts(path: &Path) -> impl DoubleEndedIterator<Item = OsString> {
    path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some(OsString::from("..")),
        _ => None,
    })
}

fn there<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
