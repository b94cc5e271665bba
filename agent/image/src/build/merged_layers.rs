//! A merged view of image layers that needs no mount. Used for both the source and the destination
//! of a copy.
//!
//! Whiteouts and opaque directories hide entries of lower layers (overlayfs.rst). A build context
//! is a single directory in which they have no special meaning, and its symlinks must not escape
//! it.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FileType, OFlags, ResolveFlags, Stat};
use shoal_files::path_walk::{PathWalk, Step};
use shoal_files::writable_dirs::WritableDirs;
use shoal_files::{MAX_PATH, MemoryBudget, SafeDir, Source, kind, regular};

use crate::layer::{OPAQUE, is_whiteout, xattr_first_byte};

/// Maximum size in bytes of a file that is read into memory, such as a Dockerfile or /etc/passwd.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// Maximum number of directory descriptors open along one path. The image's author controls both
/// the depth and the number of layers.
const MAX_OPEN_DIRS: usize = 1 << 14;
/// Maximum memory in bytes for one directory listing.
const MAX_LISTING_BYTES: usize = 128 << 20;

/// A read-only view of a layer stack or a build context. Clones share the open directories.
#[derive(Clone)]
pub(crate) struct Tree {
    /// The layer directories, topmost first.
    layers: Arc<Vec<SafeDir>>,
    is_context: bool,
    /// The context's directories that containers have had write access to, relative to the context.
    writable_dirs: Arc<WritableDirs>,
}

/// A merged directory: the open directory in each contributing layer, with that layer's index.
#[derive(Clone)]
pub(super) struct Dir {
    /// (layer index, directory) for each layer that contributes to this directory.
    parts: Vec<(usize, Arc<SafeDir>)>,
    is_context: bool,
    /// The number of descriptors held by this directory and its ancestors.
    open: usize,
}

/// An entry in a tree.
#[derive(Clone)]
pub(super) struct TreeEntry {
    /// The index of the layer that provides the entry.
    pub(super) layer: usize,
    pub(super) stat: Stat,
}

/// The result of resolving a path.
pub(super) struct ResolvedPath {
    /// The path relative to the root, with the symlinks in its existing components resolved.
    pub(super) path: PathBuf,
    pub(super) found: Option<TreeEntry>,
    /// The open directory, if the entry is a directory.
    pub(super) dir: Option<Dir>,
}

impl Tree {
    /// Opens a stack of layer directories, topmost first.
    pub(super) fn from_layers(dirs: &[PathBuf]) -> io::Result<Self> {
        let layers = dirs.iter().map(|dir| SafeDir::from_path(dir)).collect::<io::Result<_>>()?;
        Ok(Self { layers: Arc::new(layers), ..Self::empty() })
    }

    /// Creates an empty tree.
    pub(super) fn empty() -> Self {
        Self { layers: Arc::default(), is_context: false, writable_dirs: Arc::default() }
    }

    /// Returns whether both trees are clones of one tree.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.layers, &other.layers)
    }

    /// Creates a tree for a build context directory.
    pub(super) fn from_context(dir: SafeDir) -> Self {
        Self { layers: Arc::new(vec![dir]), is_context: true, ..Self::empty() }
    }

    /// Forbids symlinks in the `writable_dirs` directories from escaping them or reaching their
    /// guarded paths.
    pub(super) fn with_writable_dirs(self, writable_dirs: WritableDirs) -> Self {
        Self { writable_dirs: Arc::new(writable_dirs), ..self }
    }

    pub(super) fn root(&self) -> io::Result<Dir> {
        let reopen = |layer: &SafeDir| layer.open_dir_nofollow(Path::new("")).map(Arc::new);
        let parts = self.layers.iter().map(reopen).enumerate();
        let parts = parts.map(|(number, part)| Ok((number, part?))).collect::<io::Result<_>>()?;
        Ok(Dir { parts, is_context: self.is_context, open: self.layers.len() })
    }

    /// Opens the file at a symlink-free path in `layer`. Returns `None` if it is no longer a
    /// regular file.
    pub(super) fn file(&self, layer: usize, path: &Path) -> io::Result<Option<File>> {
        let dir = &self.layers[layer];
        let how = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        match self.is_context {
            // An attacker may have swapped in a device, and opening a device can have side effects.
            true => dir.resolve_file_checked(path, how),
            // Layers are immutable.
            false => regular(dir.resolve(path, OFlags::RDONLY | OFlags::NOCTTY, how)?),
        }
    }

    /// Reads the target of the symlink at `path` in `layer`.
    pub(super) fn read_link(&self, layer: usize, path: &Path) -> io::Result<PathBuf> {
        let (dir, name) = shoal_files::split(path);
        self.layers[layer].open_dir_nofollow(dir)?.read_link(name)
    }

    /// Opens the entry at `path` in `layer` according to its file type.
    pub(super) fn source(&self, layer: usize, path: &Path, kind: FileType) -> io::Result<Source> {
        Ok(match kind {
            FileType::RegularFile => Source::file(self.file(layer, path)?),
            FileType::Directory => Source::Dir(self.layers[layer].open_dir_nofollow(path)?),
            FileType::Symlink => Source::Symlink(self.read_link(layer, path)?),
            _ => Source::Special,
        })
    }

    /// Reads a Dockerfile or an ignore file. Returns `None` if it does not exist.
    pub(super) fn read_to_string(&self, path: &Path) -> io::Result<Option<String>> {
        self.read(path)?.as_deref().map(shoal_dockerfile::decode).transpose()
    }

    /// Reads a small file. Returns `None` if it does not exist.
    pub(super) fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let resolved = self.root()?.resolve(path, self, true)?;
        let Some(found) = resolved.found else { return Ok(None) };
        // Opening a device can have side effects.
        let is_regular = kind(&found.stat) == FileType::RegularFile;
        let file = if is_regular { self.file(found.layer, &resolved.path)? } else { None };
        let file = file.ok_or_else(|| io::Error::other("not a regular file"))?;
        let mut text = Vec::new();
        if file.take(MAX_FILE_BYTES + 1).read_to_end(&mut text)? as u64 > MAX_FILE_BYTES {
            let message = format!("the file is larger than {} MiB", MAX_FILE_BYTES >> 20);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
        }
        Ok(Some(text))
    }
}

impl Dir {
    /// Looks up `name`, honoring whiteouts.
    pub(super) fn lookup(&self, name: &OsStr) -> io::Result<Option<TreeEntry>> {
        for (layer, part) in &self.parts {
            match ignore_missing(part.lstat(name))? {
                Some(stat) if !self.is_context && is_whiteout(&stat) => return Ok(None),
                Some(stat) => return Ok(Some(TreeEntry { layer: *layer, stat })),
                None => {}
            }
        }
        Ok(None)
    }

    /// Returns the directory's metadata, or `None` for the root of an empty tree.
    pub(super) fn stat(&self) -> io::Result<Option<TreeEntry>> {
        let Some((layer, part)) = self.parts.first() else { return Ok(None) };
        Ok(Some(TreeEntry { layer: *layer, stat: part.stat()? }))
    }

    /// Opens the subdirectory `name`.
    pub(super) fn enter(&self, name: &OsStr) -> io::Result<Self> {
        let mut parts = Vec::new();
        for (layer, part) in &self.parts {
            let Some(stat) = ignore_missing(part.lstat(name))? else { continue };
            // Any non-directory hides the lower layers.
            if kind(&stat) != FileType::Directory {
                break;
            }
            let dir = part.open_dir_nofollow(Path::new(name))?;
            let is_opaque = !self.is_context && xattr_first_byte(&dir, OPAQUE)? == Some(b'y');
            parts.push((*layer, Arc::new(dir)));
            if is_opaque {
                break;
            }
        }

        let open = self.open + parts.len();
        if parts.is_empty() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        if open > MAX_OPEN_DIRS {
            return Err(io::Error::other(
                "directories are nested too deeply across too many layers",
            ));
        }
        Ok(Self { parts, is_context: self.is_context, open })
    }

    /// Returns the sorted names of the visible entries.
    pub(super) fn names(&self) -> io::Result<Vec<OsString>> {
        // Whether each name is visible. The topmost layer that has the name decides.
        let mut names: BTreeMap<OsString, bool> = BTreeMap::new();
        let mut memory = MemoryBudget::new(MAX_LISTING_BYTES);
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
                    && ignore_missing(part.lstat(name))?.is_some_and(|stat| is_whiteout(&stat));
                let reserved = memory.reserve::<(OsString, bool)>(Path::new(name));
                reserved.map_err(|_| io::Error::other("too many files in one directory"))?;
                names.insert(name.to_owned(), !hides);
            }
        }

        Ok(names.into_iter().filter_map(|(name, is_visible)| is_visible.then_some(name)).collect())
    }

    /// Resolves `path` with this directory as the root. In an image, symlinks are confined to the
    /// root. In a context, escaping the root is an error.
    ///
    /// # Errors
    ///
    /// Fails if a component is not a directory, there are too many symlinks, a symlink escapes, or
    /// the path is too long, whether or not it exists.
    pub(super) fn resolve(
        &self,
        path: &Path,
        tree: &Tree,
        follow_last: bool,
    ) -> io::Result<ResolvedPath> {
        let mut links = Vec::new();
        let resolved = self.walk(path, tree, follow_last, &mut links)?;
        match links.iter().find(|link| !tree.writable_dirs.allows_symlink(link, &resolved.path)) {
            None => Ok(resolved),
            Some(link) => Err(io::Error::other(format!(
                "refusing to follow symlink {}: it is in a directory that a container could \
                 write to and points to a path that the container could not access; if you \
                 created the symlink, use its target instead",
                link.display()
            ))),
        }
    }

    /// Resolves `path` and appends the symlinks it follows to `links`.
    fn walk(
        &self,
        path: &Path,
        tree: &Tree,
        follow_last: bool,
        links: &mut Vec<PathBuf>,
    ) -> io::Result<ResolvedPath> {
        let mut remaining = PathWalk::new(path);
        let mut entered: Vec<(OsString, Self)> = Vec::new();
        while let Some(step) = remaining.next() {
            let Step::Name(name) = step else {
                if step == Step::Root {
                    entered.clear();
                } else if entered.pop().is_none() && self.is_context {
                    return Err(io::Error::other("path leads out of the context"));
                }
                continue;
            };

            let dir = entered.last().map_or(self, |(_, dir)| dir);
            let mut path: PathBuf = entered.iter().map(|(name, _)| name).chain([&name]).collect();
            check_path_length(&path)?;
            let Some(found) = dir.lookup(&name)? else {
                // The remaining components do not exist, so resolve them lexically.
                for step in remaining {
                    if step == Step::Parent {
                        path.pop();
                    } else {
                        path.push(step.as_os_str());
                        check_path_length(&path)?;
                    }
                }
                return Ok(ResolvedPath { path, found: None, dir: None });
            };

            match kind(&found.stat) {
                FileType::Directory => {
                    let inner = dir.enter(&name)?;
                    entered.push((name, inner));
                }
                FileType::Symlink if follow_last || !remaining.is_finished() => {
                    let target = tree.read_link(found.layer, &path)?;
                    remaining.follow(&target)?;
                    if target.is_absolute() && self.is_context {
                        let message =
                            format!("symlink {} points out of the context", path.display());
                        return Err(io::Error::other(message));
                    }
                    links.push(path);
                }
                _ if remaining.is_finished() => {
                    return Ok(ResolvedPath { path, found: Some(found), dir: None });
                }
                _ => return Err(io::ErrorKind::NotADirectory.into()),
            }
        }

        let path = entered.iter().map(|(name, _)| name).collect();
        let dir = entered.pop().map_or_else(|| self.clone(), |(_, dir)| dir);
        Ok(ResolvedPath { path, found: dir.stat()?, dir: Some(dir) })
    }
}

/// Fails if `path` exceeds the maximum path length.
pub(super) fn check_path_length(path: &Path) -> io::Result<()> {
    if path.as_os_str().len() <= MAX_PATH {
        return Ok(());
    }
    let message = format!("path is longer than {MAX_PATH} bytes");
    Err(io::Error::new(io::ErrorKind::InvalidFilename, message))
}

fn ignore_missing<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
