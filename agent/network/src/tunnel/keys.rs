//! The node's private keys. They survive a reboot, so that the overlay recovers without managers.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_files::atomic;
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};

use crate::error::NetworkError;
use crate::model::encryption::PublicKey;

/// A Curve25519 private key.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PrivateKey(pub(super) [u8; 32]);

impl std::fmt::Debug for PrivateKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("PrivateKey(..)")
    }
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct KeyPair {
    private: PrivateKey,
    public: PublicKey,
}

impl KeyPair {
    fn generate() -> Result<Self, NetworkError> {
        // Unlike /dev/urandom, this blocks until the kernel's generator has been seeded.
        let source = Path::new("/dev/random");
        let mut key = [0_u8; 32];
        let read = File::open(source).and_then(|mut file| file.read_exact(&mut key));
        read.map_err(NetworkError::io(source))?;
        // Clamp the key (RFC 7748, section 5), so that it equals the key that an interface reports.
        key[0] &= 0xf8;
        key[31] = (key[31] & 0x7f) | 0x40;
        Ok(Self { private: PrivateKey(key), public: x25519(key, X25519_BASEPOINT_BYTES) })
    }
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Keys {
    generation: u64,
    newest: KeyPair,
    /// Differs from `newest` until the managers have distributed that key.
    active: KeyPair,
}

/// The file that holds the keys.
pub(super) struct KeyFile {
    path: PathBuf,
    keys: Option<Keys>,
}

impl KeyFile {
    /// Loads the keys. A missing or damaged file results in a new key.
    pub(super) fn open(path: PathBuf) -> Self {
        let keys = serde_json::from_slice(&fs::read(&path).unwrap_or_default()).ok();
        Self { path, keys }
    }

    /// Returns the key to report to the managers.
    pub(super) fn newest(&self) -> Option<PublicKey> {
        self.keys.map(|keys| keys.newest.public)
    }

    /// Generates a key for `generation` if necessary, and returns the key to use now. A node
    /// switches keys together with its peers, so a rotation that stalls does not interrupt traffic.
    pub(super) fn select(
        &mut self,
        generation: u64,
        published: Option<PublicKey>,
    ) -> Result<PrivateKey, NetworkError> {
        let in_use = |keys: Keys| match published == Some(keys.active.public) {
            true => keys.active,
            false => keys.newest,
        };
        let newest = match self.keys {
            Some(keys) if keys.generation == generation => keys.newest,
            _ => KeyPair::generate()?,
        };

        let keys = Keys { generation, newest, active: self.keys.map_or(newest, in_use) };
        if self.keys != Some(keys) {
            self.keys = Some(keys);
            let write = |file: &mut File| file.write_all(&serde_json::to_vec(&keys)?);
            // A full disk must not disconnect the node.
            if let Err(error) = atomic::replace(&self.path, write) {
                tracing::warn!(%error, "cannot save the WireGuard key; a restart will replace it");
            }
        }
        Ok(keys.active.private)
    }

    /// Deletes the keys.
    pub(super) fn delete(&mut self) -> Result<(), NetworkError> {
        if self.keys.take().is_none() {
            return Ok(());
        }
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map_err(NetworkError::io(&self.path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn uses_the_old_key_until_the_new_key_is_published() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let open = || KeyFile::open(path.clone());
        let old = open().select(1, None).unwrap();
        let published = open().newest();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o077, 0);
        assert_eq!(open().select(2, published).unwrap(), old);
        assert_eq!(open().select(2, published).unwrap(), old);
        assert_ne!(open().newest(), published);
        let new = open().select(2, open().newest()).unwrap();
        assert_ne!(new, old);
        assert_eq!(open().select(2, published).unwrap(), new, "the old key is erased");
    }
}
