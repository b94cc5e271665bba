//! The key that opens a cluster's backups, and the restic passwords that it derives.
//!
//! Existing backups depend on the text form and on the derivation, so neither may ever change.

use std::fmt;
use std::str::FromStr;

use ring::{digest, hmac};

use crate::text::hex;

/// The repository with the cluster state and images, relative to the policy's location.
pub const CLUSTER_REPOSITORY: &str = "_cluster";
/// The directory with one repository per volume, relative to the policy's location.
pub const VOLUME_REPOSITORIES: &str = "_volumes";

const PREFIX: &str = "shoal-recovery-1-";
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
        "invalid recovery key: expected the key from \"ctl backup policy set\", which starts with \
         {PREFIX}"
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
        Self::with_checksum(&hex(&bytes))
    }

    fn with_checksum(digits: &str) -> Self {
        let checksum = digest::digest(&digest::SHA256, digits.as_bytes());
        Self(format!("{PREFIX}{digits}{}", hex(&checksum.as_ref()[..2])))
    }

    /// Returns the secret text form.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the restic password of the repository at the path `key_name` below the policy's
    /// location. It is the HMAC-SHA256 (RFC 2104) of the path, keyed with the text form.
    #[must_use]
    pub fn password(&self, key_name: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes());
        hex(hmac::sign(&key, key_name.as_bytes()).as_ref())
    }
}

impl FromStr for RecoveryKey {
    type Err = RecoveryKeyError;

    /// Parses the text form, ignoring case and whitespace.
    fn from_str(text: &str) -> Result<Self, RecoveryKeyError> {
        let text = text.split_whitespace().collect::<String>().to_ascii_lowercase();
        let digits = text.strip_prefix(PREFIX).ok_or(RecoveryKeyError::Prefix)?;
        let key = digits.get(..RANDOM_DIGITS).map(Self::with_checksum);
        key.filter(|key| key.0 == text).ok_or(RecoveryKeyError::Checksum)
    }
}

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryKey(…)")
    }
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
