//! Writes a planned layer to disk. The kernel copies the data and uses reflinks where possible.
//!
//! Sources and previous layers may contain arbitrary symlinks. Every operation is therefore
//! relative to a directory that was opened beneath the layer without following symlinks.

use std::ffi::OsStr;
use std::fs::{DirBuilder, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid,
    XattrFlags, chmod, chownat, fchmod, fchown, fsetxattr, fstat, futimens, linkat, mkdirat,
    mknodat, symlinkat, utimensat,
};
use rustix::io::Errno;
use shoal_files::{Attributes, Folder, Source, device, has_holes, kind, next_data, split};

use super::hash_cache::{self, Hashes, Identity, Sum};
use super::plan::{Content, Item, Plan, modified};
use crate::build::error::CopyError;
use crate::layer::Room;

impl Plan {
    /// Writes the layer into the new directory `at`. Timestamps are clamped to `latest`, in seconds
    /// since the Unix epoch.
    ///
    /// # Errors
    ///
    /// Fails on I/O errors, or if a file changed after it was hashed, because the layer would not
    /// match its cache key.
    pub(in crate::build) fn write(
        &self,
        at: &Path,
        latest: Option<i64>,
        older: Option<&Older<'_>>,
    ) -> Result<(), CopyError> {
        DirBuilder::new().mode(0o700).create(at).map_err(CopyError::at(at))?;
        let root = Folder::at(at).map_err(CopyError::at(at))?;
        let (mut folders, mut files, mut names) = (Vec::new(), Vec::new(), Vec::new());
        for (number, (path, item)) in self.items.iter().enumerate() {
            let list = match (item.kind, &item.content) {
                (FileType::Directory, _) => &mut folders,
                (_, Content::Name(_)) => &mut names,
                _ => &mut files,
            };
            list.push((number, path, item));
        }
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let parts = if files.len() < FEW { 1 } else { cores };
        let writer = || Writer {
            plan: self,
            root: &root,
            last: None,
            latest,
            older,
            beside: None,
            names: older.map_or(0, |older| older.room / parts),
            attributes: Attributes::new(),
            room: Room::new(),
        };
        let mut own = writer();
        own.write(&folders)?;
        if parts == 1 {
            own.write(&files)?;
        } else {
            thread::scope(|scope| {
                let parts = files.chunks(files.len().div_ceil(parts)).map(|part| {
                    let mut writer = writer();
                    scope.spawn(move || writer.write(part))
                });
                let mut parts = parts.collect::<Vec<_>>().into_iter();
                parts.try_for_each(|part| part.join().unwrap_or(Err(CopyError::Stopped)))
            })?;
        }
        own.write(&names)?;
        // Set directory metadata last: creating entries changes the mtime, and the final mode may
        // deny access to non-root users.
        for (_, path, item) in folders.iter().rev() {
            own.finish_folder(path, item)?;
        }
        Ok(())
    }
}

/// The layer that the same instruction produced previously. Unchanged files are hard-linked from
/// it, which is ten times cheaper than copying and safe because layers are immutable.
pub(in crate::build) struct Older<'a> {
    /// The previous layer's directory, if there is one.
    pub(in crate::build) layer: Option<Folder>,
    pub(in crate::build) hashes: &'a Hashes,
    /// Maximum number of files to hard-link. Packing a layer needs memory for each of them.
    pub(in crate::build) room: usize,
}

/// Minimum number of files for copying in parallel.
const FEW: usize = 500;
/// Bytes copied between free space and cancellation checks. Kept small because a small disk has
/// little reserve.
const PIECE: u64 = 1 << 20;
/// Resolve flags that forbid symlinks and escapes.
const PLAIN: ResolveFlags = ResolveFlags::BENEATH.union(ResolveFlags::NO_SYMLINKS);

struct Writer<'a> {
    plan: &'a Plan,
    /// The root directory of the new layer.
    root: &'a Folder,
    /// The most recently used parent directory and its path.
    last: Option<(PathBuf, Arc<Folder>)>,
    latest: Option<i64>,
    older: Option<&'a Older<'a>>,
    /// The corresponding directory in the previous layer, if it exists.
    beside: Option<(PathBuf, Option<Arc<Folder>>)>,
    /// The number of files that may still be hard-linked.
    names: usize,
    attributes: Attributes,
    room: Room,
}

impl Writer<'_> {
    fn write(&mut self, items: &[(usize, &PathBuf, &Item)]) -> Result<(), CopyError> {
        for (number, path, item) in items {
            self.plan.stop().check().map_err(|_| CopyError::Stopped)?;
            let sum = self.plan.sum(*number).copied();
            if !self.share(path, item, sum) {
                self.add(path, item, sum)?;
            }
        }
        Ok(())
    }

    /// Hard-links the file from the previous layer if its contents and metadata are identical.
    /// Returns whether it did.
    fn share(&mut self, path: &Path, item: &Item, sum: Option<Sum>) -> bool {
        let Content::Of { origin, .. } = &item.content else { return false };
        // Skip files from images, because only they carry xattrs.
        if self.plan.origins[*origin].keeps_owners || item.kind != FileType::RegularFile {
            return false;
        }
        let times = self.time(item);
        let Ok((folder, name)) = self.place(path) else { return false };
        let (Some(older), Some(sum)) = (self.older, sum) else { return false };
        let Some((own, found)) = self.beside(path) else { return false };
        let before = Identity::of(&found);
        let is_same = (found.st_mode & 0o7777, found.st_uid, found.st_gid)
            == (item.mode, item.owner.0, item.owner.1)
            && modified(&found) == times
            && self.names > 0
            && older.hashes.find(&before) == Some(sum);
        if !is_same || linkat(&own, name, &folder, name, AtFlags::empty()).is_err() {
            return false;
        }
        self.names -= 1;
        if let Ok(found) = own.look(name) {
            older.hashes.renew(&before, Identity::of(&found), sum);
        }
        true
    }

    fn add(&mut self, path: &Path, item: &Item, sum: Option<Sum>) -> Result<(), CopyError> {
        // The layer root already exists.
        if path.as_os_str().is_empty() {
            return Ok(());
        }
        let io = |error| CopyError::at(path)(error);
        let os = |error: Errno| io(error.into());
        let (folder, name) = self.place(path).map_err(io)?;
        self.room.take(&folder, Room::OF_A_NAME).map_err(io)?;
        match (&item.content, item.kind) {
            (_, FileType::Directory) => mkdirat(&folder, name, Mode::RWXU).map_err(os),
            (Content::Name(first), _) => {
                let (own, first) = self.place(first).map_err(io)?;
                linkat(&own, first, &folder, name, AtFlags::empty()).map_err(os)
            }
            (Content::Text(text), _) => {
                let mut file = folder.create(name).map_err(io)?;
                self.room.take(&file, text.len() as u64).map_err(io)?;
                file.write_all(text).map_err(io)?;
                self.dress(file.as_fd(), item, None).map_err(io)
            }
            (Content::Of { origin, layer, path: from, identity }, _) => {
                let origin = &self.plan.origins[*origin];
                let gone = || CopyError::Changed(from.clone());
                let source = origin.tree.source(*layer, from, item.kind).map_err(io)?;
                match source {
                    Source::File(file) => {
                        let copied = self.copy(&file, &folder, name, item).map_err(io)?;
                        let attributes = origin.keeps_owners.then_some(file.as_fd());
                        // Image files are immutable, but context files may have changed since they
                        // were hashed.
                        if let (Some(sum), None) = (sum, attributes)
                            && !self.holds(&folder, name, sum).map_err(io)?
                        {
                            if let Some(older) = self.older {
                                older.hashes.forget(identity);
                            }
                            return Err(gone());
                        }
                        self.dress(copied.as_fd(), item, attributes).map_err(io)?;
                        let now = fstat(&file).map_err(os)?;
                        if Identity::of(&now) != *identity {
                            return Err(gone());
                        }
                        if let (Some(older), Some(sum), None) = (self.older, sum, attributes) {
                            let own = fstat(&copied).map_err(os)?;
                            older.hashes.insert(Identity::of(&own), sum);
                        }
                        Ok(())
                    }
                    Source::Link(target) => {
                        if sum.is_some_and(|sum| sum != hash_cache::of_link(&target)) {
                            return Err(gone());
                        }
                        symlinkat(target, &folder, name).map_err(os)?;
                        self.dress_at(&folder, name, item).map_err(io)
                    }
                    Source::Special => {
                        let mode = Mode::RUSR | Mode::WUSR;
                        let number = device::inert(item.kind, item.device);
                        mknodat(&folder, name, item.kind, mode, number).map_err(os)?;
                        self.dress_at(&folder, name, item).map_err(io)
                    }
                    Source::Folder(_) | Source::Gone => Err(gone()),
                }
            }
            (Content::Nothing, _) => Ok(()),
        }
    }

    /// Looks up a regular file at `path` in the previous layer. Returns its parent directory and
    /// metadata.
    fn beside(&mut self, path: &Path) -> Option<(Arc<Folder>, Stat)> {
        let (parent, name) = split(path);
        if self.beside.as_ref().is_none_or(|(last, _)| last != parent) {
            let folder = self.older?.layer.as_ref()?.plain(parent).ok();
            self.beside = Some((parent.to_owned(), folder.map(Arc::new)));
        }
        let folder = self.beside.as_ref()?.1.clone()?;
        let found = folder.look(name).ok()?;
        (kind(&found) == FileType::RegularFile).then_some((folder, found))
    }

    /// Opens the parent directory of `path` and returns it with the file name.
    fn place<'p>(&mut self, path: &'p Path) -> io::Result<(Arc<Folder>, &'p OsStr)> {
        let (parent, name) = split(path);
        if let Some((last, folder)) = &self.last
            && last == parent
        {
            return Ok((Arc::clone(folder), name));
        }
        let folder = Arc::new(self.root.plain(parent)?);
        self.last = Some((parent.to_owned(), Arc::clone(&folder)));
        Ok((folder, name))
    }

    /// Copies a file's contents, preserving holes.
    fn copy(
        &mut self,
        mut from: &File,
        folder: &Folder,
        name: &OsStr,
        item: &Item,
    ) -> io::Result<File> {
        let mut file = folder.create(name)?;
        let is_sparse = has_holes(&fstat(from)?);
        let mut at = 0;
        while at < item.size {
            let mut end = item.size;
            if is_sparse {
                let data = next_data(from, at, item.size);
                (at, end) = (data.start, data.end);
                from.seek(SeekFrom::Start(at))?;
                file.seek(SeekFrom::Start(at))?;
            }
            while at < end {
                self.plan.stop().check().map_err(io::Error::other)?;
                let copied = io::copy(&mut from.take(PIECE.min(end - at)), &mut file)?;
                // The source was truncated. The caller detects this by its hash or timestamps.
                if copied == 0 {
                    return Ok(file);
                }
                self.room.take(&file, copied)?;
                at += copied;
            }
        }
        if is_sparse {
            file.set_len(item.size)?;
        }
        Ok(file)
    }

    /// Returns whether a written file matches the hash `sum`.
    fn holds(&self, folder: &Folder, name: &OsStr, sum: Sum) -> io::Result<bool> {
        let Some(file) = folder.file(name)? else { return Ok(false) };
        Ok(hash_cache::of_content(&file, self.plan.stop())? == sum)
    }

    /// Sets the owner, mode, xattrs and timestamps. The owner comes first because chown clears
    /// setuid bits and file capabilities.
    fn dress(
        &mut self,
        file: BorrowedFd<'_>,
        item: &Item,
        like: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        if item.owner != (0, 0) {
            own(item, |owner, group| fchown(file, Some(owner), Some(group)))?;
        }
        fchmod(file, Mode::from_raw_mode(item.mode))?;
        if let Some(like) = like {
            for (name, value) in self.attributes.of(like)? {
                self.room.take(file, value.len() as u64)?;
                tolerate(fsetxattr(file, &name[..], &value, XattrFlags::empty()))?;
            }
        }
        Ok(futimens(file, &self.times(item))?)
    }

    /// Sets the metadata of a symlink, FIFO or device without opening it for I/O.
    fn dress_at(&self, folder: &Folder, name: &OsStr, item: &Item) -> io::Result<()> {
        let itself = AtFlags::SYMLINK_NOFOLLOW;
        own(item, |owner, group| chownat(folder, name, Some(owner), Some(group), itself))?;
        if item.kind != FileType::Symlink {
            // Go through a descriptor, because chmod by name would follow a symlink (fchmodat(2)).
            let node = folder.resolve(Path::new(name), OFlags::PATH, PLAIN)?;
            let handle = format!("/proc/self/fd/{}", node.as_raw_fd());
            chmod(handle, Mode::from_raw_mode(item.mode))?;
        }
        Ok(utimensat(folder, name, &self.times(item), itself)?)
    }

    fn finish_folder(&mut self, path: &Path, item: &Item) -> Result<(), CopyError> {
        let io = |error| CopyError::at(path)(error);
        let folder = self.root.plain(path).map_err(io)?;
        let like = match &item.content {
            Content::Of { origin, layer, path: from, .. }
                if self.plan.origins[*origin].keeps_owners =>
            {
                let tree = &self.plan.origins[*origin].tree;
                match tree.source(*layer, from, item.kind).map_err(io)? {
                    Source::Folder(folder) => Some(folder),
                    _ => None,
                }
            }
            _ => None,
        };
        self.dress(folder.as_fd(), item, like.as_ref().map(AsFd::as_fd)).map_err(io)
    }

    fn time(&self, item: &Item) -> (i64, i64) {
        match self.latest {
            Some(latest) if item.modified.0 >= latest => (latest, 0),
            _ => item.modified,
        }
    }

    fn times(&self, item: &Item) -> Timestamps {
        let (seconds, nanos) = self.time(item);
        let time = Timespec { tv_sec: seconds as _, tv_nsec: nanos as _ };
        Timestamps { last_access: time, last_modification: time }
    }
}

fn own(item: &Item, set: impl FnOnce(Uid, Gid) -> rustix::io::Result<()>) -> io::Result<()> {
    Ok(set(Uid::from_raw(item.owner.0), Gid::from_raw(item.owner.1))?)
}

/// Ignores errors that mean that the filesystem does not support or permit the xattr.
fn tolerate(result: rustix::io::Result<()>) -> io::Result<()> {
    match result {
        Err(Errno::NOTSUP | Errno::PERM) | Ok(()) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
