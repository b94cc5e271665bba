//! Extended attributes that mean the same on another host.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{fgetxattr, flistxattr, lgetxattr, llistxattr};
use rustix::io::Errno;

/// The longest list of names, and the longest value (xattr(7)).
const MOST: usize = 64 << 10;

/// As long as most lists. The kernel takes memory for as much as it is asked for.
const USUAL: usize = 256;

/// Bytes that those of one file may take: as many as an archive can tell of it (an extended header that is unpacked
/// has 1 MiB at the most). Some file systems keep thousands of the longest.
const MOST_TOGETHER: usize = 1 << 20;
/// What an archive says of one besides its name and value.
const OVERHEAD: usize = 32;

const CAPABILITY: &[u8] = b"security.capability";
/// Bytes of capabilities that count in somebody's user namespace alone. They name a user of this host, and any login can make
/// them: they are left out (capabilities(7), "Namespaced file capabilities").
const NAMESPACED: usize = 24;

/// Whether an attribute belongs to the file and not to the host that it is on. Overlayfs's own would
/// redirect directories of the layers below; labels and signatures are the host's policy; and file systems believe those
/// that only the host's root can set (`trusted.SGI_ACL_FILE` is what XFS has on its disk).
#[must_use]
pub fn is_portable(name: &[u8]) -> bool {
    let portable = [&b"user."[..], b"system.posix_acl_"];
    let begins = |prefixes: &[&[u8]]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    // An archive ends a name with the first equals sign.
    let can_be_told = !name.contains(&0) && !name.contains(&b'=');
    can_be_told && !name.starts_with(b"user.overlay.") && (name == CAPABILITY || begins(&portable))
}

/// Reads files' attributes, one after another into the same memory.
pub struct Attributes {
    names: Vec<u8>,
    value: Vec<u8>,
    /// Bytes that those of one file may take.
    room: usize,
}

impl Default for Attributes {
    fn default() -> Self {
        Self::new()
    }
}

impl Attributes {
    /// With the memory for the longest.
    #[must_use]
    pub fn new() -> Self {
        Self::within(MOST_TOGETHER)
    }

    fn within(room: usize) -> Self {
        Self { names: vec![0; MOST], value: vec![0; MOST], room }
    }

    /// Those of an open file that are portable, by name.
    ///
    /// # Errors
    /// They can't be read, or take more than 1 MiB together ([`io::ErrorKind::FileTooLarge`]).
    pub fn of(&mut self, file: impl AsFd) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        let (mut found, mut left) = (BTreeMap::new(), self.room);
        let listed = match flistxattr(&file, &mut self.names[..USUAL]) {
            Err(Errno::RANGE) => flistxattr(&file, &mut self.names[..]),
            listed => listed,
        };
        let length = match listed {
            Ok(length) => length,
            Err(Errno::OPNOTSUPP) => return Ok(found),
            Err(error) => return Err(error.into()),
        };
        for name in self.names[..length].split(|byte| *byte == 0).filter(|name| is_portable(name)) {
            match fgetxattr(&file, name, &mut self.value[..]) {
                Ok(NAMESPACED) | Err(Errno::OVERFLOW) if name == CAPABILITY => {}
                Ok(length) => {
                    let rest = left.checked_sub(name.len() + length + OVERHEAD);
                    left = rest.ok_or_else(|| {
                        let why = "its extended attributes take more than 1 MiB";
                        io::Error::new(io::ErrorKind::FileTooLarge, why)
                    })?;
                    found.insert(name.to_vec(), self.value[..length].to_vec());
                }
                // Gone since it was listed.
                Err(Errno::NODATA) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(found)
    }

    /// Whether a file has one that [`Self::of`] does not give as it is, and that is not the host's own: labels, and what
    /// overlayfs notes. `is_opened`: it is of a kind that is asked at all.
    pub(crate) fn lose_some(&mut self, path: &Path, is_opened: bool) -> io::Result<bool> {
        let listed = match llistxattr(path, &mut self.names[..USUAL]) {
            Err(Errno::RANGE) => llistxattr(path, &mut self.names[..]),
            Err(Errno::OPNOTSUPP) => Ok(0),
            listed => listed,
        };
        for name in self.names[..listed?].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            let is_kept = match name {
                CAPABILITY => {
                    is_opened && lgetxattr(path, name, &mut self.value[..USUAL])? != NAMESPACED
                }
                _ if name.starts_with(b"security.") || name.starts_with(b"trusted.overlay.") => {
                    true
                }
                _ => is_opened && is_portable(name),
            };
            if !is_kept {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::XattrFlags;

    use super::*;

    #[test]
    fn long_lists_are_read_as_well() {
        let dir = tempfile::tempdir().unwrap();
        let file = std::fs::File::create(dir.path().join("file")).unwrap();
        for number in 0..10 {
            let name = format!("user.{number}{}", "x".repeat(90));
            rustix::fs::fsetxattr(&file, name, b"x", XattrFlags::empty()).unwrap();
        }
        assert_eq!(Attributes::new().of(&file).unwrap().len(), 10);
    }

    #[test]
    fn those_of_a_file_are_bounded_together() {
        let dir = tempfile::tempdir().unwrap();
        let file = std::fs::File::create(dir.path().join("file")).unwrap();
        for name in ["user.a", "user.b"] {
            rustix::fs::fsetxattr(&file, name, &[b'x'; 100], XattrFlags::empty()).unwrap();
        }
        assert_eq!(Attributes::within(300).of(&file).unwrap().len(), 2);
        let refused = Attributes::within(200).of(&file).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn what_belongs_to_the_host_stays_there() {
        for name in ["user.a", "security.capability", "system.posix_acl_access"] {
            assert!(is_portable(name.as_bytes()), "{name}");
        }
        for name in [
            "trusted.overlay.opaque",
            "trusted.SGI_ACL_FILE",
            "user.overlay.redirect",
            "security.selinux",
            "user.a=b",
        ] {
            assert!(!is_portable(name.as_bytes()), "{name}");
        }
    }
}
