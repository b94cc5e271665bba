//! A manager's on-disk keys. The data key encrypts the Raft log and the node's private key. With
//! autolock, the data key is itself encrypted with the unlock key.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use shoal_files::atomic::{self, FileError};
use shoal_proto::v1::ClusterState;

use crate::raft::DataKey;

/// Name of the data key file in the node's state directory.
const FILE: &str = "raft.key";
const PREFIX: &str = "SHOALKEY-1-";
const SEALED: &str = "sealed ";
/// Associated data for the encrypted data key.
const DATA_KEY_AAD: &[u8] = b"data key";

/// The key that unlocks a locked manager, written as `SHOALKEY-1-` and 64 hex digits.
#[derive(Clone)]
pub struct UnlockKey(DataKey);

/// Error returned when a key cannot be parsed, loaded or stored.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The unlock key is malformed.
    #[error(
        "invalid unlock key: expected a key starting with {PREFIX}; get it with \"ctl cluster \
         unlock-key\" on a running manager"
    )]
    Format,
    /// The data key is encrypted and no unlock key was given.
    #[error("the manager is locked: unlock it with \"ctl cluster unlock\"")]
    Locked,
    /// The unlock key does not decrypt the data key.
    #[error("wrong unlock key for this manager")]
    Wrong,
    /// The key file is corrupt.
    #[error("{}: the file contains no valid key; restore the directory from a backup", path.display())]
    Damaged {
        /// The file path.
        path: PathBuf,
    },
    /// The key file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
}

impl UnlockKey {
    /// Generates a random unlock key.
    #[must_use]
    pub fn generate() -> Self {
        Self(DataKey::generate())
    }

    /// Returns the cluster's unlock key, or `None` if autolock is disabled.
    #[must_use]
    pub fn from_state(state: &ClusterState) -> Option<Self> {
        let bytes = state.unlock_key.as_slice().try_into().ok()?;
        Some(Self(DataKey::from_bytes(bytes)))
    }

    pub(crate) fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(DataKey::from_bytes(bytes))
    }

    pub(crate) fn bytes(&self) -> &[u8; 32] {
        self.0.bytes()
    }

    pub(crate) fn cipher(&self) -> &DataKey {
        &self.0
    }
}

/// Encrypts `text` into a single hex-encoded line.
pub(crate) fn seal_line(key: &DataKey, aad: &[u8], text: &str) -> String {
    format!("{SEALED}{}", hex::encode(key.seal(aad, text.as_bytes())))
}

/// Decrypts the output of [`seal_line`]. Returns `None` if decryption fails.
pub(crate) fn open_line(key: &DataKey, aad: &[u8], line: &str) -> Option<String> {
    let sealed = hex::decode(line.trim().strip_prefix(SEALED)?).ok()?;
    String::from_utf8(key.open(aad, &sealed).ok()?).ok()
}

/// Returns whether `text` starts with a line produced by [`seal_line`].
pub(crate) fn is_sealed(text: &str) -> bool {
    text.trim_start().starts_with(SEALED)
}

impl PartialEq for UnlockKey {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}

impl fmt::Display for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", hex::encode(self.bytes()))
    }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}…")
    }
}

impl FromStr for UnlockKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let digits = text.trim().strip_prefix(PREFIX).ok_or(KeyError::Format)?;
        let bytes = hex::decode(digits).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(|bytes| Self(DataKey::from_bytes(bytes))).ok_or(KeyError::Format)
    }
}

/// Returns whether `dir` contains a data key, meaning that it belongs to a manager.
#[must_use]
pub fn exist(dir: &Path) -> bool {
    dir.join(FILE).exists()
}

/// Returns whether the data key in `dir` is encrypted.
#[must_use]
pub fn are_sealed(dir: &Path) -> bool {
    std::fs::read_to_string(dir.join(FILE)).is_ok_and(|text| is_sealed(&text))
}

/// Deletes the data key, which makes all data encrypted with it unreadable.
///
/// # Errors
///
/// Returns an error if the file cannot be removed.
pub fn remove(dir: &Path) -> std::io::Result<()> {
    match std::fs::remove_file(dir.join(FILE)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Loads the data key from `dir`, or generates and stores a new key.
///
/// # Errors
///
/// Returns an error if the key is encrypted and `unlock` is missing or wrong, or if the file is
/// corrupt or inaccessible.
pub fn load_or_create(dir: &Path, unlock: Option<&UnlockKey>) -> Result<DataKey, KeyError> {
    let path = dir.join(FILE);
    let Some(text) = atomic::read(&path)? else {
        let key = DataKey::generate();
        store(dir, &key, unlock)?;
        return Ok(key);
    };
    let digits = match (is_sealed(&text), unlock) {
        (false, _) => text,
        (true, None) => return Err(KeyError::Locked),
        (true, Some(unlock)) => open_line(&unlock.0, DATA_KEY_AAD, &text).ok_or(KeyError::Wrong)?,
    };
    let bytes = hex::decode(digits.trim()).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.map(DataKey::from_bytes).ok_or(KeyError::Damaged { path })
}

/// Writes the data key, encrypted with `unlock` if given.
///
/// # Errors
///
/// Returns an error if the file cannot be written.
pub fn store(dir: &Path, key: &DataKey, unlock: Option<&UnlockKey>) -> Result<(), KeyError> {
    let digits = hex::encode(key.bytes());
    let text = match unlock {
        None => digits,
        Some(unlock) => seal_line(&unlock.0, DATA_KEY_AAD, &digits),
    };
    Ok(atomic::write(&dir.join(FILE), text)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlock_key_round_trips_and_rejects_malformed_input() {
        let key = UnlockKey::generate();
        assert_eq!(key.to_string().parse::<UnlockKey>().unwrap(), key);
        for wrong in ["", "SWMKEY-1-abc", "SHOALKEY-1-", "SHOALKEY-1-0g"] {
            assert!(matches!(wrong.parse::<UnlockKey>(), Err(KeyError::Format)), "{wrong}");
        }
        assert!(!format!("{key:?}").contains(&key.to_string()[12..20]));
    }

    #[test]
    fn a_sealed_data_key_needs_its_unlock_key() {
        let dir = std::env::temp_dir().join(format!("shoal-key-{:032x}", crate::random::bits()));
        let unlock = UnlockKey::generate();
        let key = load_or_create(&dir, None).unwrap();
        assert_eq!(load_or_create(&dir, None).unwrap().bytes(), key.bytes());
        store(&dir, &key, Some(&unlock)).unwrap();
        assert!(matches!(load_or_create(&dir, None), Err(KeyError::Locked)));
        let other = UnlockKey::generate();
        assert!(matches!(load_or_create(&dir, Some(&other)), Err(KeyError::Wrong)));
        assert_eq!(load_or_create(&dir, Some(&unlock)).unwrap().bytes(), key.bytes());
        std::fs::write(dir.join(FILE), "00").unwrap();
        assert!(matches!(load_or_create(&dir, None), Err(KeyError::Damaged { .. })));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
