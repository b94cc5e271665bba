//! The sending side: merges a walk of the tree with the receiver's index.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Stat};

use super::stamp::{self, HASH_LEN, Pass};
use super::wire::{Attributes, Decoder, Encoder, Tag};
use super::{at, invalid};
use crate::walk::ignore_missing;
use crate::{
    Entry, HardLinks, SafeDir, Source, Walk, XattrPolicy, XattrReader, has_reliable_ctime, kind,
    next_data,
};

/// Maximum length of one extent in bytes.
const MAX_EXTENT_BYTES: usize = 256 << 10;

/// Writes the differences between `root` and the copy that `index` describes. The index is empty in
/// the first pass.
///
/// # Errors
///
/// Fails if a file cannot be read, the index is malformed or `output` fails.
pub fn send(
    root: &SafeDir,
    pass: Pass,
    index: &mut dyn BufRead,
    output: &mut dyn Write,
) -> io::Result<()> {
    let mut sender = Sender {
        root,
        pass,
        index: Decoder(index),
        indexed: None,
        output: Encoder(output),
        dir: PathBuf::new(),
        links: HardLinks::new(),
        xattrs: XattrReader::with_policy(XattrPolicy::VolumeData),
        buffer: vec![0; MAX_EXTENT_BYTES],
    };
    sender.read_index()?;
    let mut walk = Walk::new(root);
    while let Some(entry) = walk.next()? {
        let stamp = sender.advance_index(Some(&entry.path))?;
        sender.leave_dirs(&entry.path)?;
        sender.entry(&entry, &stamp).map_err(at(&entry.path))?;
    }
    sender.advance_index(None)?;
    sender.leave_dirs(Path::new(""))?;
    sender.end_dir()
}

struct Sender<'a> {
    root: &'a SafeDir,
    pass: Pass,
    index: Decoder<'a>,
    /// The next path and stamp of the index.
    indexed: Option<(PathBuf, Vec<u8>)>,
    output: Encoder<'a>,
    /// The innermost directory whose end has not been sent.
    dir: PathBuf,
    links: HardLinks,
    xattrs: XattrReader,
    buffer: Vec<u8>,
}

impl Sender<'_> {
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
            // Otherwise the path was removed together with an ancestor.
            if path.parent() == Some(&self.dir) {
                self.output.record(Tag::Removed, &path)?;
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
        let Some(dir) = ignore_missing(self.root.open_dir_nofollow(&self.dir))? else {
            return Ok(());
        };
        let xattrs = self.xattrs.read(&dir).map_err(at(&self.dir))?;
        self.output.record(Tag::DirEnd, &self.dir)?;
        self.output.attributes(&Attributes::new(&dir.stat()?, xattrs))
    }

    fn entry(&mut self, entry: &Entry, stamp: &[u8]) -> io::Result<()> {
        let Entry { path, stat, .. } = entry;
        if kind(stat) == FileType::Directory {
            self.dir.clone_from(path);
            return self.output.record(Tag::Dir, path);
        }
        if let Some(first) = self.links.find(stat) {
            self.output.record(Tag::HardLink, path)?;
            return self.output.path(&first);
        }
        if stamp == stamp::from_metadata(stat) {
            self.unchanged(path, stamp)?;
        } else {
            let source = match Source::from_entry_checked(entry) {
                // A running file server holds a lease on the file. The final pass copies it.
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock && !self.pass.is_final() =>
                {
                    Source::Vanished
                }
                source => source?,
            };
            match source {
                Source::File(file) => self.file(path, &file, stamp)?,
                Source::Symlink(target) => {
                    self.output.record(Tag::Symlink, path)?;
                    self.output.attributes(&Attributes::new(stat, BTreeMap::new()))?;
                    self.output.path(&target)?;
                }
                Source::Special => {
                    self.output.record(Tag::Special, path)?;
                    self.output.attributes(&Attributes::new(stat, BTreeMap::new()))?;
                    self.output.number(stat.st_rdev)?;
                }
                Source::Dir(_) | Source::Vanished => return self.output.record(Tag::Removed, path),
            }
        }
        if stat.st_nlink > 1 {
            self.links.add(stat, path)?;
        }
        Ok(())
    }

    fn unchanged(&mut self, path: &Path, stamp: &[u8]) -> io::Result<()> {
        self.output.record(Tag::Unchanged, path)?;
        self.output.bytes(stamp)
    }

    fn file(&mut self, path: &Path, file: &File, old_stamp: &[u8]) -> io::Result<()> {
        let stat = rustix::fs::fstat(file)?;
        let attributes = Attributes::new(&stat, self.xattrs.read(file)?);
        let mut write = |output: &mut dyn Write| {
            let mut output = Encoder(output);
            output.attributes(&attributes)?;
            write_contents(file, &stat, &mut self.buffer, &mut output)
        };
        if old_stamp.len() == HASH_LEN && stamp::hash(&mut io::sink(), &mut write)? == old_stamp {
            return self.unchanged(path, old_stamp);
        }
        self.output.record(Tag::File, path)?;
        let stamp = if self.pass.is_final() || has_reliable_ctime(file)? {
            write(self.output.0)?;
            self.pass.stamp(&stat)
        } else {
            stamp::hash(self.output.0, write)?
        };
        self.output.bytes(&stamp)
    }
}

fn write_contents(
    file: &File,
    stat: &Stat,
    buffer: &mut [u8],
    output: &mut Encoder<'_>,
) -> io::Result<()> {
    let size = u64::try_from(stat.st_size).unwrap_or(0);
    output.number(size)?;
    let mut data = 0..0;
    while data.start < size {
        // On ext4 and btrfs, seeking also waits for a write(2) that has already set the ctime. XFS
        // does so when reading.
        if data.is_empty() {
            data = next_data(file, data.start, size);
        }
        let wanted = (data.end - data.start).min(buffer.len() as u64) as usize;
        let length = file.read_at(&mut buffer[..wanted], data.start)?;
        if length == 0 {
            break;
        }
        output.number(length as u64)?;
        output.number(data.start)?;
        output.0.write_all(&buffer[..length])?;
        data.start += length as u64;
    }
    output.number(0)
}
