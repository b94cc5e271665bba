//! Lists the entries in the output of `git archive`, without trusting it to be well formed.
//!
//! Further archives can follow it. They fill in submodules, and replace LFS pointer files and the
//! FIFOs that stand for entries which have not been exported yet.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};

use tar::EntryType;

use super::{Node, ROOT};

/// Maximum total size of all paths and symlink targets, for each entry that is allowed.
const NAME_BYTES_PER_ENTRY: usize = 168;
/// Maximum size of the headers of one entry, which the parser holds in memory. It includes the
/// padding of a previous archive, which is up to 11 KiB.
const MAX_HEADER_BYTES: usize = 20 << 10;

/// Reads the archive without using the descriptor's shared offset.
pub(super) struct Cursor<'a> {
    pub(super) archive: &'a OwnedFd,
    pub(super) position: u64,
}

impl Read for Cursor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = rustix::io::pread(self.archive, buffer, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

/// Reads at most `remaining` bytes of headers, and skips file contents.
struct HeaderReader<'a> {
    cursor: Cursor<'a>,
    remaining: &'a Cell<usize>,
}

impl Read for HeaderReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.cursor.read(buffer)?;
        let remaining = self.remaining.get().checked_sub(count);
        self.remaining
            .set(remaining.ok_or_else(|| io::Error::other("a path or symlink is too long"))?);
        Ok(count)
    }
}

impl Seek for HeaderReader<'_> {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        let SeekFrom::Current(distance) = target else { return Err(ErrorKind::Unsupported.into()) };
        self.cursor.position = self.cursor.position.saturating_add_signed(distance);
        Ok(self.cursor.position)
    }
}

/// The contents of an archive, by absolute path.
pub(super) struct Index {
    pub(super) nodes: BTreeMap<PathBuf, Node>,
    /// The link names of directories, which hold their versions. Git itself writes none.
    pub(super) versions: BTreeMap<PathBuf, PathBuf>,
}

pub(super) fn read(archive: &OwnedFd, max_entries: usize) -> io::Result<Index> {
    let cursor = Cursor { archive, position: 0 };
    let remaining = &Cell::new(MAX_HEADER_BYTES);
    let mut nodes = BTreeMap::from([(PathBuf::from(ROOT), Node::Dir)]);
    let mut versions = BTreeMap::new();
    let max_name_bytes = max_entries * NAME_BYTES_PER_ENTRY;
    let mut name_bytes = 0;

    let mut archives = tar::Archive::new(HeaderReader { cursor, remaining });
    archives.set_ignore_zeros(true);
    for entry in archives.entries_with_seek()? {
        let entry = entry?;
        let name = entry.path()?;
        let target = entry.link_name()?.unwrap_or_default();
        let invalid = || io::Error::other(format!("invalid path {name:?}"));
        name_bytes += name.as_os_str().len() + target.as_os_str().len();
        if nodes.len() > max_entries || name_bytes > max_name_bytes {
            return Err(io::Error::other(format!(
                "it has more than {max_entries} files or {} MiB of paths; an admin can raise the \
                 fetch limit (\"ctl stack source update --fetch-limit\")",
                max_name_bytes >> 20
            )));
        }

        let node = match entry.header().entry_type() {
            EntryType::XGlobalHeader => continue,
            // Git has no empty directories, except for submodules.
            EntryType::Directory => Node::Submodule,
            EntryType::Fifo => Node::Deferred,
            EntryType::Symlink => Node::Symlink(target.to_path_buf()),
            EntryType::Regular => Node::File {
                offset: entry.raw_file_position(),
                size: entry.size(),
                is_executable: entry.header().mode()? & 0o100 != 0,
            },
            _ => return Err(invalid()),
        };

        let is_plain = name.components().all(|part| matches!(part, Component::Normal(_)));
        let path = Path::new(ROOT).join(name.components().as_path());
        match path.parent().and_then(|parent| nodes.get_mut(parent)) {
            Some(parent @ (Node::Dir | Node::Submodule)) if is_plain => *parent = Node::Dir,
            _ => return Err(invalid()),
        }
        let node = match (nodes.get(&path), node) {
            (Some(Node::Submodule | Node::Dir), Node::Submodule) => Node::Dir,
            (Some(Node::File { .. }), node @ Node::File { .. })
            | (None | Some(Node::Deferred), node) => node,
            (Some(_), _) => return Err(invalid()),
        };
        if entry.header().entry_type().is_dir() && !target.as_os_str().is_empty() {
            versions.insert(path.clone(), target.to_path_buf());
        }
        nodes.insert(path, node);
        remaining.set(MAX_HEADER_BYTES);
    }
    Ok(Index { nodes, versions })
}
