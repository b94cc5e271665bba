//! Confirms that a layer directory holds exactly what its archive extracts to, without extracting.
//!
//! The comparison covers archives in which every entry names its own file. It gives up on the rest:
//! repeated paths, paths through symlinks, sparse entries, and metadata that the kernel alters. A
//! negative result therefore does not prove damage, and only [`super::extract`] can decide.
//!
//! Like [`super::pack_without_dir_times`], it ignores the mtimes of directories, fractions of a
//! second, and xattrs that layers do not carry.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use rustix::fs::{Dev, FileType, Mode, OFlags, Stat, makedev, openat, readlinkat};
use shoal_files::archive::{Archive, Entry, Kind};
use shoal_files::{MemoryBudget, SafeDir, Walk, XattrPolicy, XattrReader, Xattrs, device, kind};

use super::attributes::DEFAULT_ACL;
use super::dir_handles::{Directories, OPAQUE, split};
use super::pack::{METACOPY, REDIRECT, xattr_first_byte};
use super::path::{self, Name};
use crate::concurrency::cancel::CancelToken;

/// Maximum memory in bytes for the list of a layer's files.
const MAX_LIST_BYTES: usize = 32 << 20;

/// Returns true if extracting `archive` would reproduce `root`. The archive is then drained.
pub(super) fn has_files(
    root: &Path,
    archive: &mut Archive<impl BufRead>,
    stop: &CancelToken,
) -> bool {
    let compared = compare(root, archive, stop);
    let log = |error: &io::Error| {
        tracing::debug!(path = %root.display(), %error, "cannot confirm the layer in one pass");
    };
    compared.inspect_err(log).is_ok()
}

fn compare(root: &Path, archive: &mut Archive<impl BufRead>, stop: &CancelToken) -> io::Result<()> {
    let mut comparison = Comparison {
        files: list_files(root, stop)?,
        inodes: BTreeSet::new(),
        directories: Directories::new(root)?,
        // This policy also reads the xattrs of overlayfs.
        xattrs: XattrReader::with_policy(XattrPolicy::VolumeData),
        buffer: Vec::new(),
    };
    while let Some(entry) = archive.next()? {
        comparison.check_entry(archive, &entry)?;
    }
    archive.drain()?;
    comparison.check_remaining(stop)
}

/// A file in the layer directory, and what the archive has said about it so far.
#[derive(Clone, Copy)]
struct StoredFile {
    kind: FileType,
    mode: u32,
    owner: (u32, u32),
    mtime: i64,
    size: i64,
    inode: u64,
    device: Dev,
    has_entry: bool,
    has_opaque_marker: bool,
}

impl From<&Stat> for StoredFile {
    fn from(stat: &Stat) -> Self {
        Self {
            kind: kind(stat),
            mode: stat.st_mode & 0o7777,
            owner: (stat.st_uid, stat.st_gid),
            mtime: stat.st_mtime,
            size: stat.st_size,
            inode: stat.st_ino,
            device: stat.st_rdev,
            has_entry: false,
            has_opaque_marker: false,
        }
    }
}

/// A type whose size estimates the memory per file. Doubled, because tree nodes may be half empty.
type FileOverhead = [(Vec<u8>, StoredFile); 2];

/// Lists `root` and its contents by normalized path.
fn list_files(root: &Path, stop: &CancelToken) -> io::Result<BTreeMap<Vec<u8>, StoredFile>> {
    let root = SafeDir::from_path(root)?;
    let mut files = BTreeMap::from([(Vec::new(), StoredFile::from(&root.stat()?))]);
    let mut memory = MemoryBudget::new(MAX_LIST_BYTES);

    let mut walk = Walk::new(&root);
    while let Some(found) = walk.next()? {
        stop.check().map_err(io::Error::other)?;
        memory.reserve::<FileOverhead>(&found.path)?;
        require(path::classify(found.name.as_bytes()) == Name::Plain, "a name is reserved")?;
        files.insert(found.path.into_os_string().into_vec(), StoredFile::from(&found.stat));
    }
    Ok(files)
}

struct Comparison {
    files: BTreeMap<Vec<u8>, StoredFile>,
    /// The inodes that entries have created so far. Only a hard link entry may share one.
    inodes: BTreeSet<u64>,
    directories: Directories,
    xattrs: XattrReader,
    buffer: Vec<u8>,
}

impl Comparison {
    fn check_entry(
        &mut self,
        archive: &mut Archive<impl BufRead>,
        entry: &Entry,
    ) -> io::Result<()> {
        let path = clean(&entry.path)?;
        let (parent, name) = split(&path);
        match path::classify(name) {
            Name::Plain if entry.kind == Kind::HardLink => self.check_hard_link(&path, entry),
            Name::Plain => self.check_file(archive, &path, entry),
            Name::Opaque => {
                let directory = self.stored(parent)?;
                directory.has_opaque_marker = true;
                require(directory.kind == FileType::Directory, "a marker is not in a directory")
            }
            Name::Whiteout(hidden) => {
                let file = self.claim(&clean(&[parent, b"/", hidden].concat())?)?;
                let is_whiteout = file.kind == FileType::CharacterDevice && file.device == 0;
                require(is_whiteout, "a whiteout differs")
            }
            Name::Meta | Name::Invalid => Err(io::Error::other("an entry has a reserved name")),
        }
    }

    fn stored(&mut self, path: &[u8]) -> io::Result<&mut StoredFile> {
        self.files.get_mut(path).ok_or_else(|| io::Error::other("a file is missing"))
    }

    /// Returns the file at `path`, and records that the archive has an entry for it.
    fn claim(&mut self, path: &[u8]) -> io::Result<StoredFile> {
        let file = self.stored(path)?;
        require(!file.has_entry, "the archive repeats a path")?;
        file.has_entry = true;
        Ok(*file)
    }

    fn check_hard_link(&mut self, path: &[u8], entry: &Entry) -> io::Result<()> {
        let target = *self.stored(&clean(&entry.link)?)?;
        let link = self.claim(path)?;
        require(target.has_entry && link.inode == target.inode, "a hard link differs")
    }

    fn check_file(
        &mut self,
        archive: &mut Archive<impl BufRead>,
        path: &[u8],
        entry: &Entry,
    ) -> io::Result<()> {
        let file = self.claim(path)?;
        require(self.inodes.insert(file.inode), "a file has an extra hard link")?;
        require(has_metadata(&file, entry), "a file's metadata differs")?;

        let (parent, name) = split(path);
        match entry.kind {
            Kind::Directory => {
                let directory = self.directories.existing(path)?;
                self.check_xattrs(&*directory, &entry.xattrs)
            }
            Kind::File => {
                let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                let directory = self.directories.existing(parent)?;
                let opened = File::from(openat(&*directory, name, flags, Mode::empty())?);
                self.check_xattrs(&opened, &entry.xattrs)?;
                self.check_contents(archive, opened)
            }
            Kind::Symlink => {
                let target = readlinkat(&*self.directories.existing(parent)?, name, Vec::new())?;
                require(target.as_bytes() == entry.link, "a symlink's target differs")
            }
            Kind::HardLink | Kind::CharDevice | Kind::BlockDevice | Kind::Fifo => Ok(()),
        }
    }

    fn check_xattrs(&mut self, file: impl AsFd, wanted: &Xattrs) -> io::Result<()> {
        let found = self.xattrs.read(file)?;
        let is_redirected =
            [REDIRECT, METACOPY].iter().any(|key| found.contains_key(key.as_bytes()));
        let is_kept = |(name, _): &(&Vec<u8>, &Vec<u8>)| XattrPolicy::Layer.keeps(name);
        let is_same = found.iter().filter(is_kept).eq(wanted.iter().filter(is_kept));
        require(is_same && !is_redirected, "a file's xattrs differ")
    }

    fn check_contents(
        &mut self,
        archive: &mut Archive<impl BufRead>,
        mut file: File,
    ) -> io::Result<()> {
        archive.data(|chunk| {
            if self.buffer.len() < chunk.len() {
                self.buffer.resize(chunk.len(), 0);
            }
            let stored = &mut self.buffer[..chunk.len()];
            file.read_exact(stored)?;
            require(*stored == *chunk, "a file's contents differ")
        })
    }

    /// Checks what is known only at the end of the archive: files without an entry, and which
    /// directories are opaque.
    fn check_remaining(mut self, stop: &CancelToken) -> io::Result<()> {
        let files = std::mem::take(&mut self.files);
        let mut has_implied_dirs = false;
        let mut has_inheritance = false;

        for (path, file) in &files {
            if file.kind != FileType::Directory {
                require(file.has_entry, "a file is not in the archive")?;
                continue;
            }

            stop.check().map_err(io::Error::other)?;
            let directory = self.directories.existing(path)?;
            let is_opaque = xattr_first_byte(&*directory, OPAQUE)? == Some(b'y');
            require(is_opaque == file.has_opaque_marker, "a directory's opacity differs")?;
            has_inheritance |= Mode::from_raw_mode(file.mode).contains(Mode::SGID)
                || xattr_first_byte(&*directory, DEFAULT_ACL)?.is_some();
            if file.has_entry {
                continue;
            }

            // The extractor creates the root and any missing parents with fixed metadata.
            let is_parent = is_opaque || has_children(&files, path);
            require(is_parent || path.is_empty(), "a directory is not in the archive")?;
            require(file.mode == 0o755 && file.owner == (0, 0), "a directory's metadata differs")?;
            self.check_xattrs(&*directory, &Xattrs::new())?;
            has_implied_dirs |= !path.is_empty();
        }
        require(!(has_implied_dirs && has_inheritance), "a directory may inherit its group or ACL")
    }
}

/// Returns whether a file has the type, owner, mode, mtime, size and device number of `entry`.
fn has_metadata(file: &StoredFile, entry: &Entry) -> bool {
    let is_device = |kind: FileType| {
        let number = makedev(entry.device.0, entry.device.1);
        file.kind == kind && file.device == device::inert(kind, number)
    };
    let has_type = match entry.kind {
        Kind::File => {
            let has_size = u64::try_from(file.size) == Ok(entry.size);
            file.kind == FileType::RegularFile && has_size && entry.sparse.is_none()
        }
        Kind::Directory => file.kind == FileType::Directory,
        Kind::Symlink => file.kind == FileType::Symlink,
        Kind::Fifo => file.kind == FileType::Fifo,
        Kind::CharDevice => is_device(FileType::CharacterDevice),
        Kind::BlockDevice => is_device(FileType::BlockDevice),
        Kind::HardLink => false,
    };
    let has_mode = entry.kind == Kind::Symlink || file.mode == entry.mode;
    let has_mtime = entry.kind == Kind::Directory || file.mtime == entry.mtime.0;
    has_type && has_mode && has_mtime && file.owner == (entry.uid, entry.gid)
}

fn has_children(files: &BTreeMap<Vec<u8>, StoredFile>, directory: &[u8]) -> bool {
    let prefix = [directory, b"/"].concat();
    files.range(prefix.clone()..).next().is_some_and(|(path, _)| path.starts_with(&prefix))
}

fn clean(path: &[u8]) -> io::Result<Vec<u8>> {
    path::clean(path).ok_or_else(|| io::Error::other("a path is outside the layer"))
}

fn require(condition: bool, problem: &'static str) -> io::Result<()> {
    if condition { Ok(()) } else { Err(io::Error::other(problem)) }
}

#[cfg(test)]
mod tests;
