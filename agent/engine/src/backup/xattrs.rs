//! Saves and restores the extended attributes that restic cannot restore.
//!
//! Setting `security.*` needs `CAP_SYS_ADMIN` (xattr(7)), which restic does not get. That would lose
//! Samba's ACLs in `security.NTACL`. Before 0.18, restic also skips a file's remaining attributes
//! once one has failed, so an SELinux label would cost the file its POSIX ACLs. The agent therefore
//! writes the attributes of such files to a list, which is part of the snapshot.
//!
//! The list is a sequence of a path, a name and a value. Each is preceded by its length in bytes, as
//! a little-endian 32-bit number.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{FileType, OFlags, ResolveFlags, llistxattr};
use shoal_files::{SafeDir, Walk, XattrPolicy, XattrReader, kind, split};
use shoal_proto::volume::RESTORE_DIR_PREFIX;

/// The name of the list in a snapshot's metadata directory.
pub(super) const LIST_FILE: &str = "xattrs";
/// Maximum size in bytes of a path, a value or a file's list of names (xattr(7)).
const MAX_FIELD_BYTES: usize = 64 << 10;
/// The path of the saved directory itself.
const ROOT: &str = ".";

/// Returns whether restic lacks the privilege to set the attribute `name`.
pub(super) fn is_beyond_restic(name: &[u8]) -> bool {
    name.starts_with(b"security.") && name != b"security.capability"
}

/// Returns whether the attribute `name` is data. Labels are the host's policy, and `trusted.*` from a
/// forged snapshot could attack the filesystem.
fn is_kept(name: &[u8]) -> bool {
    XattrPolicy::VolumeData.keeps(name) && !name.starts_with(b"trusted.")
}

/// Writes the list for the files in `dir` to `list`. Returns false, and leaves no file, if it would be
/// empty. Blocks on the disk.
pub(super) fn save(dir: &Path, list: &Path) -> io::Result<bool> {
    let root = SafeDir::from_path(dir)?;
    let mut writer = ListWriter {
        output: BufWriter::new(File::create(list)?),
        reader: XattrReader::with_policy(XattrPolicy::VolumeData),
        names: vec![0; MAX_FIELD_BYTES],
    };
    writer.add(&root, ROOT.as_ref(), ROOT.as_ref())?;

    let mut walk = Walk::new(&root);
    // restic reports the files that cannot be read.
    while let Some(found) = walk.next().transpose() {
        let Ok(entry) = found else { continue };
        if entry.name.as_bytes().starts_with(RESTORE_DIR_PREFIX.as_bytes()) {
            if kind(&entry.stat) == FileType::Directory {
                walk.skip_dir();
            }
        } else if matches!(kind(&entry.stat), FileType::RegularFile | FileType::Directory) {
            writer.add(&entry.dir, &entry.name, &entry.path)?;
        }
    }

    let is_empty = writer.output.into_inner()?.metadata()?.len() == 0;
    if is_empty {
        fs::remove_file(list)?;
    }
    Ok(!is_empty)
}

struct ListWriter {
    output: BufWriter<File>,
    reader: XattrReader,
    names: Vec<u8>,
}

impl ListWriter {
    /// Adds the attributes of the file `name` in `dir`, if restic would lose any.
    fn add(&mut self, dir: &SafeDir, name: &OsStr, path: &Path) -> io::Result<()> {
        // Listing by name saves opening each file. The descriptor pins the directory.
        let pinned = Path::new("/proc/self/fd").join(dir.as_fd().as_raw_fd().to_string());
        let length = llistxattr(pinned.join(name), &mut self.names[..]).unwrap_or(0);
        let names = || self.names[..length].split(|byte| *byte == 0);
        if !names().any(is_beyond_restic) || !names().any(is_kept) {
            return Ok(());
        }

        let Some(file) = open(dir, name)? else { return Ok(()) };
        for (name, value) in self.reader.read(file)?.iter().filter(|(name, _)| is_kept(name)) {
            for field in [path.as_os_str().as_bytes(), name, value] {
                let length = u32::try_from(field.len()).map_err(io::Error::other)?;
                self.output.write_all(&length.to_le_bytes())?;
                self.output.write_all(field)?;
            }
        }
        Ok(())
    }
}

/// Sets the attributes of the list in `metadata_dir`, if there is one, on the files in `dir`. Returns
/// the number of attributes that the filesystem does not support. Blocks on the disk.
///
/// The list may be forged, or name files that were deleted during the backup.
pub(super) fn restore(metadata_dir: &Path, dir: &Path) -> io::Result<u64> {
    let list = match SafeDir::from_path(metadata_dir)?.open_file_checked(LIST_FILE.as_ref()) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        opened => opened?,
    };
    let Some(mut list) = list.map(BufReader::new) else { return Ok(0) };

    let root = SafeDir::from_path(dir)?;
    let mut unsupported = 0;
    while !list.fill_buf()?.is_empty() {
        let path = read_field(&mut list)?;
        let name = read_field(&mut list)?;
        let value = read_field(&mut list)?;
        let file = open_below(&root, OsStr::from_bytes(&path).as_ref())?;
        let Some(file) = file.filter(|_| is_kept(&name)) else { continue };
        match XattrPolicy::VolumeData.set(file, &name, &value) {
            Err(error) if error.kind() == ErrorKind::Unsupported => unsupported += 1,
            result => drop(result?),
        }
    }
    Ok(unsupported)
}

fn read_field(list: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    list.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_FIELD_BYTES {
        return Err(io::Error::new(ErrorKind::InvalidData, "the snapshot's list is malformed"));
    }

    let mut field = vec![0; length];
    list.read_exact(&mut field).map(|()| field)
}

/// Opens a directory or regular file at `path`, unless the path has a symlink or leaves `root`.
fn open_below(root: &SafeDir, path: &Path) -> io::Result<Option<OwnedFd>> {
    if path == Path::new(ROOT) {
        return open(root, ROOT.as_ref());
    }
    let (parent, name) = split(path);
    let parent = if parent.as_os_str().is_empty() { ROOT.as_ref() } else { parent };
    root.open_dir_nofollow(parent).map_or(Ok(None), |parent| open(&parent, name))
}

/// Opens a directory or a regular file. Returns `None` if `name` is missing or anything else.
fn open(dir: &SafeDir, name: &OsStr) -> io::Result<Option<OwnedFd>> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    if let Ok(opened) = dir.resolve(name.as_ref(), OFlags::RDONLY | OFlags::DIRECTORY, resolve) {
        return Ok(Some(opened));
    }
    match dir.open_file_checked(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        opened => Ok(opened?.map(OwnedFd::from)),
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{XattrFlags, getxattr, setxattr};

    use super::*;

    fn value(path: &Path, name: &str) -> Option<Vec<u8>> {
        let mut value = [0; 16];
        getxattr(path, name, &mut value[..]).ok().map(|length| value[..length].to_vec())
    }

    #[test]
    fn files_without_security_attributes_need_no_list() {
        let dir = tempfile::tempdir().unwrap();
        let (data, list) = (dir.path().join("data"), dir.path().join(LIST_FILE));
        fs::create_dir(&data).unwrap();
        fs::write(data.join("file"), "").unwrap();
        assert!(!save(&data, &list).unwrap() && !list.exists());
        assert_eq!(restore(dir.path(), &data).unwrap(), 0);
    }

    #[test]
    fn list_reaches_only_the_restored_files() {
        let dir = tempfile::tempdir().unwrap();
        let (data, outside) = (dir.path().join("data"), dir.path().join("outside"));
        fs::create_dir_all(data.join("sub")).unwrap();
        for file in [&outside, &data.join("sub/file")] {
            fs::write(file, "").unwrap();
        }
        setxattr(&outside, "user.a", b"own", XattrFlags::empty()).unwrap();
        std::os::unix::fs::symlink(&outside, data.join("link")).unwrap();
        std::os::unix::fs::symlink(dir.path(), data.join("up")).unwrap();

        let absolute = outside.to_str().unwrap();
        let paths = ["..", "../outside", absolute, "link", "up/outside", "gone", "sub/file", "."];
        let fields = paths.into_iter().flat_map(|path| [path, "user.a", "new"]);
        let encode = |field: &str| [&(field.len() as u32).to_le_bytes(), field.as_bytes()].concat();
        fs::write(dir.path().join(LIST_FILE), Vec::from_iter(fields.flat_map(encode))).unwrap();

        restore(dir.path(), &data).unwrap();
        assert_eq!(value(&outside, "user.a").unwrap(), b"own");
        assert_eq!(value(dir.path(), "user.a"), None);
        assert_eq!(value(&data, "user.a").unwrap(), b"new");
        assert_eq!(value(&data.join("sub/file"), "user.a").unwrap(), b"new");

        fs::write(dir.path().join(LIST_FILE), [0xff; 4]).unwrap();
        assert_eq!(restore(dir.path(), &data).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
