//! A streaming tar reader.
//!
//! Supports V7, ustar, GNU (long names, sparse files, base-256 numbers) and pax archives. Paths are
//! returned unsanitized, so the caller must prevent path traversal. Memory per entry is bounded by
//! [`MAX_EXTENDED_HEADER_BYTES`] bytes of headers and [`sparse::MAX_MAP`] bytes of sparse map, and
//! nothing carries over to the next entry.
//!
//! Shoal uses this reader for every archive it extracts. The `tar` crate splits pax headers at
//! newlines, so a line inside an xattr value can override the entry's path.

mod header;
mod pax;
mod sparse;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Timespec, Timestamps};

use crate::truncate_text::excerpt_bytes;
use header::{number, unsigned};
use pax::{ExtendedHeaders, PaxSparse};
pub use sparse::Segment;

const BLOCK: usize = 512;
/// A GNU sparse extension block holds 21 segments, each an offset and a length.
const NUMBERS_PER_SPARSE_BLOCK: usize = 42;
/// Maximum combined size in bytes of one entry's extended headers and long names. Go's reader, used
/// by Docker, applies this limit to each header. Real files stay far below it.
const MAX_EXTENDED_HEADER_BYTES: u64 = 1 << 20;

/// An error encountered while reading a tar archive.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum TarError {
    #[error("the tar archive ends in the middle of an entry")]
    Truncated,
    #[error("invalid tar header checksum: the input is not a tar archive or is corrupt")]
    Checksum,
    #[error("invalid number in field {field} of the tar header of {path:?}")]
    Number { path: String, field: &'static str },
    #[error("malformed extended header in tar archive")]
    Pax,
    #[error("tar entry has {0} bytes of extended headers, which exceeds the 1 MiB limit")]
    ExtendedHeaderTooLong(u64),
    #[error("malformed sparse file map in tar archive")]
    Sparse,
    #[error("tar entry {path:?} has unsupported type {kind:?}")]
    Kind { path: String, kind: char },
    #[error("cannot read tar archive: {0}")]
    Read(#[source] Arc<io::Error>),
}

/// Returns whether `start` begins with a valid tar header. Check this before magic numbers: a
/// header starts with a file name, which can mimic any of them.
#[must_use]
pub fn has_tar_header(start: &[u8]) -> bool {
    start.get(..BLOCK).map(tar::Header::from_byte_slice).is_some_and(header::has_valid_checksum)
}

impl From<TarError> for io::Error {
    fn from(error: TarError) -> Self {
        let kind = match &error {
            TarError::Truncated => io::ErrorKind::UnexpectedEof,
            TarError::Read(source) => source.kind(),
            _ => io::ErrorKind::InvalidData,
        };
        Self::new(kind, error)
    }
}

/// The file type of a tar entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Kind {
    File,
    Directory,
    Symlink,
    HardLink,
    CharDevice,
    BlockDevice,
    Fifo,
}

/// The metadata of a tar entry.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The file type.
    pub kind: Kind,
    /// The unsanitized path, which may be absolute or contain `..`.
    pub path: Vec<u8>,
    /// The target of a symlink or hard link.
    pub link: Vec<u8>,
    /// The permission bits, without the file type.
    pub mode: u32,
    /// The owner's user ID.
    pub uid: u32,
    /// The owner's group ID.
    pub gid: u32,
    /// The modification time as seconds and nanoseconds since the Unix epoch.
    pub mtime: (i64, u32),
    /// The file size in bytes, including holes.
    pub size: u64,
    /// Major and minor number of a device.
    pub device: (u32, u32),
    /// Extended attributes by name, unfiltered.
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The data segments, if the file is sparse.
    pub sparse: Option<Vec<Segment>>,
}

impl Entry {
    /// Returns the unsanitized path of the entry.
    #[must_use]
    pub fn name(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.path))
    }

    /// Returns the target of a symlink or hard link.
    #[must_use]
    pub fn target(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.link))
    }

    /// Returns the timestamps for the extracted file. Both are set to the entry's mtime.
    #[must_use]
    pub fn times(&self) -> Timestamps {
        let time = Timespec { tv_sec: self.mtime.0, tv_nsec: self.mtime.1.into() };
        Timestamps { last_access: time, last_modification: time }
    }
}

/// A single-pass reader of a tar archive.
pub struct Archive<R> {
    source: R,
    /// Bytes of the current entry's data that have not been read.
    remaining: u64,
    /// Padding bytes between the entry's data and the next block.
    padding: u64,
}

/// Converts a header's type flag.
fn entry_kind(flag: u8, path: &[u8]) -> Result<Kind, TarError> {
    Ok(match flag {
        // Pre-POSIX archives mark directories with a trailing slash.
        b'0' | b'\0' if path.ends_with(b"/") => Kind::Directory,
        b'0' | b'\0' | b'7' | b'S' => Kind::File,
        b'1' => Kind::HardLink,
        b'2' => Kind::Symlink,
        b'3' => Kind::CharDevice,
        b'4' => Kind::BlockDevice,
        b'5' => Kind::Directory,
        b'6' => Kind::Fifo,
        other => {
            return Err(TarError::Kind { path: excerpt_bytes(path), kind: char::from(other) });
        }
    })
}

impl<R: BufRead> Archive<R> {
    /// Creates a reader that starts at the current position of `source`.
    pub fn new(source: R) -> Self {
        Self { source, remaining: 0, padding: 0 }
    }

    /// Returns the next entry, skipping any unread data of the current entry.
    ///
    /// # Errors
    ///
    /// Returns an error if reading fails or the archive is malformed.
    #[allow(clippy::should_implement_trait)] // not an Iterator: entry data is read from the archive between calls
    pub fn next(&mut self) -> Result<Option<Entry>, TarError> {
        self.skip(self.remaining)?;
        match self.skip(self.padding) {
            // Like Go's reader, accept an archive that ends after the data of its last file.
            Ok(()) | Err(TarError::Truncated) => {}
            Err(error) => return Err(error),
        }
        self.remaining = 0;
        self.padding = 0;

        let mut extended = ExtendedHeaders::default();
        let mut has_extensions = false;
        let mut extension_bytes = 0u64;
        loop {
            let Some(header) = self.read_header()? else {
                return if has_extensions { Err(TarError::Truncated) } else { Ok(None) };
            };

            let fields = header.as_old();
            let stored_size = unsigned(&header, "size", &fields.size)?;
            // These types extend a later header: pax (`x`), global pax (`g`), GNU long name (`L`)
            // and GNU long link target (`K`).
            if matches!(fields.linkflag[0], b'x' | b'g' | b'L' | b'K') {
                extension_bytes = extension_bytes.saturating_add(stored_size);
                if extension_bytes > MAX_EXTENDED_HEADER_BYTES {
                    return Err(TarError::ExtendedHeaderTooLong(extension_bytes));
                }
            }

            match fields.linkflag[0] {
                b'x' => extended.read(&self.read_extension(stored_size)?)?,
                // Validate but ignore global pax headers. Docker ignores them too.
                b'g' => {
                    ExtendedHeaders::default().read(&self.read_extension(stored_size)?)?;
                    continue;
                }
                b'L' => extended.path = Some(until_zero(self.read_extension(stored_size)?)),
                b'K' => extended.link = Some(until_zero(self.read_extension(stored_size)?)),
                // Skip the volume label.
                b'V' => {
                    self.skip(stored_size.next_multiple_of(BLOCK as u64))?;
                    continue;
                }
                _ => return self.begin_entry(&header, extended, stored_size).map(Some),
            }
            has_extensions = true;
        }
    }

    /// Passes the current entry's stored data to `sink` in chunks.
    ///
    /// # Errors
    ///
    /// Fails if `sink` fails, or if the archive is truncated or unreadable.
    pub fn data<E: From<TarError>>(
        &mut self,
        sink: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.data_until(0, sink)
    }

    /// Passes the current entry's data to `sink` until `rest` bytes remain.
    pub(crate) fn data_until<E: From<TarError>>(
        &mut self,
        rest: u64,
        mut sink: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        while self.remaining > rest {
            let chunk = fill(&mut self.source)?;
            let wanted = usize::try_from(self.remaining - rest).unwrap_or(usize::MAX);
            let length = chunk.len().min(wanted);
            sink(&chunk[..length])?;
            self.source.consume(length);
            self.remaining -= length as u64;
        }
        Ok(())
    }

    /// Writes the current entry's contents to `output`, expanding holes to zeros.
    ///
    /// # Errors
    ///
    /// Fails if writing fails, or if the archive is truncated or unreadable.
    pub fn copy(&mut self, entry: &Entry, output: impl Write) -> io::Result<()> {
        let zeros = |output: &mut _, length| io::copy(&mut io::repeat(0).take(length), output);
        self.copy_with(entry, output, zeros)
    }

    /// Writes the current entry's contents to a new file, preserving holes. A single header can
    /// declare terabytes of them.
    ///
    /// # Errors
    ///
    /// Fails if writing fails, or if the archive is truncated or unreadable.
    pub fn write_file(&mut self, entry: &Entry, file: &File) -> io::Result<()> {
        if entry.sparse.is_some() {
            file.set_len(entry.size)?;
        }
        self.copy_with(entry, file, |file, length| {
            file.seek(SeekFrom::Current(length.cast_signed()))
        })
    }

    /// Writes the entry's data segments to `output`, and calls `write_hole` for the gaps.
    fn copy_with<W: Write>(
        &mut self,
        entry: &Entry,
        mut output: W,
        write_hole: impl Fn(&mut W, u64) -> io::Result<u64>,
    ) -> io::Result<()> {
        let whole = [Segment { offset: 0, length: entry.size }];
        // An empty last segment makes the loop write a trailing hole.
        let end = Segment { offset: entry.size, length: 0 };
        let mut written = 0;
        for segment in entry.sparse.as_deref().unwrap_or(&whole).iter().chain([&end]) {
            if segment.offset > written {
                write_hole(&mut output, segment.offset - written)?;
            }
            let rest = self.remaining.checked_sub(segment.length).ok_or(TarError::Sparse)?;
            self.data_until(rest, |chunk| output.write_all(chunk))?;
            written = segment.offset + segment.length;
        }
        Ok(())
    }

    /// Returns the underlying reader.
    pub fn into_source(self) -> R {
        self.source
    }

    /// Reads and discards the rest of the stream, including any data after the end of the archive.
    ///
    /// # Errors
    ///
    /// Returns an error if reading fails.
    pub fn drain(&mut self) -> Result<(), TarError> {
        loop {
            let chunk = self.source.fill_buf().map_err(read_error)?.len();
            if chunk == 0 {
                return Ok(());
            }
            self.source.consume(chunk);
        }
    }

    /// Builds an entry from its headers and positions the reader at the start of its data.
    fn begin_entry(
        &mut self,
        header: &tar::Header,
        extended: ExtendedHeaders,
        stored_size: u64,
    ) -> Result<Entry, TarError> {
        let fields = header.as_old();
        let path = extended.path.unwrap_or_else(|| header.path_bytes().into_owned());
        let link = extended
            .link
            .unwrap_or_else(|| header.link_name_bytes().unwrap_or_default().into_owned());
        let kind = entry_kind(fields.linkflag[0], &path)?;

        // A pax value overrides the raw field of the header.
        let parse_u32 = |field, pax: Option<u64>, raw: &[u8]| {
            let id = pax.map_or_else(|| unsigned(header, field, raw), Ok)?;
            u32::try_from(id).map_err(|_| TarError::Number { path: excerpt_bytes(&path), field })
        };
        let device = match kind {
            Kind::CharDevice | Kind::BlockDevice => {
                // The devmajor and devminor fields have the same offset in ustar and GNU headers.
                let (major, minor) = header.as_bytes()[329..345].split_at(8);
                (parse_u32("device", None, major)?, parse_u32("device", None, minor)?)
            }
            _ => (0, 0),
        };
        let mut entry = Entry {
            kind,
            link,
            mode: (unsigned(header, "mode", &fields.mode)? & 0o7777) as u32,
            uid: parse_u32("uid", extended.uid, &fields.uid)?,
            gid: parse_u32("gid", extended.gid, &fields.gid)?,
            mtime: extended.mtime.unwrap_or((number(&fields.mtime).unwrap_or(0), 0)),
            size: 0,
            device,
            xattrs: extended.xattrs,
            sparse: None,
            path,
        };

        // Like Go's reader, ignore the size of entry types that carry no data.
        if kind == Kind::File {
            self.remaining = extended.size.unwrap_or(stored_size);
            self.padding = (BLOCK as u64 - self.remaining % BLOCK as u64) % BLOCK as u64;
            if self.remaining > u64::MAX - BLOCK as u64 {
                return Err(TarError::Number { path: excerpt_bytes(&entry.path), field: "size" });
            }
            entry.size = self.remaining;
            self.read_sparse_layout(header, extended.sparse, &mut entry)?;
        }
        Ok(entry)
    }

    /// Sets the name, size and segments of a file that is sparse, in the GNU or a pax format.
    fn read_sparse_layout(
        &mut self,
        header: &tar::Header,
        pax: PaxSparse,
        entry: &mut Entry,
    ) -> Result<(), TarError> {
        if let Some(name) = pax.name {
            entry.path = name;
        }

        if header.as_old().linkflag[0] == b'S' {
            let size = header.as_gnu().ok_or(TarError::Sparse)?.realsize;
            let segments = self.read_gnu_sparse_map(header)?;
            self.make_sparse(entry, unsigned(header, "realsize", &size)?, segments)?;
        } else if let Some(size) = pax.size {
            let segments = match pax.major {
                Some(1) => self.read_pax_sparse_map()?,
                _ => sparse::from_numbers(&pax.numbers)?,
            };
            self.make_sparse(entry, size, segments)?;
        }
        Ok(())
    }

    /// Validates `segments` against the stored data and sets them on `entry`.
    fn make_sparse(
        &self,
        entry: &mut Entry,
        size: u64,
        mut segments: Vec<Segment>,
    ) -> Result<(), TarError> {
        segments.retain(|segment| segment.length > 0);
        sparse::check(&segments, size, self.remaining)?;
        entry.size = size;
        entry.sparse = Some(segments);
        Ok(())
    }

    /// Reads the segments of an old GNU sparse file from its header and the extension blocks.
    fn read_gnu_sparse_map(&mut self, header: &tar::Header) -> Result<Vec<Segment>, TarError> {
        let gnu = header.as_gnu().ok_or(TarError::Sparse)?;
        let mut numbers = Vec::new();
        let mut take = |fields: &[tar::GnuSparseHeader]| -> Result<(), TarError> {
            for field in fields.iter().filter(|field| field.offset[0] != 0) {
                numbers.push(unsigned(header, "sparse", &field.offset)?);
                numbers.push(unsigned(header, "sparse", &field.numbytes)?);
            }
            if numbers.len() > sparse::MAX_MAP / BLOCK * NUMBERS_PER_SPARSE_BLOCK {
                Err(TarError::Sparse)
            } else {
                Ok(())
            }
        };

        take(&gnu.sparse)?;
        let mut more = gnu.is_extended();
        while more {
            let mut block = tar::GnuExtSparseHeader::new();
            self.read_exact(block.as_mut_bytes())?;
            take(&block.sparse)?;
            more = block.is_extended();
        }
        sparse::from_numbers(&numbers)
    }

    /// Reads the segments of a pax 1.0 sparse file from the start of the entry's data.
    fn read_pax_sparse_map(&mut self) -> Result<Vec<Segment>, TarError> {
        let mut map = sparse::MapParser::default();
        loop {
            let mut block = [0; BLOCK];
            if self.remaining < BLOCK as u64 {
                return Err(TarError::Sparse);
            }
            self.read_exact(&mut block)?;
            self.remaining -= BLOCK as u64;
            if let Some(segments) = map.add(&block)? {
                return Ok(segments);
            }
        }
    }

    /// Reads the next header. Returns `None` on a zero block or at the end of the stream.
    fn read_header(&mut self) -> Result<Option<tar::Header>, TarError> {
        if self.source.fill_buf().map_err(read_error)?.is_empty() {
            return Ok(None);
        }
        let mut header = tar::Header::new_old();
        self.read_exact(header.as_mut_bytes())?;
        let bytes = header.as_bytes();
        if bytes.iter().all(|b| *b == 0) {
            return Ok(None);
        }
        if header::has_valid_checksum(&header) { Ok(Some(header)) } else { Err(TarError::Checksum) }
    }

    /// Reads the body of an extended header or long name. The caller must have checked `size`.
    fn read_extension(&mut self, size: u64) -> Result<Vec<u8>, TarError> {
        let mut bytes = vec![0; size as usize];
        self.read_exact(&mut bytes)?;
        self.skip(size.next_multiple_of(BLOCK as u64) - size)?;
        Ok(bytes)
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), TarError> {
        self.source.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => TarError::Truncated,
            _ => read_error(error),
        })
    }

    fn skip(&mut self, mut count: u64) -> Result<(), TarError> {
        while count > 0 {
            let chunk = fill(&mut self.source)?.len();
            let length = chunk.min(usize::try_from(count).unwrap_or(usize::MAX));
            self.source.consume(length);
            count -= length as u64;
        }
        Ok(())
    }
}

/// Returns the next buffered bytes. The end of the stream is an error.
fn fill<R: BufRead>(source: &mut R) -> Result<&[u8], TarError> {
    let chunk = source.fill_buf().map_err(read_error)?;
    if chunk.is_empty() { Err(TarError::Truncated) } else { Ok(chunk) }
}

fn read_error(error: io::Error) -> TarError {
    TarError::Read(Arc::new(error))
}

fn until_zero(mut bytes: Vec<u8>) -> Vec<u8> {
    let end = bytes.iter().position(|b| *b == 0).unwrap_or(bytes.len());
    bytes.truncate(end);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_expands_holes_to_zeros() {
        let mut builder = tar::Builder::new(Vec::new());
        let records = [("GNU.sparse.size", &b"9"[..]), ("GNU.sparse.map", b"1,2,5,1")];
        builder.append_pax_extensions(records).unwrap();
        let mut header = tar::Header::new_ustar();
        header.set_size(3);
        builder.append_data(&mut header, "file", &b"abc"[..]).unwrap();
        let bytes = builder.into_inner().unwrap();
        let (mut archive, mut data) = (Archive::new(&bytes[..]), Vec::new());
        let entry = archive.next().unwrap().unwrap();
        archive.copy(&entry, &mut data).unwrap();
        assert_eq!(data, b"\0ab\0\0c\0\0\0");
        assert!(archive.next().unwrap().is_none());
    }
}
