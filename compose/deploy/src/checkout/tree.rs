//! The files of a commit. Paths and symlinks are resolved in an index of its archive, never by the
//! kernel.

mod index;
mod observer;
mod recall;
mod scan;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, ErrorKind, Read};
use std::ops::Bound;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use sha2::{Digest, Sha256};
use shoal_lock::Mutex;
use shoal_proto::api::git_source::DEFAULT_FETCH_LIMIT;
use shoal_proto::git_lfs::{LfsFile, LfsObject, MAX_POINTER_BYTES, POINTER_PREFIX};
use shoal_proto::spec::size::in_whole_units;

pub(super) use self::observer::{Observer, Unfetched};
use self::recall::Recalled;
pub(super) use self::scan::Listing;
use self::scan::Scans;
use crate::project_mounts::HashWriter;

/// The path of the repository's root in a project. It is never accessed.
pub(super) const ROOT: &str = "/repository";
/// Maximum number of symlinks in one lookup, as in the kernel.
const MAX_SYMLINKS: usize = 40;
/// Maximum number of bytes that one deploy holds in memory. It can use a file many times.
const MAX_LOADED_BYTES: u64 = 64 << 20;
/// Maximum number of bytes that one deploy hashes or copies. Grows with the fetch limit.
const MAX_STREAMED_BYTES: u64 = 16 << 30;
/// Maximum number of entries. Grows with the fetch limit, up to [`MAX_RAISED_ENTRIES`].
const MAX_ENTRIES: u64 = 100_000;
const MAX_RAISED_ENTRIES: u64 = 500_000;
/// The cost of visiting an entry, as a number of streamed bytes.
const VISIT_BYTES: u64 = 4096;
const NOT_EXPORTED: &str = "a part of the commit that was not exported";

pub(super) enum Node {
    Dir,
    File {
        offset: u64,
        size: u64,
        is_executable: bool,
    },
    Symlink(PathBuf),
    Submodule,
    /// A file or directory of the commit that has not been exported yet.
    Deferred,
    /// A file that is stored with the Git source.
    Secret(Vec<u8>),
}

impl Node {
    pub(super) fn mode(&self) -> u32 {
        match self {
            Self::File { is_executable: false, .. } | Self::Secret(_) => 0o644,
            Self::Symlink(_) => 0o777,
            Self::File { .. } | Self::Dir | Self::Submodule | Self::Deferred => 0o755,
        }
    }

    /// Returns the size of a regular file.
    pub(super) fn size(&self) -> Option<u64> {
        match self {
            Self::File { size, .. } => Some(*size),
            Self::Secret(data) => Some(data.len() as u64),
            Self::Dir | Self::Symlink(_) | Self::Submodule | Self::Deferred => None,
        }
    }
}

/// A file's offset in the archive, and the bytes that were hashed before its contents.
type HashKey = (u64, Vec<u8>);

pub(super) struct Tree {
    archive: OwnedFd,
    /// The entries by absolute path. The contents of a directory follow it directly.
    nodes: BTreeMap<PathBuf, Node>,
    /// For some directories, a text that changes with any of their committed files.
    versions: BTreeMap<PathBuf, PathBuf>,
    secret_paths: Vec<PathBuf>,
    /// The modification time of all files, in Unix seconds. As in a checkout, it is the current time:
    /// with the time of an older commit, a compiler would keep its cached output.
    pub(super) mtime: u64,
    /// The bytes counted toward [`MAX_LOADED_BYTES`].
    loaded: AtomicU64,
    /// The bytes counted toward [`MAX_STREAMED_BYTES`].
    streamed: AtomicU64,
    max_streamed: u64,
    /// The results of [`Self::hash`]. A sync needs each for its inputs, its plan and its deploy.
    hashes: Mutex<BTreeMap<HashKey, [u8; 32]>>,
    scans: Scans,
    recalled: Recalled,
    observer: Option<Observer>,
}

impl Tree {
    /// Indexes `archive`. The trial process has no `observer`, and leaves the source's limits to the
    /// agent.
    pub(super) fn open(archive: OwnedFd, observer: Option<Observer>) -> io::Result<Self> {
        let fetch_limit = observer.as_ref().map_or(u64::MAX, |observer| observer.fetch_limit);
        let scale = fetch_limit.div_ceil(DEFAULT_FETCH_LIMIT);
        let max_entries = MAX_ENTRIES.saturating_mul(scale).min(MAX_RAISED_ENTRIES);
        let max_streamed = MAX_STREAMED_BYTES.saturating_mul(scale);

        let index::Index { nodes, versions } = index::read(&archive, max_entries as usize)?;
        let mtime = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        Ok(Self {
            archive,
            nodes,
            versions,
            secret_paths: Vec::new(),
            mtime,
            loaded: 0.into(),
            streamed: 0.into(),
            max_streamed,
            hashes: Mutex::default(),
            scans: Scans::default(),
            recalled: Recalled::default(),
            observer,
        })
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
        let path = parent.join(name);
        self.secret_paths.push(path.clone());
        match self.nodes.insert(path.clone(), Node::Secret(data)) {
            Some(Node::Dir) => Err(ErrorKind::IsADirectory.into()),
            // It may be a directory.
            Some(Node::Deferred) => self.check_fetched(&path, &Node::Deferred),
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
                // So does this. It asks for as much of the path as is known without resolving it.
                Some(node @ Node::Deferred) => {
                    let names = pending.iter().rev().filter(|name| *name != ".");
                    let mut wanted = current.clone();
                    wanted.extend(names.take_while(|name| *name != ".."));
                    self.check_fetched(&wanted, node)?;
                }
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

    /// Returns the entry at the real path `path`.
    pub(super) fn get(&self, path: &Path) -> Option<&Node> {
        self.nodes.get(path)
    }

    /// Returns the entry at the real path `top` and all entries below it, with relative paths.
    pub(super) fn walk<'a>(&'a self, top: &'a Path) -> impl Iterator<Item = (&'a Path, &'a Node)> {
        let after = self.nodes.range::<Path, _>((Bound::Included(top), Bound::Unbounded));
        after.map_while(move |(path, node)| Some((path.strip_prefix(top).ok()?, node)))
    }

    /// Fails if the commit only refers to the contents of an entry, and tells the observer. Using it
    /// would silently deploy an empty directory or a pointer file.
    pub(super) fn check_fetched(&self, path: &Path, node: &Node) -> io::Result<()> {
        let Some(entry) = self.unfetched(path, node)? else { return Ok(()) };
        let kind = match entry {
            Unfetched::Submodule => "a submodule that was not fetched",
            Unfetched::Deferred => NOT_EXPORTED,
            Unfetched::LfsFile(_) => "a Git LFS file that was not fetched",
            Unfetched::InvalidPointer => "a Git LFS file whose pointer is not supported",
        };
        if let Some(observer) = &self.observer {
            observer.want(path, entry);
        }
        Err(io::Error::new(ErrorKind::Unsupported, format!("{} is {kind}", path.display())))
    }

    /// Describes the entry at the real path `path`, if the archive lacks its contents.
    pub(super) fn unfetched(&self, path: &Path, node: &Node) -> io::Result<Option<Unfetched>> {
        self.visit()?;
        let mut data = Vec::new();
        match node {
            Node::Submodule => return Ok(Some(Unfetched::Submodule)),
            Node::Deferred => return Ok(Some(Unfetched::Deferred)),
            Node::File { size, .. } if *size < MAX_POINTER_BYTES => {
                data.resize(*size as usize, 0);
                self.reader(node)?.read_exact(&mut data)?;
            }
            _ => {}
        }
        if !data.starts_with(POINTER_PREFIX.as_bytes()) {
            return Ok(None);
        }

        let path = path.strip_prefix(ROOT).unwrap_or(path).to_owned();
        Ok(Some(match LfsObject::parse(&String::from_utf8_lossy(&data)) {
            Some(object) => Unfetched::LfsFile(LfsFile { path, mode: node.mode(), object }),
            None => Unfetched::InvalidPointer,
        }))
    }

    /// Accounts for work on one entry. Fails if the deploy is over its limit or was canceled.
    pub(super) fn visit(&self) -> io::Result<()> {
        self.charge(&self.streamed, VISIT_BYTES, self.max_streamed)
    }

    /// Accounts for bytes that the deploy holds in memory.
    pub(super) fn reserve(&self, bytes: u64) -> io::Result<()> {
        self.charge(&self.loaded, bytes, MAX_LOADED_BYTES)
    }

    /// Adds `bytes` to `total`. Fails if that exceeds `max`, or if the deploy was canceled.
    fn charge(&self, total: &AtomicU64, bytes: u64, max: u64) -> io::Result<()> {
        if self.observer.as_ref().is_some_and(Observer::is_canceled) {
            return Err(io::Error::other("the sync was canceled"));
        }
        match total.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) > max {
            true => Err(io::Error::other(format!("the project reads more than {} MiB", max >> 20))),
            false => Ok(()),
        }
    }

    /// Returns the contents of an entry, which are empty unless it is a regular file.
    pub(super) fn reader<'a>(&'a self, node: &'a Node) -> io::Result<Box<dyn Read + 'a>> {
        self.charge(&self.streamed, node.size().unwrap_or(0), self.max_streamed)?;
        Ok(match node {
            Node::File { offset, size, .. } => {
                Box::new(index::Cursor { archive: &self.archive, position: *offset }.take(*size))
            }
            Node::Secret(data) => Box::new(data.as_slice()),
            Node::Dir | Node::Symlink(_) | Node::Submodule => Box::new(io::empty()),
            Node::Deferred => return Err(io::Error::other(format!("it has {NOT_EXPORTED}"))),
        })
    }

    /// Returns the SHA-256 of `prefix` followed by the contents or the target of an entry. A committed
    /// file is read only for the first call.
    pub(super) fn hash(&self, prefix: &[u8], node: &Node) -> io::Result<[u8; 32]> {
        let Node::File { offset, size, .. } = node else { return self.read_hash(prefix, node) };
        let key = (*offset, prefix.to_vec());
        let known = self.hashes.lock().get(&key).copied();
        if let Some(hash) = known {
            self.charge(&self.streamed, VISIT_BYTES.min(*size), self.max_streamed)?;
            return Ok(hash);
        }

        let hash = self.read_hash(prefix, node)?;
        self.hashes.lock().insert(key, hash);
        Ok(hash)
    }

    fn read_hash(&self, prefix: &[u8], node: &Node) -> io::Result<[u8; 32]> {
        let mut hasher = HashWriter(Sha256::new_with_prefix(prefix));
        io::copy(&mut self.reader(node)?, &mut hasher)?;
        if let Node::Symlink(target) = node {
            hasher.0.update(target.as_os_str().as_encoded_bytes());
        }
        Ok(hasher.0.finalize().into())
    }

    /// Reads a regular file of at most `limit` bytes.
    pub(super) fn load(&self, node: &Node, limit: usize) -> io::Result<Vec<u8>> {
        let size = node.size().ok_or(ErrorKind::IsADirectory)?;
        if size > limit as u64 {
            let message = format!("the file is larger than {}", in_whole_units(limit));
            return Err(io::Error::new(ErrorKind::FileTooLarge, message));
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
                Node::File { .. } | Node::Secret(_) | Node::Deferred => tar::EntryType::Regular,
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
