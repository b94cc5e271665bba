//! Encoding of the stream and the index. Numbers are 64-bit little-endian, and byte strings are
//! prefixed with their length.
//!
//! A record of the stream is a [`Tag`], a path and the fields that the tag lists. An entry of the
//! index is a path and a stamp.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, BufRead, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Stat, Timespec};

use super::invalid;
use crate::xattr::{MAX_TOTAL_BYTES, MAX_XATTR_BYTES, OVERHEAD};
use crate::{MAX_PATH, times};

/// Maximum length in bytes of a directory's path plus a file name.
const MAX_PATH_BYTES: usize = MAX_PATH + 256;
const MAX_STAMP_BYTES: usize = 64;

/// The type of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tag {
    /// A directory. Its contents follow.
    Dir,
    /// A directory's attributes, sent after its contents. The root's record ends the stream.
    DirEnd,
    /// Attributes, size, extents (length, offset, data), a zero length and the stamp.
    File,
    /// The stamp of a file that the receiver already has.
    Unchanged,
    /// Attributes and target.
    Symlink,
    /// Attributes and device number of a FIFO, socket or device.
    Special,
    /// The path of an earlier link to the same file.
    HardLink,
    /// A file or tree that no longer exists.
    Removed,
}

/// The metadata that a copy preserves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Attributes {
    /// File type and permission bits.
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) mtime: Timespec,
    pub(super) xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Attributes {
    pub(super) fn new(stat: &Stat, xattrs: BTreeMap<Vec<u8>, Vec<u8>>) -> Self {
        let mtime = times(stat).last_modification;
        Self { mode: stat.st_mode, uid: stat.st_uid, gid: stat.st_gid, mtime, xattrs }
    }
}

pub(super) struct Encoder<'a>(pub(super) &'a mut dyn Write);

impl Encoder<'_> {
    pub(super) fn number(&mut self, number: u64) -> io::Result<()> {
        self.0.write_all(&number.to_le_bytes())
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.number(bytes.len() as u64)?;
        self.0.write_all(bytes)
    }

    pub(super) fn path(&mut self, path: &Path) -> io::Result<()> {
        self.bytes(path.as_os_str().as_bytes())
    }

    pub(super) fn record(&mut self, tag: Tag, path: &Path) -> io::Result<()> {
        self.number(tag as u64)?;
        self.path(path)
    }

    pub(super) fn attributes(&mut self, attributes: &Attributes) -> io::Result<()> {
        let Attributes { mode, uid, gid, mtime, xattrs } = attributes;
        for number in [mode, uid, gid] {
            self.number(u64::from(*number))?;
        }
        self.number(mtime.tv_sec.cast_unsigned())?;
        self.number(mtime.tv_nsec.cast_unsigned())?;
        self.number(xattrs.len() as u64)?;
        xattrs.iter().try_for_each(|(name, value)| {
            self.bytes(name)?;
            self.bytes(value)
        })
    }
}

/// Reads untrusted input. Every length is checked before memory is allocated for it.
pub(super) struct Decoder<'a>(pub(super) &'a mut dyn BufRead);

impl Decoder<'_> {
    pub(super) fn is_at_end(&mut self) -> io::Result<bool> {
        Ok(self.0.fill_buf()?.is_empty())
    }

    pub(super) fn number(&mut self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.0.read_exact(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn small_number(&mut self) -> io::Result<u32> {
        u32::try_from(self.number()?).map_err(|_| invalid("number is out of range"))
    }

    fn bytes(&mut self, limit: usize) -> io::Result<Vec<u8>> {
        let length = usize::try_from(self.number()?).ok().filter(|length| *length <= limit);
        let mut bytes = vec![0; length.ok_or_else(|| invalid("field is too long"))?];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(super) fn path(&mut self) -> io::Result<PathBuf> {
        Ok(OsString::from_vec(self.bytes(MAX_PATH_BYTES)?).into())
    }

    pub(super) fn stamp(&mut self) -> io::Result<Vec<u8>> {
        self.bytes(MAX_STAMP_BYTES)
    }

    pub(super) fn record(&mut self) -> io::Result<(Tag, PathBuf)> {
        use Tag::{Dir, DirEnd, File, HardLink, Removed, Special, Symlink, Unchanged};
        let number = self.number()?;
        let tags = [Dir, DirEnd, File, Unchanged, Symlink, Special, HardLink, Removed];
        let tag = tags.into_iter().find(|tag| *tag as u64 == number);
        Ok((tag.ok_or_else(|| invalid("unknown record type"))?, self.path()?))
    }

    pub(super) fn attributes(&mut self) -> io::Result<Attributes> {
        let (mode, uid, gid) = (self.small_number()?, self.small_number()?, self.small_number()?);
        let mtime =
            Timespec { tv_sec: self.number()?.cast_signed(), tv_nsec: self.small_number()?.into() };
        let (mut xattrs, mut total) = (BTreeMap::new(), 0);
        for _ in 0..self.number()? {
            let (name, value) = (self.bytes(MAX_XATTR_BYTES)?, self.bytes(MAX_XATTR_BYTES)?);
            total += name.len() + value.len() + OVERHEAD;
            if total > MAX_TOTAL_BYTES {
                return Err(invalid("extended attributes are too large"));
            }
            xattrs.insert(name, value);
        }
        Ok(Attributes { mode, uid, gid, mtime, xattrs })
    }
}
