//! Finds the differences between a tree and its copy, by merging a walk with the copy's index.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

use rustix::fs::{Dev, FileType, Stat};

use super::wire::{Attributes, Decoder};
use super::{at, invalid, stamp};
use crate::walk::ignore_missing;
use crate::{Entry, HardLinks, SafeDir, Source, Walk, XattrPolicy, XattrReader, kind};

/// A change to the copy at one path. The variants are those of [`super::wire::Tag`].
pub(super) enum Change {
    Dir,
    DirEnd(Attributes),
    File(Box<ChangedFile>),
    Unchanged(Vec<u8>),
    Symlink(Attributes, PathBuf),
    Special(Attributes, Dev),
    HardLink(PathBuf),
    Removed,
}

/// A regular file that may differ from its copy.
pub(super) struct ChangedFile {
    pub(super) file: File,
    /// The metadata from before any contents were read.
    pub(super) stat: Stat,
    pub(super) attributes: Attributes,
    pub(super) old_stamp: Vec<u8>,
}

type Visitor<'a> = &'a mut dyn FnMut(&Path, Change) -> io::Result<()>;

/// Calls `visit` in path order. Unless `is_final` is set, a leased file counts as removed.
pub(super) fn diff(
    root: &SafeDir,
    is_final: bool,
    index: &mut dyn BufRead,
    visit: Visitor<'_>,
) -> io::Result<()> {
    let mut diff = Diff {
        root,
        is_final,
        index: Decoder(index),
        indexed: None,
        visit,
        dir: PathBuf::new(),
        links: HardLinks::new(),
        xattrs: XattrReader::with_policy(XattrPolicy::VolumeData),
    };

    diff.read_index()?;
    let mut walk = Walk::new(root);
    while let Some(entry) = walk.next()? {
        let stamp = diff.advance_index(Some(&entry.path))?;
        diff.leave_dirs(&entry.path)?;
        let change = diff.entry(&entry, stamp).map_err(at(&entry.path))?;
        diff.emit(&entry.path, change)?;
    }

    // Report the rest of the index as removed, then end all open directories, the root last.
    diff.advance_index(None)?;
    diff.leave_dirs(Path::new(""))?;
    diff.end_dir()
}

struct Diff<'a> {
    root: &'a SafeDir,
    is_final: bool,
    index: Decoder<'a>,
    /// The next path and stamp of the index.
    indexed: Option<(PathBuf, Vec<u8>)>,
    visit: Visitor<'a>,
    /// The innermost directory whose end has not been reported.
    dir: PathBuf,
    links: HardLinks,
    xattrs: XattrReader,
}

impl Diff<'_> {
    fn emit(&mut self, path: &Path, change: Change) -> io::Result<()> {
        (self.visit)(path, change).map_err(at(path))
    }

    fn read_index(&mut self) -> io::Result<()> {
        if !self.index.is_at_end()? {
            self.indexed = Some((self.index.path()?, self.index.stamp()?));
        }
        Ok(())
    }

    /// Reports the indexed paths before `next`, or all that remain, as removed. Returns the indexed
    /// stamp of `next`.
    fn advance_index(&mut self, next: Option<&Path>) -> io::Result<Vec<u8>> {
        while let Some((path, stamp)) =
            self.indexed.take_if(|(path, _)| next.is_none_or(|next| path.as_path() <= next))
        {
            self.read_index()?;
            if self.indexed.as_ref().is_some_and(|(following, _)| *following <= path) {
                return Err(invalid("the index is not sorted"));
            }
            if Some(path.as_path()) == next {
                return Ok(stamp);
            }
            self.leave_dirs(&path)?;
            // Report only the top of a removed tree, whose parent still exists.
            if path.parent() == Some(&self.dir) {
                self.emit(&path, Change::Removed)?;
            }
        }
        Ok(Vec::new())
    }

    /// Ends the open directories that do not contain `path`.
    fn leave_dirs(&mut self, path: &Path) -> io::Result<()> {
        while !path.starts_with(&self.dir) {
            self.end_dir()?;
            self.dir.pop();
        }
        Ok(())
    }

    fn end_dir(&mut self) -> io::Result<()> {
        let path = self.dir.clone();
        let Some(dir) = ignore_missing(self.root.open_dir_nofollow(&path))? else {
            return Ok(());
        };
        let xattrs = self.xattrs.read(&dir).map_err(at(&path))?;
        self.emit(&path, Change::DirEnd(Attributes::new(&dir.stat()?, xattrs)))
    }

    /// Returns the change for `entry`. Also enters a directory, and records a file with hard links.
    fn entry(&mut self, entry: &Entry, old_stamp: Vec<u8>) -> io::Result<Change> {
        let Entry { path, stat, .. } = entry;
        if kind(stat) == FileType::Directory {
            self.dir.clone_from(path);
            return Ok(Change::Dir);
        }
        if let Some(first) = self.links.find(stat) {
            return Ok(Change::HardLink(first));
        }

        let change = if old_stamp == stamp::from_metadata(stat) {
            Change::Unchanged(old_stamp)
        } else {
            let source = match Source::from_entry_checked(entry) {
                // A running file server holds a lease on the file. The final pass copies it.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && !self.is_final => {
                    Source::Vanished
                }
                source => source?,
            };
            let attributes = Attributes::new(stat, BTreeMap::new());
            match source {
                Source::File(file) => {
                    let stat = rustix::fs::fstat(&file)?;
                    let attributes = Attributes::new(&stat, self.xattrs.read(&file)?);
                    Change::File(Box::new(ChangedFile { file, stat, attributes, old_stamp }))
                }
                Source::Symlink(target) => Change::Symlink(attributes, target),
                Source::Special => Change::Special(attributes, stat.st_rdev),
                Source::Dir(_) | Source::Vanished => return Ok(Change::Removed),
            }
        };

        if stat.st_nlink > 1 {
            self.links.add(stat, path)?;
        }
        Ok(change)
    }
}
