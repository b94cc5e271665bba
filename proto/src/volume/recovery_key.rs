//! The key that opens a cluster's backups, and the restic passwords that it derives.
//!
//! Existing backups depend on the text form and on the derivation, so neither may ever change.
//!
//! A cluster's first key has its repositories directly below the policy's location. A key that
//! replaces another has new repositories in a directory of its own, because a client that has opened a
//! restic repository knows its master key, which a new password does not change.

use std::fmt;
use std::str::FromStr;

use ring::{digest, hmac};

use crate::v1::{BackupSecrets, EarlierRepository};

/// The repository with the cluster state and images, relative to the policy's location.
pub const CLUSTER_REPOSITORY: &str = "_cluster";
/// The directory with one repository per volume, relative to the policy's location.
pub const VOLUME_REPOSITORIES: &str = "_volumes";

/// The start of the name of a replacement key's directory.
pub const KEY_DIRECTORY_PREFIX: &str = "_key-";

const PREFIX: &str = "shoal-recovery-1-";
const REPLACEMENT_PREFIX: &str = "shoal-recovery-2-";
/// Number of hexadecimal digits that identify a key in the name of its directory.
const DIRECTORY_DIGITS: usize = 12;
/// Number of hexadecimal digits in the random part.
const RANDOM_DIGITS: usize = 64;

/// A recovery key: a prefix, 256 random bits, and a checksum that detects typing errors.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryKey(String);

/// A string that is not a recovery key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryKeyError {
    /// The string is something else, such as an unlock key.
    #[error(
        "invalid recovery key: expected the key of the backup policy (\"ctl backup policy set\"), \
         which starts with shoal-recovery-"
    )]
    Prefix,
    /// The checksum does not match.
    #[error("invalid recovery key: it is incomplete or has a typing error")]
    Checksum,
}

impl RecoveryKey {
    /// Creates a key from the output of a cryptographic random number generator.
    #[must_use]
    pub fn from_random(bytes: [u8; 32]) -> Self {
        Self::with_checksum(PREFIX, &hex::encode(bytes))
    }

    /// Works like [`Self::from_random`], for a key that replaces another.
    #[must_use]
    pub fn replacement(bytes: [u8; 32]) -> Self {
        Self::with_checksum(REPLACEMENT_PREFIX, &hex::encode(bytes))
    }

    fn with_checksum(prefix: &str, digits: &str) -> Self {
        let text = format!("{prefix}{digits}");
        // The checksums differ, so that a typing error cannot turn one form into the other.
        let checked = if prefix == PREFIX { digits } else { text.as_str() };
        let checksum = digest::digest(&digest::SHA256, checked.as_bytes());
        Self(format!("{text}{}", hex::encode(&checksum.as_ref()[..2])))
    }

    /// Returns whether the key was created to replace another.
    #[must_use]
    pub fn is_replacement(&self) -> bool {
        self.0.starts_with(REPLACEMENT_PREFIX)
    }

    /// Returns the location of this key's repository `key_name` below the policy's `location`.
    #[must_use]
    pub fn repository(&self, location: &str, key_name: &str) -> String {
        if !self.is_replacement() {
            return format!("{location}/{key_name}");
        }
        let id = self.password(KEY_DIRECTORY_PREFIX);
        format!("{location}/{KEY_DIRECTORY_PREFIX}{id:.DIRECTORY_DIGITS$}/{key_name}")
    }

    /// Returns what opens the repository `key_name` below the policy's `location`, and those of
    /// the same name that the `earlier` keys have.
    #[must_use]
    pub fn secrets(
        &self,
        location: &str,
        key_name: &str,
        credentials: &[u8],
        earlier: &[Self],
    ) -> BackupSecrets {
        let earlier = earlier.iter().map(|key| EarlierRepository {
            location: key.repository(location, key_name),
            password: key.password(key_name).into_bytes(),
        });
        BackupSecrets {
            password: self.password(key_name).into_bytes(),
            credentials: credentials.to_vec(),
            earlier: earlier.collect(),
        }
    }

    /// Returns the secret text form.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the restic password of the repository `key_name`, such as `_volumes/shop_data`. It is
    /// the HMAC-SHA256 (RFC 2104) of that name, keyed with the text form.
    #[must_use]
    pub fn password(&self, key_name: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes());
        hex::encode(hmac::sign(&key, key_name.as_bytes()))
    }
}

impl FromStr for RecoveryKey {
    type Err = RecoveryKeyError;

    /// Parses the text form, ignoring case and whitespace.
    fn from_str(text: &str) -> Result<Self, RecoveryKeyError> {
        let text = text.split_whitespace().collect::<String>().to_ascii_lowercase();
        let prefix = if text.starts_with(PREFIX) { PREFIX } else { REPLACEMENT_PREFIX };
        let digits = text.strip_prefix(prefix).ok_or(RecoveryKeyError::Prefix)?;
        let key = digits.get(..RANDOM_DIGITS).map(|digits| Self::with_checksum(prefix, digits));
        key.filter(|key| key.0 == text).ok_or(RecoveryKeyError::Checksum)
    }
}

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryKey(…)")
    }
}

/// Returns the location of a restic repository without the directory of its key. The repositories
/// that a volume has had under successive keys are listed as one, and all have this result.
#[must_use]
pub fn without_key_directory(repository: &str) -> String {
    let parts = repository.split('/').filter(|part| !part.starts_with(KEY_DIRECTORY_PREFIX));
    parts.collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_match_the_documented_openssl_command() {
        assert_eq!(
            RecoveryKey::from_random([0xab; 32]).password("_volumes/shop_data"),
            "79ad677407bbe9c83f7d53a5840ce7de3b5a397d185dddfdd61a7e3d205cecf0"
        );
    }

    #[test]
    fn replacement_has_its_own_repositories() {
        let first = RecoveryKey::from_random([0xab; 32]);
        let second = RecoveryKey::replacement([0xab; 32]);
        assert_eq!(first.repository("/b", "_cluster"), "/b/_cluster");
        assert_eq!(second.repository("/b", "_cluster"), "/b/_key-ff2064670687/_cluster");
        assert_eq!(without_key_directory(&second.repository("/b", "_cluster")), "/b/_cluster");

        assert_eq!(second.expose().parse(), Ok(second.clone()));
        let mistyped = second.expose().replace("-2-", "-1-");
        assert_eq!(mistyped.parse::<RecoveryKey>(), Err(RecoveryKeyError::Checksum));
    }

    #[test]
    fn parsing_detects_typing_errors() {
        let key = RecoveryKey::from_random([0xab; 32]);
        let text = key.expose();
        assert_eq!(format!(" {}\n", text.to_uppercase()).parse(), Ok(key.clone()));
        for wrong in [text.replacen("ab", "ba", 1), text[..40].to_owned(), format!("{text}0")] {
            assert_eq!(wrong.parse::<RecoveryKey>(), Err(RecoveryKeyError::Checksum));
        }
        assert_eq!("secret".parse::<RecoveryKey>(), Err(RecoveryKeyError::Prefix));
    }
}
