//! A deterministic tar writer: the same files always produce the same bytes.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Stat, major, minor};
use rustix::io::Errno;
use tar::{EntryType, Header};

use crate::archive::{self, Kind};
use crate::device;
use crate::platform::{fd_path, mode_bits};
use crate::safe_dir::{SafeDir, kind};
use crate::sparse::SparseReader;
use crate::walk::{Entry, HardLinks, Walk};
use crate::xattr::{XattrPolicy, XattrReader, is_encodable};

const BLOCK: u64 = 512;
/// The pax key prefix for extended attributes.
const XATTR_PREFIX: &[u8] = b"SCHILY.xattr.";

/// The contents of a file to be archived.
#[derive(Debug)]
pub enum Source {
    /// An open regular file.
    File(File),
    /// An open directory. Its children are added as separate entries.
    Dir(SafeDir),
    /// The target of a symlink.
    Symlink(PathBuf),
    /// A FIFO or device, which has no contents.
    Special,
    /// The file was removed or changed type before it could be opened.
    Vanished,
}

impl Source {
    /// Opens a walk entry. Only use this on a `nodev` mount or where an attacker cannot create
    /// device nodes.
    ///
    /// # Errors
    ///
    /// Returns an error if the file exists but cannot be opened.
    pub fn from_entry(entry: &Entry) -> io::Result<Self> {
        Self::open(entry, SafeDir::open_file)
    }

    /// Opens a walk entry with [`SafeDir::open_file_checked`], which never opens a device.
    ///
    /// # Errors
    ///
    /// Returns an error if the file exists but cannot be opened.
    pub fn from_entry_checked(entry: &Entry) -> io::Result<Self> {
        Self::open(entry, SafeDir::open_file_checked)
    }

    fn open(
        entry: &Entry,
        file: fn(&SafeDir, &OsStr) -> io::Result<Option<File>>,
    ) -> io::Result<Self> {
        let opened = match kind(&entry.stat) {
            FileType::RegularFile => file(&entry.dir, &entry.name).map(Self::file),
            FileType::Directory => {
                entry.dir.open_dir_nofollow(Path::new(&entry.name)).map(Self::Dir)
            }
            FileType::Symlink => entry.dir.read_link(&entry.name).map(Self::Symlink),
            _ => Ok(Self::Special),
        };
        // These errors mean that the file was removed or replaced with another type.
        let is_gone = |error: &io::Error| {
            let errno = Errno::from_io_error(error);
            matches!(errno, Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::INVAL))
        };
        match opened {
            Err(error) if is_gone(&error) => Ok(Self::Vanished),
            opened => opened,
        }
    }

    /// Wraps an open regular file. `None` becomes [`Self::Vanished`].
    #[must_use]
    pub fn file(file: Option<File>) -> Self {
        file.map_or(Self::Vanished, Self::File)
    }

    /// Returns the metadata of the open descriptor, or `fallback` if there is none. This prevents a
    /// file that was swapped in from being archived with the permissions of the original.
    ///
    /// # Errors
    ///
    /// Returns any error from fstat(2).
    pub fn stat(&self, fallback: &Stat) -> io::Result<Stat> {
        match self {
            Self::File(file) => Ok(rustix::fs::fstat(file)?),
            Self::Dir(dir) => dir.stat(),
            Self::Symlink(_) | Self::Special | Self::Vanished => Ok(*fallback),
        }
    }
}

/// A tar writer that preserves owners, permissions, mtimes in whole seconds, xattrs and hard
/// links. Holes are written as zeros because other engines reject sparse headers.
pub struct Packer<W: Write> {
    output: W,
    /// The first archive path of each hard-linked file.
    links: HardLinks,
    attributes: XattrReader,
    omitted_xattrs: usize,
}

impl<W: Write> Packer<W> {
    /// Creates a packer that writes to `output` and keeps [portable](XattrPolicy::Portable) xattrs.
    pub fn new(output: W) -> Self {
        Self::with_policy(output, XattrPolicy::Portable)
    }

    /// Creates a packer that writes to `output` and keeps the xattrs of `policy`.
    pub fn with_policy(output: W, policy: XattrPolicy) -> Self {
        let attributes = XattrReader::with_policy(policy);
        Self { output, links: HardLinks::new(), attributes, omitted_xattrs: 0 }
    }

    /// Returns the number of xattrs so far that the policy keeps, but whose names contain `=`,
    /// which tar cannot represent.
    #[must_use]
    pub fn omitted_xattrs(&self) -> usize {
        self.omitted_xattrs
    }

    /// Opens a walk entry with [`Source::from_entry_checked`] and adds it to the archive as `name`.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or the archive cannot be written.
    pub fn add_entry(&mut self, name: &Path, entry: &Entry) -> io::Result<()> {
        let source = Source::from_entry_checked(entry)?;
        let metadata = source.stat(&entry.stat)?;
        self.add(name, &metadata, source)
    }

    /// Adds a file with the metadata returned by [`Source::stat`]. An empty `name` denotes the
    /// archive's root directory.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or the archive cannot be written.
    pub fn add(&mut self, name: &Path, metadata: &Stat, source: Source) -> io::Result<()> {
        let entry_type = match kind(metadata) {
            FileType::RegularFile => EntryType::Regular,
            FileType::Directory => EntryType::Directory,
            FileType::Symlink => EntryType::Symlink,
            FileType::Fifo => EntryType::Fifo,
            FileType::CharacterDevice => EntryType::Char,
            FileType::BlockDevice => EntryType::Block,
            // Tar cannot represent sockets.
            FileType::Socket | FileType::Unknown => return Ok(()),
        };
        if matches!(source, Source::Vanished) {
            return Ok(());
        }

        let mut header = header(metadata, entry_type);
        if entry_type != EntryType::Directory && metadata.st_nlink > 1 {
            if let Some(first) = self.links.find(metadata) {
                header.set_entry_type(EntryType::Link);
                return self.write(header, name, first.as_os_str().as_bytes(), &[], io::empty());
            }
            self.links.add(metadata, name)?;
        }

        let mut records = Vec::new();
        // The header stores only times since 1970, so an earlier time needs a pax record.
        if metadata.st_mtime < 0 {
            records.push((b"mtime".to_vec(), metadata.st_mtime.to_string().into_bytes()));
        }
        match source {
            Source::File(file) => {
                records.extend(self.xattr_records(&file)?);
                self.add_file(header, name, &records, (&file, metadata))
            }
            Source::Dir(dir) => {
                records.extend(self.xattr_records(&dir)?);
                self.write(header, name, b"", &records, io::empty())
            }
            Source::Symlink(target) => {
                self.write(header, name, target.as_os_str().as_bytes(), &records, io::empty())
            }
            Source::Special => {
                // Archive the original number of a device that was extracted with an inert number.
                let number = device::original(kind(metadata), metadata.st_rdev);
                header.set_device_major(major(number))?;
                header.set_device_minor(minor(number))?;
                self.write(header, name, b"", &records, io::empty())
            }
            Source::Vanished => Ok(()),
        }
    }

    /// Adds an empty root-owned marker file, such as a whiteout.
    ///
    /// # Errors
    ///
    /// Fails if the archive cannot be written.
    pub fn add_marker(&mut self, name: &Path) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_mode(0);
        for set in [Header::set_uid, Header::set_gid, Header::set_mtime, Header::set_size] {
            set(&mut header, 0);
        }
        self.write(header, name, b"", &[], io::empty())
    }

    /// Adds the header of a file that is not on disk, without xattrs. The caller appends
    /// `entry.size` bytes to [`Self::output_mut`] and pads them to a multiple of 512.
    ///
    /// # Errors
    ///
    /// Fails if the archive cannot be written.
    pub fn add_header(&mut self, entry: &archive::Entry) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_entry_type(match entry.kind {
            Kind::File => EntryType::Regular,
            Kind::Directory => EntryType::Directory,
            Kind::Symlink => EntryType::Symlink,
            Kind::HardLink => EntryType::Link,
            Kind::CharDevice => EntryType::Char,
            Kind::BlockDevice => EntryType::Block,
            Kind::Fifo => EntryType::Fifo,
        });

        header.set_mode(entry.mode);
        header.set_uid(entry.uid.into());
        header.set_gid(entry.gid.into());
        header.set_mtime(u64::try_from(entry.mtime.0).unwrap_or(0));
        header.set_size(entry.size);
        header.set_device_major(entry.device.0)?;
        header.set_device_minor(entry.device.1)?;
        self.write(header, entry.name(), &entry.link, &[], io::empty())
    }

    /// Returns the underlying writer.
    pub fn output_mut(&mut self) -> &mut W {
        &mut self.output
    }

    /// Writes the end-of-archive marker and returns the writer.
    ///
    /// # Errors
    ///
    /// Fails if the archive cannot be written.
    pub fn finish(mut self) -> io::Result<W> {
        self.output.write_all(&[0; 2 * BLOCK as usize])?;
        self.output.flush()?;
        Ok(self.output)
    }

    /// Returns the pax records for the file's xattrs.
    fn xattr_records(&mut self, file: impl AsFd) -> io::Result<Vec<Record>> {
        let mut records = Vec::new();
        for (name, value) in self.attributes.read(file)? {
            match is_encodable(&name) {
                true => records.push(([XATTR_PREFIX, &name].concat(), value)),
                false => self.omitted_xattrs += 1,
            }
        }
        Ok(records)
    }

    fn add_file(
        &mut self,
        mut header: Header,
        name: &Path,
        records: &[Record],
        (file, metadata): (&File, &Stat),
    ) -> io::Result<()> {
        // The file may change while it is read, so pad or truncate the data to the size in the
        // header.
        let size = u64::try_from(metadata.st_size).unwrap_or(0);
        header.set_size(size);
        let data = SparseReader::new(file, metadata).chain(io::repeat(0)).take(size);
        self.write(header, name, b"", records, data)
    }

    /// Writes one entry: its pax records, any long names, its header and its data.
    fn write(
        &mut self,
        mut header: Header,
        name: &Path,
        link: &[u8],
        records: &[Record],
        data: impl Read,
    ) -> io::Result<()> {
        let mut name = name.as_os_str().as_bytes().to_vec();
        if header.entry_type() == EntryType::Directory {
            name.extend_from_slice(if name.is_empty() { b"./" } else { b"/" });
        }

        if !records.is_empty() {
            self.write_special(
                EntryType::XHeader,
                &records.iter().flat_map(encode_record).collect::<Vec<_>>(),
            )?;
        }

        // A name that does not fit its field is truncated there and written in full as a GNU long
        // name.
        let fields = header.as_old_mut();
        for (text, field, kind) in [
            (link, &mut fields.linkname, EntryType::GNULongLink),
            (&name, &mut fields.name, EntryType::GNULongName),
        ] {
            let length = text.len().min(field.len());
            field[..length].copy_from_slice(&text[..length]);
            if length < text.len() {
                self.write_special(kind, &[text, b"\0"].concat())?;
            }
        }

        header.set_cksum();
        self.write_padded(&header, data)
    }

    /// Writes a GNU long name or pax header for the next entry.
    fn write_special(&mut self, kind: EntryType, data: &[u8]) -> io::Result<()> {
        let mut header = Header::new_gnu();
        let name = b"././@LongLink";
        header.as_old_mut().name[..name.len()].copy_from_slice(name);
        header.set_entry_type(kind);
        header.set_mode(0o644);
        for set in [Header::set_uid, Header::set_gid, Header::set_mtime] {
            set(&mut header, 0);
        }
        header.set_size(data.len() as u64);
        header.set_cksum();
        self.write_padded(&header, data)
    }

    fn write_padded(&mut self, header: &Header, mut data: impl Read) -> io::Result<()> {
        self.output.write_all(header.as_bytes())?;
        let length = io::copy(&mut data, &mut self.output)?;
        let padding = length.next_multiple_of(BLOCK) - length;
        self.output.write_all(&[0; BLOCK as usize][..padding as usize])
    }
}

/// Returns whether `root` can be archived without loss. Archives omit sockets and some xattrs, so
/// directories that differ in those produce the same bytes. The directory must not change during
/// the call.
///
/// # Errors
///
/// Fails if the directory cannot be read.
pub fn packs_losslessly(root: &SafeDir) -> io::Result<bool> {
    let mut walk = Walk::new(root);
    let mut attributes = XattrReader::new();
    while let Some(entry) = walk.next()? {
        let is_opened = match kind(&entry.stat) {
            FileType::Socket | FileType::Unknown => return Ok(false),
            kind => matches!(kind, FileType::RegularFile | FileType::Directory),
        };
        let dir = fd_path(entry.dir.as_fd())?;
        if attributes.would_drop_any(&dir.join(&entry.name), is_opened)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A pax record as `(key, value)`.
type Record = (Vec<u8>, Vec<u8>);

/// Encodes a record as `LENGTH KEY=VALUE\n`, where the length includes its own digits (pax(1), "pax
/// Extended Header").
fn encode_record((key, value): &Record) -> Vec<u8> {
    let rest = key.len() + value.len() + b" =\n".len();
    let mut length = rest + 1;
    // Adding the digits can make the length itself one digit longer.
    while length != rest + length.to_string().len() {
        length = rest + length.to_string().len();
    }
    [length.to_string().as_bytes(), b" ", key, b"=", value, b"\n"].concat()
}

fn header(metadata: &Stat, entry_type: EntryType) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(entry_type);
    header.set_mode(mode_bits(metadata));
    header.set_uid(metadata.st_uid.into());
    header.set_gid(metadata.st_gid.into());
    header.set_mtime(u64::try_from(metadata.st_mtime).unwrap_or(0));
    header.set_size(0);
    header
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::fs;
    use std::os::unix::ffi::OsStringExt;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn pack(dir: &Path) -> Vec<u8> {
        let root = SafeDir::from_path(dir).unwrap();
        let mut packer = Packer::new(Vec::new());
        let mut walk = Walk::new(&root);
        while let Some(entry) = walk.next().unwrap() {
            packer.add_entry(&entry.path, &entry).unwrap();
        }
        packer.finish().unwrap()
    }

    #[test]
    fn detects_lossy_archives() {
        let dir = tempfile::tempdir().unwrap();
        let is_whole = || packs_losslessly(&SafeDir::from_path(dir.path()).unwrap()).unwrap();
        let (file, socket) = (dir.path().join("file"), dir.path().join("socket"));
        fs::write(&file, "").unwrap();
        let set = |name| rustix::fs::setxattr(&file, name, b"x", rustix::fs::XattrFlags::empty());
        set("user.a").unwrap();
        assert!(is_whole());
        std::os::unix::net::UnixListener::bind(&socket).unwrap();
        assert!(!is_whole());
        fs::remove_file(socket).unwrap();
        set("user.a=b").unwrap();
        assert!(!is_whole());
    }

    #[test]
    fn record_length_includes_its_own_digits() {
        for length in 0..200 {
            let bytes = encode_record(&(b"k".to_vec(), vec![b'v'; length]));
            let digits = bytes.split(|byte| *byte == b' ').next().unwrap();
            assert_eq!(std::str::from_utf8(digits).unwrap().parse(), Ok(bytes.len()));
        }
    }

    #[test]
    fn tar_crate_reads_long_names_links_and_holes() {
        let dir = tempfile::tempdir().unwrap();
        let long = OsString::from_vec(vec![0xff; 200]);
        fs::write(dir.path().join(&long), "data").unwrap();
        fs::hard_link(dir.path().join(&long), dir.path().join("z")).unwrap();
        symlink("a//b/", dir.path().join("link")).unwrap();
        File::create(dir.path().join("sparse")).unwrap().set_len(10_000).unwrap();
        let bytes = pack(dir.path());
        let mut archive = tar::Archive::new(&bytes[..]);
        let mut seen = Vec::new();
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let link = entry.link_name_bytes().map(|link| link.into_owned());
            let mut data = Vec::new();
            entry.read_to_end(&mut data).unwrap();
            seen.push((entry.path_bytes().into_owned(), link, data));
        }
        assert_eq!(seen[0], (b"link".to_vec(), Some(b"a//b/".to_vec()), vec![]));
        assert_eq!(seen[1].2, fs::read(dir.path().join("sparse")).unwrap());
        let long = long.into_vec();
        assert_eq!(seen[2], (b"z".to_vec(), None, b"data".to_vec()));
        assert_eq!(seen[3], (long, Some(b"z".to_vec()), vec![]));
    }

    #[test]
    fn swapped_file_does_not_inherit_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str, mode| {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            path
        };
        let program = write("a", "program", 0o4755);
        let root = SafeDir::from_path(dir.path()).unwrap();
        let entry = Walk::new(&root).next().unwrap().unwrap();
        fs::rename(write("b", "other", 0o644), program).unwrap();
        let mut packer = Packer::new(Vec::new());
        packer.add_entry(&entry.path, &entry).unwrap();
        let bytes = packer.finish().unwrap();
        let mut archive = tar::Archive::new(&bytes[..]);
        let packed = archive.entries().unwrap().next().unwrap().unwrap();
        assert_eq!(packed.header().mode().unwrap(), 0o644);
        assert_eq!(io::read_to_string(packed).unwrap(), "other");
    }

    #[test]
    fn concurrent_truncation_keeps_archive_valid() {
        /// A writer that truncates the source file once its header is written.
        struct TruncatingWriter(Vec<u8>, File);
        impl Write for TruncatingWriter {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.1.set_len(10)?;
                self.0.write(bytes)
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data");
        fs::write(&path, [b'a'; 1000]).unwrap();
        let output = TruncatingWriter(Vec::new(), File::options().write(true).open(&path).unwrap());
        let mut packer = Packer::new(output);
        let root = SafeDir::from_path(dir.path()).unwrap();
        let entry = Walk::new(&root).next().unwrap().unwrap();
        packer.add_entry(&entry.path, &entry).unwrap();
        let bytes = packer.finish().unwrap().0;
        let mut archive = tar::Archive::new(&bytes[..]);
        let mut read = Vec::new();
        archive.entries().unwrap().next().unwrap().unwrap().read_to_end(&mut read).unwrap();
        assert_eq!(read, [&[b'a'; 10][..], &[0; 990]].concat());
    }
}
