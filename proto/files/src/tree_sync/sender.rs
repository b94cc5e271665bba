//! The sending side: encodes the differences between the tree and the receiver's index.

use std::fs::File;
use std::io::{self, BufRead, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::Stat;

use super::diff::{Change, ChangedFile, diff};
use super::stamp::{self, HASH_LEN, Pass};
use super::wire::{Encoder, Tag};
use crate::{SafeDir, has_reliable_ctime, next_data};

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
    let mut sender = Sender { pass, output: Encoder(output), buffer: vec![0; MAX_EXTENT_BYTES] };
    diff(root, pass.is_final(), index, &mut |path, change| sender.change(path, change))
}

struct Sender<'a> {
    pass: Pass,
    output: Encoder<'a>,
    buffer: Vec<u8>,
}

impl Sender<'_> {
    fn change(&mut self, path: &Path, change: Change) -> io::Result<()> {
        match change {
            Change::Dir => self.output.record(Tag::Dir, path),
            Change::DirEnd(attributes) => {
                self.output.record(Tag::DirEnd, path)?;
                self.output.attributes(&attributes)
            }
            Change::File(file) => self.file(path, &file),
            Change::Unchanged(stamp) => self.unchanged(path, &stamp),
            Change::Symlink(attributes, target) => {
                self.output.record(Tag::Symlink, path)?;
                self.output.attributes(&attributes)?;
                self.output.path(&target)
            }
            Change::Special(attributes, number) => {
                self.output.record(Tag::Special, path)?;
                self.output.attributes(&attributes)?;
                self.output.number(number)
            }
            Change::HardLink(first) => {
                self.output.record(Tag::HardLink, path)?;
                self.output.path(&first)
            }
            Change::Removed => self.output.record(Tag::Removed, path),
        }
    }

    fn unchanged(&mut self, path: &Path, stamp: &[u8]) -> io::Result<()> {
        self.output.record(Tag::Unchanged, path)?;
        self.output.bytes(stamp)
    }

    fn file(&mut self, path: &Path, changed: &ChangedFile) -> io::Result<()> {
        let ChangedFile { file, stat, attributes, old_stamp } = changed;
        let mut write = |output: &mut dyn Write| {
            let mut output = Encoder(output);
            output.attributes(attributes)?;
            write_contents(file, stat, &mut self.buffer, &mut output)
        };

        // A stamp of this length is a hash of the file, so hash it again to detect a change.
        if old_stamp.len() == HASH_LEN && stamp::hash(&mut io::sink(), &mut write)? == *old_stamp {
            return self.unchanged(path, old_stamp);
        }

        self.output.record(Tag::File, path)?;
        let stamp = if self.pass.is_final() || has_reliable_ctime(file)? {
            write(self.output.0)?;
            self.pass.stamp(stat)
        } else {
            stamp::hash(self.output.0, write)?
        };
        self.output.bytes(&stamp)
    }
}

/// Writes the file's size, its extents without the holes, and the zero length that ends them.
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
