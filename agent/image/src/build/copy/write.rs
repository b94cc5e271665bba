//! Writes a planned layer to disk. The kernel copies large files, with reflinks where possible.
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
    AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid, chmod,
    chownat, fstat, linkat, mkdirat, utimensat,
};
use rustix::io::Errno;
use shoal_files::{
    Metadata, SafeDir, Source, SpecialFile, XattrPolicy, XattrReader, has_holes, kind, next_data,
    split,
};

use super::hash_cache::{self, FileHash, FileVersion, HashCache};
use super::plan::{Content, CopyPlan, Item, modified};
use crate::build::error::CopyError;
use crate::layer::FreeSpaceGuard;

impl CopyPlan {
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
        previous: Option<&PreviousLayer<'_>>,
    ) -> Result<(), CopyError> {
        DirBuilder::new().mode(0o700).create(at).map_err(CopyError::at(at))?;
        let root = SafeDir::from_path(at).map_err(CopyError::at(at))?;

        let mut dirs = Vec::new();
        let mut files = Vec::new();
        let mut hard_links = Vec::new();
        for (number, (path, item)) in self.items.iter().enumerate() {
            let list = match (item.kind, &item.content) {
                (FileType::Directory, _) => &mut dirs,
                (_, Content::HardLink(_)) => &mut hard_links,
                _ => &mut files,
            };
            list.push((number, &**path, item));
        }

        let cores = thread::available_parallelism().map_or(1, usize::from);
        let parts = if files.len() < MIN_PARALLEL_FILES { 1 } else { cores };
        let writer = || Writer {
            plan: self,
            root: &root,
            last: None,
            latest,
            previous,
            previous_dir: None,
            links_left: previous.map_or(0, |previous| previous.max_links / parts),
            attributes: XattrReader::new(),
            space: FreeSpaceGuard::new(),
        };

        // Files need their directories, and hard links need their targets.
        let mut main_writer = writer();
        main_writer.write(&dirs)?;
        if parts == 1 {
            main_writer.write(&files)?;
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
        main_writer.write(&hard_links)?;

        // Set directory metadata last: creating entries changes the mtime, and the final mode may
        // deny access to non-root users.
        for (_, path, item) in dirs.iter().rev() {
            main_writer.finish_dir(path, item)?;
        }
        Ok(())
    }
}

/// The layer that the same instruction produced previously. Unchanged files are hard-linked from
/// it, which is ten times cheaper than copying and safe because layers are immutable.
pub(in crate::build) struct PreviousLayer<'a> {
    /// The previous layer's directory, if there is one.
    pub(in crate::build) layer: Option<SafeDir>,
    pub(in crate::build) hashes: &'a HashCache,
    /// Maximum number of files to hard-link. Packing a layer needs memory for each of them.
    pub(in crate::build) max_links: usize,
}

/// Minimum number of files for copying in parallel.
const MIN_PARALLEL_FILES: usize = 500;
/// Bytes copied between free space and cancellation checks. Kept small because a small disk has
/// little reserve.
const CHUNK_SIZE: u64 = 1 << 20;
/// Maximum size of a file that is copied through memory, which takes fewer system calls.
const MAX_BUFFERED_BYTES: u64 = 32 << 10;
/// Resolve flags that forbid symlinks and escapes.
const CONFINED: ResolveFlags = ResolveFlags::BENEATH.union(ResolveFlags::NO_SYMLINKS);

struct Writer<'a> {
    plan: &'a CopyPlan,
    /// The root directory of the new layer.
    root: &'a SafeDir,
    /// The most recently used parent directory and its path.
    last: Option<(PathBuf, Arc<SafeDir>)>,
    latest: Option<i64>,
    previous: Option<&'a PreviousLayer<'a>>,
    /// The corresponding directory in the previous layer, if it exists.
    previous_dir: Option<(PathBuf, Option<Arc<SafeDir>>)>,
    /// The number of files that may still be hard-linked.
    links_left: usize,
    attributes: XattrReader,
    space: FreeSpaceGuard,
}

impl Writer<'_> {
    /// Writes `items`, each with its index in the plan.
    fn write(&mut self, items: &[(usize, &Path, &Item)]) -> Result<(), CopyError> {
        for (number, path, item) in items {
            self.plan.stop().check().map_err(|_| CopyError::Stopped)?;
            let sum = self.plan.sum(*number).copied();
            if !self.try_reuse(path, item, sum) {
                self.add(path, item, sum)?;
            }
        }
        Ok(())
    }

    /// Hard-links the file from the previous layer if its contents and metadata are identical.
    /// Returns whether it did.
    fn try_reuse(&mut self, path: &Path, item: &Item, sum: Option<FileHash>) -> bool {
        let Content::Copied { origin, .. } = &item.content else { return false };
        // Skip files from images, because only they carry xattrs.
        if self.plan.origins[*origin].keeps_owners || item.kind != FileType::RegularFile {
            return false;
        }

        let mtime = self.clamped_mtime(item);
        let Ok((dir, name)) = self.open_parent(path) else { return false };
        let (Some(previous), Some(sum)) = (self.previous, sum) else { return false };
        let Some((previous_dir, stat)) = self.lookup_previous(path) else { return false };

        let before = FileVersion::from_stat(&stat);
        let can_reuse = (stat.st_mode & 0o7777, stat.st_uid, stat.st_gid)
            == (item.mode, item.owner.0, item.owner.1)
            && modified(&stat) == mtime
            && self.links_left > 0
            && previous.hashes.find(&before) == Some(sum);
        if !can_reuse || linkat(&previous_dir, name, &dir, name, AtFlags::empty()).is_err() {
            return false;
        }

        self.links_left -= 1;
        if let Ok(stat) = previous_dir.lstat(name) {
            previous.hashes.rekey(&before, FileVersion::from_stat(&stat), sum);
        }
        true
    }

    /// Creates one entry. `sum` is the hash that its contents had when the cache key was computed.
    fn add(&mut self, path: &Path, item: &Item, sum: Option<FileHash>) -> Result<(), CopyError> {
        // The layer root already exists.
        if path.as_os_str().is_empty() {
            return Ok(());
        }

        let io = |error| CopyError::at(path)(error);
        let os = |error: Errno| io(error.into());
        let (dir, name) = self.open_parent(path).map_err(io)?;
        self.space.charge(&dir, FreeSpaceGuard::ENTRY_COST).map_err(io)?;

        match (&item.content, item.kind) {
            (_, FileType::Directory) => mkdirat(&dir, name, Mode::RWXU).map_err(os),
            (Content::HardLink(first), _) => {
                let (target_dir, target_name) = self.open_parent(first).map_err(io)?;
                linkat(&target_dir, target_name, &dir, name, AtFlags::empty()).map_err(os)
            }
            (Content::Inline(text), _) => {
                let mut file = dir.create(name).map_err(io)?;
                self.space.charge(&file, text.len() as u64).map_err(io)?;
                file.write_all(text).map_err(io)?;
                self.set_metadata(file.as_fd(), item, None).map_err(io)
            }
            (Content::Copied { origin, layer, path: from, identity }, _) => {
                let origin = &self.plan.origins[*origin];
                let changed = || CopyError::Changed(from.clone());
                let source = origin.tree.source(*layer, from, item.kind).map_err(io)?;

                match source {
                    Source::File(file) => {
                        let copied = dir.create(name).map_err(io)?;
                        let data = self.copy(&file, &copied, item.size).map_err(io)?;
                        let xattr_source = origin.keeps_owners.then_some(file.as_fd());

                        // Image files are immutable, but context files may have changed since they
                        // were hashed.
                        let context_hash = if origin.keeps_owners { None } else { sum };
                        if let Some(sum) = context_hash
                            && self.hash_copy(&dir, name, data).map_err(io)? != Some(sum)
                        {
                            if let Some(previous) = self.previous {
                                previous.hashes.invalidate(identity);
                            }
                            return Err(changed());
                        }

                        self.set_metadata(copied.as_fd(), item, xattr_source).map_err(io)?;
                        let now = fstat(&file).map_err(os)?;
                        if FileVersion::from_stat(&now) != *identity {
                            return Err(changed());
                        }

                        // Record the hash of the copy, so that the next build can hard-link it.
                        if let (Some(previous), Some(sum)) = (self.previous, context_hash) {
                            let written = fstat(&copied).map_err(os)?;
                            previous.hashes.insert(FileVersion::from_stat(&written), sum);
                        }
                        Ok(())
                    }
                    Source::Symlink(target) => {
                        if sum.is_some_and(|sum| sum != hash_cache::hash_symlink(&target)) {
                            return Err(changed());
                        }
                        self.add_special(&dir, name, item, SpecialFile::Symlink(&target))
                            .map_err(io)
                    }
                    Source::Special => {
                        let node = SpecialFile::Node(item.kind, item.device);
                        self.add_special(&dir, name, item, node).map_err(io)
                    }
                    Source::Dir(_) | Source::Vanished => Err(changed()),
                }
            }
            (Content::ImplicitDir { .. }, _) => Ok(()),
        }
    }

    /// Looks up a regular file at `path` in the previous layer. Returns its parent directory and
    /// metadata.
    fn lookup_previous(&mut self, path: &Path) -> Option<(Arc<SafeDir>, Stat)> {
        let (parent, name) = split(path);
        if self.previous_dir.as_ref().is_none_or(|(last, _)| last != parent) {
            let dir = self.previous?.layer.as_ref()?.open_dir_nofollow(parent).ok();
            self.previous_dir = Some((parent.to_owned(), dir.map(Arc::new)));
        }
        let dir = self.previous_dir.as_ref()?.1.clone()?;
        let stat = dir.lstat(name).ok()?;
        (kind(&stat) == FileType::RegularFile).then_some((dir, stat))
    }

    /// Opens the parent directory of `path` and returns it with the file name.
    fn open_parent<'p>(&mut self, path: &'p Path) -> io::Result<(Arc<SafeDir>, &'p OsStr)> {
        let (parent, name) = split(path);
        if let Some((last, dir)) = &self.last
            && last == parent
        {
            return Ok((Arc::clone(dir), name));
        }
        let dir = Arc::new(self.root.open_dir_nofollow(parent)?);
        self.last = Some((parent.to_owned(), Arc::clone(&dir)));
        Ok((dir, name))
    }

    /// Copies `size` bytes, preserving holes. Returns the bytes if they have passed through memory.
    fn copy(&mut self, from: &File, mut to: &File, size: u64) -> io::Result<Option<Vec<u8>>> {
        let is_sparse = has_holes(&fstat(from)?);
        if is_sparse || size > MAX_BUFFERED_BYTES {
            return self.copy_in_kernel(from, to, size, is_sparse).map(|()| None);
        }

        let mut data = vec![0; size as usize];
        let length = hash_cache::fill(from, &mut data, 0)?;
        data.truncate(length);
        self.space.charge(to, size)?;
        to.write_all(&data)?;
        Ok(Some(data))
    }

    fn copy_in_kernel(
        &mut self,
        mut from: &File,
        mut file: &File,
        size: u64,
        is_sparse: bool,
    ) -> io::Result<()> {
        let mut at = 0;
        while at < size {
            let mut end = size;
            if is_sparse {
                let data = next_data(from, at, size);
                (at, end) = (data.start, data.end);
                from.seek(SeekFrom::Start(at))?;
                file.seek(SeekFrom::Start(at))?;
            }

            while at < end {
                self.plan.stop().check().map_err(io::Error::other)?;
                let copied = io::copy(&mut from.take(CHUNK_SIZE.min(end - at)), &mut file)?;
                // The source was truncated. The caller detects this by its hash or timestamps.
                if copied == 0 {
                    return Ok(());
                }
                self.space.charge(file, copied)?;
                at += copied;
            }
        }

        if is_sparse {
            file.set_len(size)?;
        }
        Ok(())
    }

    /// Hashes a written file, which is read back unless its `data` is at hand.
    fn hash_copy(
        &self,
        dir: &SafeDir,
        name: &OsStr,
        data: Option<Vec<u8>>,
    ) -> io::Result<Option<FileHash>> {
        if let Some(data) = data {
            return Ok(Some(hash_cache::hash_data(&data)));
        }
        let file = dir.open_file(name)?;
        file.map(|file| hash_cache::hash_content(&file, self.plan.stop())).transpose()
    }

    /// Sets the owner, mode, xattrs and timestamps.
    fn set_metadata(
        &mut self,
        file: BorrowedFd<'_>,
        item: &Item,
        xattr_source: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        let xattrs = xattr_source.map(|source| self.attributes.read(source)).transpose()?;
        for value in xattrs.iter().flat_map(|xattrs| xattrs.values()) {
            self.space.charge(file, value.len() as u64)?;
        }
        let metadata = Metadata {
            owner: (item.owner != (0, 0)).then(|| owner(item)),
            mode: Mode::from_raw_mode(item.mode),
            xattrs: xattrs.as_ref().map(|xattrs| (xattrs, XattrPolicy::Portable)),
            times: Some(self.times(item)),
        };
        metadata.apply(file)
    }

    /// Creates a symlink, FIFO or device and sets its metadata without opening it for I/O.
    fn add_special(
        &self,
        dir: &SafeDir,
        name: &OsStr,
        item: &Item,
        special: SpecialFile<'_>,
    ) -> io::Result<()> {
        special.create(dir, name, Mode::RUSR | Mode::WUSR)?;
        let (uid, gid) = owner(item);
        let nofollow = AtFlags::SYMLINK_NOFOLLOW;
        chownat(dir, name, Some(uid), Some(gid), nofollow)?;
        if item.kind != FileType::Symlink {
            // Go through a descriptor, because chmod by name would follow a symlink (fchmodat(2)).
            let node = dir.resolve(Path::new(name), OFlags::PATH, CONFINED)?;
            let handle = format!("/proc/self/fd/{}", node.as_raw_fd());
            chmod(handle, Mode::from_raw_mode(item.mode))?;
        }
        Ok(utimensat(dir, name, &self.times(item), nofollow)?)
    }

    fn finish_dir(&mut self, path: &Path, item: &Item) -> Result<(), CopyError> {
        let io = |error| CopyError::at(path)(error);
        let dir = self.root.open_dir_nofollow(path).map_err(io)?;
        let xattr_source = match &item.content {
            Content::Copied { origin, layer, path: from, .. }
                if self.plan.origins[*origin].keeps_owners =>
            {
                let tree = &self.plan.origins[*origin].tree;
                match tree.source(*layer, from, item.kind).map_err(io)? {
                    Source::Dir(dir) => Some(dir),
                    _ => None,
                }
            }
            _ => None,
        };
        self.set_metadata(dir.as_fd(), item, xattr_source.as_ref().map(AsFd::as_fd)).map_err(io)
    }

    fn clamped_mtime(&self, item: &Item) -> (i64, i64) {
        match self.latest {
            Some(latest) if item.modified.0 >= latest => (latest, 0),
            _ => item.modified,
        }
    }

    fn times(&self, item: &Item) -> Timestamps {
        let (seconds, nanos) = self.clamped_mtime(item);
        let time = Timespec { tv_sec: seconds as _, tv_nsec: nanos as _ };
        Timestamps { last_access: time, last_modification: time }
    }
}

fn owner(item: &Item) -> (Uid, Gid) {
    (Uid::from_raw(item.owner.0), Gid::from_raw(item.owner.1))
}
