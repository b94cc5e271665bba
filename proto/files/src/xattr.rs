//! Decides which extended attributes (xattrs) each kind of copy keeps, and reads and sets them.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{XattrFlags, fgetxattr, flistxattr, fsetxattr, lgetxattr, llistxattr};
use rustix::io::Errno;

/// Maximum size in bytes of an xattr name list or value (xattr(7)).
pub(crate) const MAX_XATTR_BYTES: usize = 64 << 10;

/// Buffer size to try first. It fits most name lists, and the kernel allocates as much as the
/// caller requests.
const INITIAL_BUFFER_BYTES: usize = 256;

/// Maximum total size in bytes of one file's xattrs, matching the tar reader's extended header
/// limit. Some filesystems allow thousands of maximum-size values.
pub(crate) const MAX_TOTAL_BYTES: usize = 1 << 20;
/// Size in bytes of a pax record, excluding the xattr name and value.
pub(crate) const OVERHEAD: usize = 32;

const CAPABILITY: &[u8] = b"security.capability";
/// Size in bytes of a namespaced file capability (capabilities(7), "Namespaced file capabilities").
/// These are skipped because they contain a host UID and any local user can create them.
const NAMESPACED_CAPABILITY_LEN: usize = 24;

/// The xattrs of a file, by name.
pub type Xattrs = BTreeMap<Vec<u8>, Vec<u8>>;

/// Which xattrs a copy keeps, and which failures to set them it tolerates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum XattrPolicy {
    /// For images and build contexts: `user.*`, ACLs and file capabilities, without overlayfs
    /// metadata.
    Portable,
    /// For extracting a layer: [`Self::Portable`], after free space has been checked.
    Layer,
    /// For moving, exporting and importing a volume. Every failure to set an xattr is an error.
    VolumeData,
    /// For copying into a container: `user.*`. Other xattrs are specific to the source system.
    CopyIn {
        /// Whether file capabilities are also kept.
        privileged: bool,
    },
    /// For populating a volume from an image that is already on this host: any xattr.
    Populate {
        /// Whether file capabilities and `trusted.*` are kept. Filesystems and file servers trust
        /// the latter because only root can set them (xattr(7)).
        privileged: bool,
    },
}

impl XattrPolicy {
    /// Returns whether the xattr `name` is copied.
    #[must_use]
    pub fn keeps(self, name: &[u8]) -> bool {
        match self {
            Self::Portable | Self::Layer => is_portable(name),
            Self::VolumeData => is_volume_data(name),
            Self::CopyIn { privileged } => {
                name.starts_with(b"user.") || (privileged && name == CAPABILITY)
            }
            Self::Populate { privileged } => {
                privileged || !(name == CAPABILITY || name.starts_with(b"trusted."))
            }
        }
    }

    /// Sets an xattr if the policy keeps it, and returns whether it was set.
    ///
    /// # Errors
    ///
    /// Returns any error from fsetxattr(2) that the policy does not tolerate.
    pub fn set(self, file: impl AsFd, name: &[u8], value: &[u8]) -> io::Result<bool> {
        Ok(self.keeps(name) && self.check(fsetxattr(file, name, value, XattrFlags::empty()))?)
    }

    /// Interprets the result of setxattr(2). Returns false for a tolerated error.
    pub(crate) fn check(self, result: rustix::io::Result<()>) -> io::Result<bool> {
        let Err(error) = result else { return Ok(true) };
        match (self, error) {
            (Self::VolumeData, _) => {
                let message = format!("cannot set an extended attribute: {error}");
                Err(io::Error::new(error.kind(), message))
            }
            (_, Errno::OPNOTSUPP) => Ok(false),
            // For example, a symlink cannot have `user.*` xattrs.
            (Self::Portable | Self::Layer | Self::CopyIn { .. }, Errno::PERM) => Ok(false),
            // ext4 returns ENOSPC when a file's xattrs exceed one block (xattr(7)).
            (Self::Layer, Errno::NOSPC) => {
                Err(io::Error::other("extended attributes are too large for the filesystem"))
            }
            _ => Err(error.into()),
        }
    }
}

/// Returns whether an xattr's name fits in a pax record, where the first `=` ends the key.
pub(crate) fn is_encodable(name: &[u8]) -> bool {
    !name.contains(&0) && !name.contains(&b'=')
}

/// Returns whether an xattr is safe to copy between hosts.
///
/// Overlayfs xattrs are excluded because they could redirect lower-layer directories. Security
/// labels and signatures are host policy. Filesystems trust `trusted.*` values: for example,
/// `trusted.SGI_ACL_FILE` is raw XFS on-disk data.
fn is_portable(name: &[u8]) -> bool {
    let portable = [&b"user."[..], b"system.posix_acl_"];
    let begins = |prefixes: &[&[u8]]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    is_encodable(name)
        && !name.starts_with(b"user.overlay.")
        && (name == CAPABILITY || begins(&portable))
}

/// Returns whether an xattr belongs to a volume's data. A volume is never an overlayfs layer of the
/// host, but it can hold the layers of a nested container engine, or Samba's ACLs.
fn is_volume_data(name: &[u8]) -> bool {
    is_portable(name)
        || name.starts_with(b"user.")
        || name == b"security.NTACL"
        || (name.starts_with(b"trusted.") && !name.starts_with(b"trusted.SGI_"))
}

/// An xattr reader that reuses its buffers across files.
pub struct XattrReader {
    names: Vec<u8>,
    value: Vec<u8>,
    /// Maximum total size in bytes of one file's xattrs.
    limit: usize,
    policy: XattrPolicy,
}

impl Default for XattrReader {
    fn default() -> Self {
        Self::new()
    }
}

impl XattrReader {
    /// Creates a reader for [portable](XattrPolicy::Portable) xattrs.
    #[must_use]
    pub fn new() -> Self {
        Self::with_limit(MAX_TOTAL_BYTES)
    }

    /// Creates a reader for the xattrs that `policy` keeps.
    #[must_use]
    pub fn with_policy(policy: XattrPolicy) -> Self {
        Self { policy, ..Self::new() }
    }

    fn with_limit(limit: usize) -> Self {
        Self {
            names: vec![0; MAX_XATTR_BYTES],
            value: vec![0; MAX_XATTR_BYTES],
            limit,
            policy: XattrPolicy::Portable,
        }
    }

    /// Reads the xattrs of an open file that the reader's policy keeps.
    ///
    /// # Errors
    ///
    /// Fails if they cannot be read, or with [`io::ErrorKind::FileTooLarge`] if they exceed 1 MiB
    /// in total.
    pub fn read(&mut self, file: impl AsFd) -> io::Result<Xattrs> {
        let (mut xattrs, mut left) = (BTreeMap::new(), self.limit);
        let listed = match flistxattr(&file, &mut self.names[..INITIAL_BUFFER_BYTES]) {
            Err(Errno::RANGE) => flistxattr(&file, &mut self.names[..]),
            listed => listed,
        };
        let length = match listed {
            Ok(length) => length,
            Err(Errno::OPNOTSUPP) => return Ok(xattrs),
            Err(error) => return Err(error.into()),
        };
        for name in
            self.names[..length].split(|byte| *byte == 0).filter(|name| self.policy.keeps(name))
        {
            match fgetxattr(&file, name, &mut self.value[..]) {
                Ok(NAMESPACED_CAPABILITY_LEN) | Err(Errno::OVERFLOW) if name == CAPABILITY => {}
                Ok(length) => {
                    let rest = left.checked_sub(name.len() + length + OVERHEAD);
                    left = rest.ok_or_else(|| {
                        let message = "extended attributes are larger than 1 MiB in total";
                        io::Error::new(io::ErrorKind::FileTooLarge, message)
                    })?;
                    xattrs.insert(name.to_vec(), self.value[..length].to_vec());
                }
                // The xattr was removed after it was listed.
                Err(Errno::NODATA) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(xattrs)
    }

    /// Returns whether `path` has an xattr that [`Self::read`] would drop, ignoring security labels
    /// and overlayfs metadata. `is_opened` is false for file types whose xattrs are never read.
    pub(crate) fn would_drop_any(&mut self, path: &Path, is_opened: bool) -> io::Result<bool> {
        let listed = match llistxattr(path, &mut self.names[..INITIAL_BUFFER_BYTES]) {
            Err(Errno::RANGE) => llistxattr(path, &mut self.names[..]),
            Err(Errno::OPNOTSUPP) => Ok(0),
            listed => listed,
        };
        for name in self.names[..listed?].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            let is_kept = match name {
                CAPABILITY => {
                    is_opened
                        && lgetxattr(path, name, &mut self.value[..INITIAL_BUFFER_BYTES])?
                            != NAMESPACED_CAPABILITY_LEN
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
    use super::*;

    #[test]
    fn reads_long_name_lists() {
        let dir = tempfile::tempdir().unwrap();
        let file = std::fs::File::create(dir.path().join("file")).unwrap();
        for number in 0..10 {
            let name = format!("user.{number}{}", "x".repeat(90));
            rustix::fs::fsetxattr(&file, name, b"x", XattrFlags::empty()).unwrap();
        }
        assert_eq!(XattrReader::new().read(&file).unwrap().len(), 10);
    }

    #[test]
    fn limits_total_xattr_size() {
        let dir = tempfile::tempdir().unwrap();
        let file = std::fs::File::create(dir.path().join("file")).unwrap();
        for name in ["user.a", "user.b"] {
            rustix::fs::fsetxattr(&file, name, &[b'x'; 100], XattrFlags::empty()).unwrap();
        }
        assert_eq!(XattrReader::with_limit(300).read(&file).unwrap().len(), 2);
        let refused = XattrReader::with_limit(200).read(&file).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn each_policy_keeps_only_its_xattrs() {
        use XattrPolicy::{CopyIn, Layer, Populate, VolumeData};
        let policies = [
            Layer,
            VolumeData,
            CopyIn { privileged: false },
            CopyIn { privileged: true },
            Populate { privileged: false },
            Populate { privileged: true },
        ];
        for (name, expected) in [
            ("user.a", [1, 1, 1, 1, 1, 1]),
            ("user.overlay.redirect", [0, 1, 1, 1, 1, 1]),
            ("system.posix_acl_access", [1, 1, 0, 0, 1, 1]),
            ("security.capability", [1, 1, 0, 1, 0, 1]),
            ("security.NTACL", [0, 1, 0, 0, 1, 1]),
            ("security.selinux", [0, 0, 0, 0, 1, 1]),
            ("trusted.overlay.opaque", [0, 1, 0, 0, 0, 1]),
            ("trusted.SGI_ACL_FILE", [0, 0, 0, 0, 0, 1]),
        ] {
            let kept = policies.map(|policy| u8::from(policy.keeps(name.as_bytes())));
            assert_eq!(kept, expected, "{name}");
        }
    }

    #[test]
    fn host_specific_xattrs_are_not_portable() {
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
