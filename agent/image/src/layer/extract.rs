//! Extracts a tar archive into a layer directory in overlayfs format.
//!
//! No path or symlink can cause a write outside the root (see [`super::dir_handles`]). A later
//! entry replaces an earlier entry with the same path, except that a repeated directory keeps its
//! contents and takes the new metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;
use shoal_files::{SpecialFile, remove_at};

use super::FreeSpaceGuard;
use super::attributes;
use super::dir_handles::{self, Directories};
use super::path::{self, Name};
use shoal_files::archive::{Archive, Entry, Kind, Segment, TarError};
use shoal_files::truncate_text::excerpt_bytes;

/// Maximum memory in bytes for deferred directory timestamps, enough for a few hundred thousand. A
/// tiny archive can contain a million directory entries.
const MAX_DEFERRED_TIMES_BYTES: usize = 16 << 20;

/// Maximum number of directories with a whiteout name in one layer. aufs creates two.
const MAX_RESERVED_DIRS: usize = 64;

/// The smallest hole size in bytes.
const PAGE: usize = 4096;

/// An error while extracting an archive.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum ExtractError {
    #[error(transparent)]
    Tar(#[from] TarError),
    #[error("tar entry {path:?} is outside the image's root")]
    Outside { path: String },
    #[error("tar entry {path:?} is an invalid whiteout")]
    Whiteout { path: String },
    #[error("tar entry {path:?} is a hard link to {target:?}, which is not in the layer")]
    HardLink { path: String, target: String },
    #[error("cannot extract tar entry {path:?}: {source}")]
    Io { path: String, source: Arc<io::Error> },
}

/// Extracts a layer into the existing empty directory `root` and drains the input. Returns the
/// total file size in bytes.
pub(crate) fn extract<R: BufRead>(
    archive: &mut Archive<R>,
    root: &Path,
) -> Result<u64, ExtractError> {
    extract_as(archive, root, true)
}

/// Extracts an ordinary archive into `root`, treating whiteout names as regular files.
pub(crate) fn extract_files<R: BufRead>(
    archive: &mut Archive<R>,
    root: &Path,
) -> Result<u64, ExtractError> {
    extract_as(archive, root, false)
}

fn extract_as<R: BufRead>(
    archive: &mut Archive<R>,
    root: &Path,
    is_layer: bool,
) -> Result<u64, ExtractError> {
    let directories = Directories::new(root).map_err(|source| failed(b"/", source))?;
    let mut extractor = Extractor {
        directories,
        times: BTreeMap::new(),
        times_size: 0,
        space: FreeSpaceGuard::new(),
        content: 0,
        has_default_acl: false,
        is_layer,
        reserved_dirs: BTreeSet::new(),
    };

    while let Some(entry) = archive.next()? {
        extractor.extract_entry(archive, &entry)?;
    }
    archive.drain()?;
    extractor.remove_reserved_dirs()?;
    extractor.set_times();
    Ok(extractor.content)
}

struct Extractor {
    directories: Directories,
    /// Directory timestamps, deferred until the directories' contents have been extracted.
    times: BTreeMap<Vec<u8>, (i64, u32)>,
    /// The memory used by `times`, in bytes.
    times_size: usize,
    space: FreeSpaceGuard,
    /// The total bytes of file data so far.
    content: u64,
    /// Whether any directory so far has a default ACL.
    has_default_acl: bool,
    /// Whether whiteout names have their special meaning.
    is_layer: bool,
    /// Directories with a whiteout name. They are not part of the image, but aufs stores the
    /// targets of hard links in `.wh..wh.plnk`, so they exist until the archive ends.
    reserved_dirs: BTreeSet<Vec<u8>>,
}

impl Extractor {
    fn extract_entry<R: BufRead>(
        &mut self,
        archive: &mut Archive<R>,
        entry: &Entry,
    ) -> Result<(), ExtractError> {
        self.has_default_acl |= attributes::has_default_acl(entry);
        let outside = || ExtractError::Outside { path: excerpt_bytes(&entry.path) };
        let path = path::clean(&entry.path).ok_or_else(outside)?;
        if path.is_empty() {
            return match entry.kind {
                Kind::Directory => {
                    self.set_root_metadata(entry).map_err(|source| failed(b"/", source))
                }
                // Some tools write an empty entry without a name, which Docker skips.
                Kind::File if entry.path.is_empty() && entry.size == 0 => Ok(()),
                _ => Err(outside()),
            };
        }

        let (parent, name) = dir_handles::split(&path);
        let io = |source| failed(&path, source);
        // Each path component may require a new directory.
        let parts = path.iter().filter(|b| **b == b'/').count() as u64 + 1;
        let root = self.directories.existing(b"").map_err(io)?;
        let attributes = entry.xattrs.iter().map(|(name, value)| (name.len() + value.len()) as u64);
        self.space
            .charge(&*root, parts * FreeSpaceGuard::ENTRY_COST + attributes.sum::<u64>())
            .map_err(io)?;

        if let Some(reserved) = path::reserved_prefix(parent).filter(|_| self.is_layer) {
            self.reserved_dirs.insert(reserved.to_vec());
            if self.reserved_dirs.len() > MAX_RESERVED_DIRS {
                return Err(ExtractError::Whiteout { path: excerpt_bytes(&path) });
            }
        }

        let name_kind = if self.is_layer { path::classify(name) } else { Name::Plain };
        match name_kind {
            Name::Plain => {}
            Name::Meta => return Ok(()),
            Name::Opaque => {
                let directory = self.directories.ensure(parent).map_err(io)?;
                return dir_handles::set_opaque(&directory).map_err(io);
            }
            Name::Whiteout(hidden) => {
                let directory = self.directories.ensure(parent).map_err(io)?;
                return white_out(&directory, hidden).map_err(io);
            }
            Name::Invalid => return Err(ExtractError::Whiteout { path: excerpt_bytes(&path) }),
        }

        let directory = self.directories.ensure(parent).map_err(io)?;
        if let Some(special) = SpecialFile::from_entry(entry) {
            return self.create_special(&directory, name, entry, special).map_err(io);
        }
        match entry.kind {
            Kind::Directory => self.create_directory(&directory, &path, entry).map_err(io),
            Kind::HardLink => self.create_hard_link(&directory, &path, entry),
            _ => self.create_file(archive, &directory, &path, entry),
        }
    }

    fn remove_reserved_dirs(&mut self) -> Result<(), ExtractError> {
        for path in std::mem::take(&mut self.reserved_dirs) {
            let (parent, name) = dir_handles::split(&path);
            // A later entry may have replaced the directory or its parent.
            let Ok(parent) = self.directories.existing(parent) else { continue };
            match remove_at(&*parent, OsStr::from_bytes(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(failed(&path, error));
                }
                _ => self.directories.invalidate(),
            }
        }
        Ok(())
    }

    fn set_root_metadata(&mut self, entry: &Entry) -> io::Result<()> {
        let root = self.directories.existing(b"")?;
        self.defer_time(b"", entry);
        attributes::metadata(entry).apply(&root)
    }

    fn create_directory(&mut self, parent: &OwnedFd, path: &[u8], entry: &Entry) -> io::Result<()> {
        let (_, name) = dir_handles::split(path);
        let replace_file = true;
        let is_new = dir_handles::create(parent, name, replace_file)?;
        if is_new {
            // The new directory may have replaced a symlink through which cached handles were
            // opened.
            self.directories.invalidate();
        }
        self.remove_inherited_acls(parent, name)?;
        let handle = Rc::new(dir_handles::open_child(parent, name)?);
        attributes::metadata(entry).apply(&handle)?;
        self.directories.cache(path, &handle);
        self.defer_time(path, entry);
        Ok(())
    }

    fn create_file<R: BufRead>(
        &mut self,
        archive: &mut Archive<R>,
        directory: &OwnedFd,
        path: &[u8],
        entry: &Entry,
    ) -> Result<(), ExtractError> {
        let (_, name) = dir_handles::split(path);
        let io = |source| failed(path, source);
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = self
            .replacing(directory, name, |directory| {
                rustix::fs::openat(directory, name, flags, Mode::from_raw_mode(0o600))
            })
            .map_err(io)?;
        self.remove_inherited_acls(directory, name).map_err(io)?;

        let file = File::from(handle);
        match &entry.sparse {
            None => self.write_contents(archive, &file, path)?,
            Some(segments) => {
                file.set_len(entry.size).map_err(io)?;
                self.write_segments(archive, &file, path, segments)?;
            }
        }
        attributes::metadata(entry).apply(&file).map_err(io)
    }

    /// Writes the data of the current entry to `file`.
    fn write_contents<R: BufRead>(
        &mut self,
        archive: &mut Archive<R>,
        file: &File,
        path: &[u8],
    ) -> Result<(), ExtractError> {
        let io = |source| failed(path, source);
        let mut at = 0;
        let mut ends_in_hole = false;
        archive.data(|chunk| {
            self.space.charge(file, chunk.len() as u64).map_err(io)?;
            ends_in_hole = !write_sparse(file, chunk, at).map_err(io)?;
            at += chunk.len() as u64;
            Ok::<_, ExtractError>(())
        })?;

        self.content += at;
        if ends_in_hole {
            file.set_len(at).map_err(io)?;
        }
        Ok(())
    }

    /// Writes the data of a sparse entry to its `segments` of `file`.
    fn write_segments<R: BufRead>(
        &mut self,
        archive: &mut Archive<R>,
        file: &File,
        path: &[u8],
        segments: &[Segment],
    ) -> Result<(), ExtractError> {
        let io = |source| failed(path, source);
        let mut segments = segments.iter().copied();
        let mut current = segments.next();

        archive.data(|mut chunk| {
            self.content += chunk.len() as u64;
            while let Some(segment) = current.as_mut().filter(|_| !chunk.is_empty()) {
                let length = chunk.len().min(usize::try_from(segment.length).unwrap_or(usize::MAX));
                // Even a one-byte segment occupies a block.
                self.space.charge(file, length as u64 + FreeSpaceGuard::ENTRY_COST).map_err(io)?;
                file.write_all_at(&chunk[..length], segment.offset).map_err(io)?;

                chunk = &chunk[length..];
                segment.offset += length as u64;
                segment.length -= length as u64;
                if segment.length == 0 {
                    current = segments.next();
                }
            }
            Ok::<_, ExtractError>(())
        })
    }

    /// Creates a hard link. The target is relative to the layer root and must be in the same layer.
    fn create_hard_link(
        &mut self,
        directory: &OwnedFd,
        path: &[u8],
        entry: &Entry,
    ) -> Result<(), ExtractError> {
        let (_, name) = dir_handles::split(path);
        let missing = || ExtractError::HardLink {
            path: excerpt_bytes(path),
            target: excerpt_bytes(&entry.link),
        };
        let target = path::clean(&entry.link).ok_or_else(missing)?;
        if target == path {
            return Ok(());
        }

        let (target_parent, target_name) = dir_handles::split(&target);
        let to_error = |error: io::Error| {
            if dir_handles::is_errno(&error, Errno::NOENT)
                || dir_handles::is_errno(&error, Errno::NOTDIR)
            {
                missing()
            } else {
                failed(path, error)
            }
        };

        let target_directory = self.directories.existing(target_parent).map_err(to_error)?;
        let link = |directory: &OwnedFd| {
            rustix::fs::linkat(&target_directory, target_name, directory, name, AtFlags::empty())
        };
        match link(directory) {
            // The two names may already be the same file, possibly through symlinked directories.
            // Check before removing the existing name.
            Err(Errno::EXIST) => {
                let stat = |directory: &OwnedFd, name: &[u8]| {
                    rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)
                        .map_err(|errno| to_error(errno.into()))
                };
                let (old, new) = (stat(directory, name)?, stat(&target_directory, target_name)?);
                if (old.st_dev, old.st_ino) == (new.st_dev, new.st_ino) {
                    return Ok(());
                }
                self.replacing(directory, name, link).map_err(to_error)
            }
            result => result.map_err(|errno| to_error(errno.into())),
        }
    }

    fn create_special(
        &mut self,
        directory: &OwnedFd,
        name: &[u8],
        entry: &Entry,
        special: SpecialFile<'_>,
    ) -> io::Result<()> {
        let file_name = OsStr::from_bytes(name);
        self.replacing(directory, name, |directory| {
            special.create(directory, file_name, Mode::from_raw_mode(0o600))
        })?;
        if entry.kind != Kind::Symlink {
            self.remove_inherited_acls(directory, name)?;
        }
        special.finish_in_private_dir(directory, file_name, &attributes::metadata(entry))
    }

    /// Removes inherited ACLs, so that a new file has only the permissions in its entry.
    fn remove_inherited_acls(&self, directory: &OwnedFd, name: &[u8]) -> io::Result<()> {
        if self.has_default_acl {
            attributes::remove_inherited_acls(directory, name)
        } else {
            Ok(())
        }
    }

    /// Calls `create` to create `name`. If the name exists, removes it and retries.
    fn replacing<T>(
        &mut self,
        directory: &OwnedFd,
        name: &[u8],
        create: impl Fn(&OwnedFd) -> rustix::io::Result<T>,
    ) -> io::Result<T> {
        match create(directory) {
            Err(Errno::EXIST) => {}
            result => return Ok(result?),
        }
        remove_at(directory, OsStr::from_bytes(name))?;
        self.directories.invalidate();
        Ok(create(directory)?)
    }

    /// Defers setting a directory's mtime. When the memory limit is reached, flushes all pending
    /// times except those of the current path's ancestors. A flushed directory that gets more
    /// entries later ends up with the extraction time.
    fn defer_time(&mut self, path: &[u8], entry: &Entry) {
        let size = |path: &[u8]| path.len() + size_of::<(Vec<u8>, (i64, u32))>();
        if self.times.insert(path.to_vec(), entry.mtime).is_none() {
            self.times_size += size(path);
        }
        if self.times_size > MAX_DEFERRED_TIMES_BYTES {
            let is_ancestor_or_self = |other: &[u8]| {
                path.strip_prefix(other).is_some_and(|rest| {
                    other.is_empty() || rest.is_empty() || rest.starts_with(b"/")
                })
            };
            let still_deferred = self.times.iter().filter(|(other, _)| is_ancestor_or_self(other));
            let still_deferred: BTreeMap<_, _> =
                still_deferred.map(|(path, time)| (path.clone(), *time)).collect();
            self.set_times();
            self.times_size = still_deferred.keys().map(|path| size(path)).sum();
            self.times = still_deferred;
        }
    }

    /// Applies the deferred directory timestamps. Errors are ignored, because a later entry may
    /// have replaced the directory.
    fn set_times(&mut self) {
        for (path, mtime) in std::mem::take(&mut self.times) {
            let (parent, name) = dir_handles::split(&path);
            let handle = match (path.is_empty(), self.directories.existing(parent)) {
                (true, root) => root,
                (false, parent) => {
                    parent.and_then(|parent| dir_handles::open_child(&parent, name)).map(Rc::new)
                }
            };
            if let Ok(handle) = handle {
                let _ = rustix::fs::futimens(&handle, &attributes::times(mtime));
            }
        }
    }
}

/// Writes a chunk to a new file, leaving holes for all-zero pages, which are common in database and
/// VM files. Returns whether the end of the chunk was written.
fn write_sparse(file: &File, chunk: &[u8], at: u64) -> io::Result<bool> {
    // `chunk[from..end]` is the data that has been scanned but not yet written.
    let mut from = 0;
    let mut end = 0;
    while end < chunk.len() {
        let to_page_end = PAGE - ((at + end as u64) % PAGE as u64) as usize;
        let page = &chunk[end..chunk.len().min(end + to_page_end)];
        if page == [0; PAGE] {
            file.write_all_at(&chunk[from..end], at + from as u64)?;
            from = end + PAGE;
        }
        end += page.len();
    }
    file.write_all_at(&chunk[from..], at + from as u64)?;
    Ok(from < chunk.len())
}

/// Creates a whiteout for `name`. If this layer already has the name, a file needs no whiteout and
/// a directory is marked opaque.
fn white_out(directory: &OwnedFd, name: &[u8]) -> io::Result<()> {
    let created = rustix::fs::mknodat(directory, name, FileType::CharacterDevice, Mode::empty(), 0);
    match created {
        Err(Errno::EXIST) => match dir_handles::open_child(directory, name) {
            Ok(existing) => dir_handles::set_opaque(&existing),
            Err(error)
                if dir_handles::is_errno(&error, Errno::NOTDIR)
                    || dir_handles::is_errno(&error, Errno::LOOP) =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        },
        result => Ok(result?),
    }
}

fn failed(path: &[u8], source: io::Error) -> ExtractError {
    ExtractError::Io { path: excerpt_bytes(path), source: Arc::new(source) }
}

#[cfg(test)]
pub(super) mod tests;
