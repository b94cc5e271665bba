//! An incremental copy of a tree on the same host.
//!
//! A file that may have changed is cloned with a reflink, or else compared with its copy. The copy
//! of an unchanged file keeps its inode and ctime, so a backup program can skip it.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Stat, ioctl_ficlone};

use super::Pass;
use super::diff::{Change, ChangedFile, diff};
use super::patch::Patcher;
use super::wire::Encoder;
use super::writeback::with_writeback;
use super::writer::TreeWriter;
use crate::free_space::FreeSpaceGuard;
use crate::{SafeDir, has_reliable_ctime, split};

/// Smaller files are compared even if reflinks are available, because a reflink flushes the file.
const MIN_REFLINK_BYTES: u64 = 256 << 10;

/// Called for each file and block. An error ends the pass.
pub(super) type Check<'a> = &'a dyn Fn() -> io::Result<()>;

/// The work that the next pass of a [`LocalSync`] has to do.
#[derive(Debug, Default, Clone, Copy)]
pub struct Survey {
    /// Disk usage of the files that may have changed.
    pub changed_bytes: u64,
    /// Additional disk space that the copy needs.
    pub needed_bytes: u64,
}

/// A copy and its index. After an error in a pass, both must be discarded.
pub struct LocalSync {
    copy: SafeDir,
    index: File,
    /// Decides which files get a stamp. None does until the source has been flushed.
    pass: Pass,
}

impl LocalSync {
    /// Starts a copy in an empty directory, which only the caller may be able to modify.
    ///
    /// # Errors
    ///
    /// Fails if the index cannot be created.
    pub fn new(copy: SafeDir) -> io::Result<Self> {
        Ok(Self { index: copy.create_tmpfile()?, copy, pass: Pass::FINAL })
    }

    /// Measures the differences without reading any contents.
    ///
    /// # Errors
    ///
    /// Fails if `check` does, or `source` cannot be read or contains the copy.
    pub fn survey(&mut self, source: &SafeDir, check: Check<'_>) -> io::Result<Survey> {
        let (mut survey, mut has_reflinks) = (Survey::default(), None);
        let copy_root = self.copy.stat()?;
        self.index.rewind()?;
        diff(source, false, &mut BufReader::new(&self.index), &mut |path, change| {
            let is_copy =
                |dir: Stat| (dir.st_dev, dir.st_ino) == (copy_root.st_dev, copy_root.st_ino);
            match change {
                Change::Dir if lstat(source, path).is_ok_and(is_copy) => {
                    return Err(super::invalid("the directory contains its own copy"));
                }
                Change::File(changed) => {
                    let bytes = disk_usage(&changed.stat);
                    let probe = || {
                        let clone = self.copy.create_tmpfile();
                        clone.is_ok_and(|clone| ioctl_ficlone(&clone, &changed.file).is_ok())
                    };
                    survey.changed_bytes += bytes;
                    if bytes < MIN_REFLINK_BYTES || !*has_reflinks.get_or_insert_with(probe) {
                        let old = lstat(&self.copy, path).map_or(0, |old| disk_usage(&old));
                        survey.needed_bytes += bytes.saturating_sub(old);
                    }
                }
                _ => {}
            }
            check()
        })?;
        Ok(survey)
    }

    /// Copies the differences while `source` may be modified, and flushes both filesystems. Returns
    /// the time that the copying took.
    ///
    /// # Errors
    ///
    /// Fails if `check` does, or a file cannot be read or written.
    pub fn approach(&mut self, source: &SafeDir, check: Check<'_>) -> io::Result<Duration> {
        self.pass = Pass::online(source)?;
        let (started, mut elapsed) = (Instant::now(), Duration::ZERO);
        // A backlog of dirty pages would delay the fsync(2) calls of a database on the same disk.
        with_writeback(&self.copy.open_dir_nofollow(Path::new(""))?, || {
            self.update(source, false, check)?;
            elapsed = started.elapsed();
            Ok(())
        })?;
        Ok(elapsed)
    }

    /// Makes the copy exact, provided that nothing modifies `source`. Does not flush the copy.
    ///
    /// # Errors
    ///
    /// Fails if `check` does, or a file cannot be read or written.
    pub fn complete(&mut self, source: &SafeDir, check: Check<'_>) -> io::Result<()> {
        let result = self.update(source, true, check);
        // The clock may be set back before the next pass.
        self.pass = Pass::FINAL;
        result
    }

    /// Applies the differences to the copy, and replaces the index.
    fn update(&mut self, source: &SafeDir, is_final: bool, check: Check<'_>) -> io::Result<()> {
        let mut index = BufWriter::new(self.copy.create_tmpfile()?);
        let (mut tree, mut patcher) = (TreeWriter::new(&self.copy)?, Patcher::new());
        self.index.rewind()?;
        diff(source, is_final, &mut BufReader::new(&self.index), &mut |path, change| {
            check()?;
            tree.charge(FreeSpaceGuard::ENTRY_COST)?;
            let mut stamp = Vec::new();
            match change {
                Change::DirEnd(attributes) => return tree.end_dir(path, &attributes),
                Change::Removed => return tree.remove(path),
                Change::Dir => tree.dir(path)?,
                Change::Unchanged(old) => stamp = old,
                Change::Symlink(attributes, target) => tree.symlink(path, &attributes, &target)?,
                Change::Special(attributes, number) => tree.special(path, &attributes, number)?,
                Change::HardLink(first) => tree.hard_link(path, &first)?,
                Change::File(changed) => {
                    copy_file(&mut tree, &mut patcher, path, &changed, check)?;
                    if has_reliable_ctime(&changed.file)? {
                        stamp = self.pass.stamp(&changed.stat);
                    }
                }
            }
            let mut entry = Encoder(&mut index);
            entry.path(path)?;
            entry.bytes(&stamp)
        })?;
        index.flush()?;
        self.index = index.into_parts().0;
        Ok(())
    }
}

fn copy_file(
    tree: &mut TreeWriter<'_>,
    patcher: &mut Patcher,
    path: &Path,
    source: &ChangedFile,
    check: Check<'_>,
) -> io::Result<()> {
    let copy = match tree.reopen(path)? {
        Some(copy) => copy,
        None => tree.file(path)?,
    };
    // A reflink never shortens its target.
    let size = source.stat.st_size.cast_unsigned();
    if copy.metadata()?.len() > size {
        copy.set_len(size)?;
    }
    if disk_usage(&source.stat) < MIN_REFLINK_BYTES || ioctl_ficlone(&copy, &source.file).is_err() {
        patcher.patch(tree, &source.file, &copy, check)?;
    }
    tree.update_attributes(&copy, &source.attributes)
}

fn lstat(root: &SafeDir, path: &Path) -> io::Result<Stat> {
    let (parent, name) = split(path);
    root.open_dir_nofollow(parent)?.lstat(name)
}

fn disk_usage(stat: &Stat) -> u64 {
    u64::try_from(stat.st_blocks).unwrap_or(0).saturating_mul(512).max(FreeSpaceGuard::ENTRY_COST)
}
