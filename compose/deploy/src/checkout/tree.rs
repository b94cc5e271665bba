//! The files of a commit. Paths and symlinks are resolved in an index of its archive, never by the
//! kernel.

mod index;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, ErrorKind, Read};
use std::ops::Bound;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use tokio::sync::watch;

/// The path of the repository's root in a project. It is never accessed.
pub(super) const ROOT: &str = "/repository";
/// Maximum number of symlinks in one lookup, as in the kernel.
const MAX_SYMLINKS: usize = 40;
/// Maximum number of bytes that one deploy holds in memory. It can use a file many times.
const MAX_LOADED_BYTES: u64 = 64 << 20;
/// Maximum number of bytes that one deploy hashes or copies.
const MAX_STREAMED_BYTES: u64 = 16 << 30;
/// The cost of visiting an entry, as a number of streamed bytes.
const VISIT_BYTES: u64 = 4096;
/// The start and the maximum size of a pointer file (Git LFS specification, "The Pointer").
const LFS_PREFIX: &[u8] = b"version https://git-lfs.github.com/spec/v1\n";
const MAX_LFS_POINTER_BYTES: u64 = 1024;

pub(super) enum Node {
    Dir,
    File {
        offset: u64,
        size: u64,
        is_executable: bool,
    },
    Symlink(PathBuf),
    Submodule,
    /// A file that is stored with the Git source.
    Secret(Vec<u8>),
}

impl Node {
    pub(super) fn mode(&self) -> u32 {
        match self {
            Self::File { is_executable: false, .. } | Self::Secret(_) => 0o644,
            Self::Symlink(_) => 0o777,
            Self::File { .. } | Self::Dir | Self::Submodule => 0o755,
        }
    }

    /// Returns the size of a regular file.
    pub(super) fn size(&self) -> Option<u64> {
        match self {
            Self::File { size, .. } => Some(*size),
            Self::Secret(data) => Some(data.len() as u64),
            Self::Dir | Self::Symlink(_) | Self::Submodule => None,
        }
    }
}

pub(super) struct Tree {
    archive: OwnedFd,
    /// The entries by absolute path. The contents of a directory follow it directly.
    nodes: BTreeMap<PathBuf, Node>,
    /// The modification time of all files, in Unix seconds. As in a checkout, it is the current time:
    /// with the time of an older commit, a compiler would keep its cached output.
    pub(super) mtime: u64,
    /// The bytes counted toward [`MAX_LOADED_BYTES`].
    loaded: AtomicU64,
    /// The bytes counted toward [`MAX_STREAMED_BYTES`].
    streamed: AtomicU64,
    /// Closed when the deploy is canceled.
    caller: Option<watch::Receiver<()>>,
}

impl Tree {
    pub(super) fn open(archive: OwnedFd, caller: Option<watch::Receiver<()>>) -> io::Result<Self> {
        let nodes = index::read(&archive)?;
        let mtime = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        Ok(Self { archive, nodes, mtime, loaded: 0.into(), streamed: 0.into(), caller })
    }

    /// Forgets the work so far, so that a preview does not use up the limits of the deploy.
    pub(super) fn reset_limits(&self) {
        self.loaded.store(0, Ordering::Relaxed);
        self.streamed.store(0, Ordering::Relaxed);
    }

    /// Adds a file with its parent directories. It replaces a file or symlink of the commit.
    pub(super) fn add_secret(&mut self, path: &Path, data: Vec<u8>) -> io::Result<()> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::IsADirectory)?;
        let parent = self.resolve(parent)?;
        for dir in parent.ancestors().take_while(|dir| dir.starts_with(ROOT)) {
            let node = self.nodes.entry(dir.to_owned()).or_insert(Node::Dir);
            if !matches!(node, Node::Dir) {
                return Err(ErrorKind::NotADirectory.into());
            }
        }
        match self.nodes.insert(parent.join(name), Node::Secret(data)) {
            Some(Node::Dir) => Err(ErrorKind::IsADirectory.into()),
            _ => Ok(()),
        }
    }

    /// Replaces the symlinks and `..` in `path`, which need not exist.
    pub(super) fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let outside = |links: usize| match links {
            0 => io::Error::other("the path is outside the repository"),
            _ => io::Error::other("a symlink points outside the repository"),
        };
        let rest = path.strip_prefix(ROOT).map_err(|_| outside(0))?;

        let mut pending: Vec<OsString> = rest.iter().rev().map(OsString::from).collect();
        let mut current = PathBuf::from(ROOT);
        let mut links = 0;
        while let Some(name) = pending.pop() {
            self.visit()?;
            if name == ".." {
                current.pop();
            } else if name != "." {
                current.push(name);
            }

            if !current.starts_with(ROOT) {
                return Err(outside(links));
            }

            match self.nodes.get(&current) {
                Some(Node::Symlink(_)) if links == MAX_SYMLINKS => {
                    return Err(io::Error::other("too many levels of symlinks"));
                }
                Some(Node::Symlink(target)) => {
                    pending.extend(target.iter().rev().map(OsString::from));
                    links += 1;
                    current.pop();
                }
                // This always fails: a path cannot lead into a submodule.
                Some(node @ Node::Submodule) => self.check_fetched(&current, node)?,
                _ => {}
            }
        }
        Ok(current)
    }

    /// Returns the real path and the entry of a file or directory, following symlinks.
    pub(super) fn find(&self, path: &str) -> io::Result<(&Path, &Node)> {
        let found = self.nodes.get_key_value(&self.resolve(Path::new(path))?);
        let (path, node) = found
            .ok_or_else(|| io::Error::new(ErrorKind::NotFound, "it is not in the repository"))?;
        self.check_fetched(path, node)?;
        Ok((path, node))
    }

    /// Returns the entry at the real path `top` and all entries below it, with relative paths.
    pub(super) fn walk<'a>(&'a self, top: &'a Path) -> impl Iterator<Item = (&'a Path, &'a Node)> {
        let after = self.nodes.range::<Path, _>((Bound::Included(top), Bound::Unbounded));
        after.map_while(move |(path, node)| Some((path.strip_prefix(top).ok()?, node)))
    }

    /// Fails if the commit only refers to the contents of an entry. Using it would silently deploy an
    /// empty directory or a pointer file.
    pub(super) fn check_fetched(&self, path: &Path, node: &Node) -> io::Result<()> {
        self.visit()?;
        let mut start = [0; LFS_PREFIX.len()];
        let kind = match node {
            Node::Submodule => "a submodule",
            Node::File { size: ..MAX_LFS_POINTER_BYTES, .. }
                if self.reader(node)?.read_exact(&mut start).is_ok() && start == LFS_PREFIX =>
            {
                "a Git LFS file"
            }
            _ => return Ok(()),
        };
        let message = format!("{} is {kind}, which a Git source does not fetch", path.display());
        Err(io::Error::new(ErrorKind::Unsupported, message))
    }

    /// Accounts for work on one entry. Fails if the deploy is over its limit or was canceled.
    pub(super) fn visit(&self) -> io::Result<()> {
        self.charge(&self.streamed, VISIT_BYTES, MAX_STREAMED_BYTES)
    }

    /// Accounts for bytes that the deploy holds in memory.
    pub(super) fn reserve(&self, bytes: u64) -> io::Result<()> {
        self.charge(&self.loaded, bytes, MAX_LOADED_BYTES)
    }

    /// Adds `bytes` to `total`. Fails if that exceeds `max`, or if the deploy was canceled.
    fn charge(&self, total: &AtomicU64, bytes: u64, max: u64) -> io::Result<()> {
        if self.caller.as_ref().is_some_and(|caller| caller.has_changed().is_err()) {
            return Err(io::Error::other("the sync was canceled"));
        }
        match total.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) > max {
            true => Err(io::Error::other(format!("the project reads more than {} MiB", max >> 20))),
            false => Ok(()),
        }
    }

    /// Returns the contents of an entry, which are empty unless it is a regular file.
    pub(super) fn reader<'a>(&'a self, node: &'a Node) -> io::Result<Box<dyn Read + 'a>> {
        self.charge(&self.streamed, node.size().unwrap_or(0), MAX_STREAMED_BYTES)?;
        Ok(match node {
            Node::File { offset, size, .. } => {
                Box::new(index::Cursor { archive: &self.archive, position: *offset }.take(*size))
            }
            Node::Secret(data) => Box::new(data.as_slice()),
            Node::Dir | Node::Symlink(_) | Node::Submodule => Box::new(io::empty()),
        })
    }

    /// Reads a regular file of at most `limit` bytes.
    pub(super) fn load(&self, node: &Node, limit: usize) -> io::Result<Vec<u8>> {
        let size = node.size().ok_or(ErrorKind::IsADirectory)?;
        if size > limit as u64 {
            return Err(ErrorKind::FileTooLarge.into());
        }
        self.reserve(size)?;
        let mut data = vec![0; size as usize];
        self.reader(node)?.read_exact(&mut data).map(|()| data)
    }

    /// Writes `entries` as a tar archive whose files belong to root.
    pub(super) fn pack<'a>(
        &self,
        entries: &mut dyn Iterator<Item = (&'a Path, &'a Node)>,
        mtime: u64,
        output: &mut dyn io::Write,
    ) -> io::Result<()> {
        let mut archive = tar::Builder::new(output);
        for (name, node) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_mode(node.mode());
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(mtime);
            header.set_size(node.size().unwrap_or(0));
            header.set_entry_type(match node {
                Node::File { .. } | Node::Secret(_) => tar::EntryType::Regular,
                Node::Symlink(_) => tar::EntryType::Symlink,
                Node::Dir | Node::Submodule => tar::EntryType::Directory,
            });

            match node {
                Node::Symlink(target) => archive.append_link(&mut header, name, target)?,
                _ => archive.append_data(&mut header, name, self.reader(node)?)?,
            }
        }
        archive.finish()
    }
}
