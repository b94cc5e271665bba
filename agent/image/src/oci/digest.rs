//! Content digests.
//!
//! A [`Digest`] is valid by construction (OCI image-spec, descriptor.md, "Digests"), so it is safe
//! to use as a file name. Only the two registered algorithms are supported, and any other is
//! rejected during parsing.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use ring::digest::{Context, SHA256, SHA512};
use serde::{Deserialize, Serialize};

use shoal_files::truncate_text::excerpt;

/// A digest such as `sha256:9f86…`; cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest(Arc<str>);

/// An error returned when parsing an invalid digest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid digest {text:?}: expected sha256: followed by 64, or sha512: followed by 128, \
     lower-case hex digits"
)]
pub struct DigestError {
    /// The rejected input, truncated if it is long.
    pub text: String,
}

/// A digest algorithm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Algorithm {
    /// SHA-256, which nearly all images use.
    Sha256,
    /// SHA-512.
    Sha512,
}

impl Algorithm {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "sha256",
            Self::Sha512 => "sha512",
        }
    }

    const fn hex_length(self) -> usize {
        match self {
            Self::Sha256 => 64,
            Self::Sha512 => 128,
        }
    }
}

impl Digest {
    /// Computes the SHA-256 digest of `bytes`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        let mut hasher = Hasher::new(Algorithm::Sha256);
        hasher.update(bytes);
        hasher.finish()
    }

    /// Returns the digest's algorithm.
    #[must_use]
    pub fn algorithm(&self) -> Algorithm {
        if self.0.starts_with("sha512:") { Algorithm::Sha512 } else { Algorithm::Sha256 }
    }

    /// Returns the hex digits without the algorithm prefix.
    #[must_use]
    pub fn hex(&self) -> &str {
        &self.0[self.algorithm().name().len() + 1..]
    }

    /// Returns the first 12 hex digits, for display.
    #[must_use]
    pub fn short(&self) -> &str {
        &self.hex()[..12]
    }

    /// Returns the full digest, including the algorithm prefix.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether `bytes` hash to this digest.
    #[must_use]
    pub fn matches(&self, bytes: &[u8]) -> bool {
        let mut hasher = Hasher::new(self.algorithm());
        hasher.update(bytes);
        hasher.finish() == *self
    }
}

impl FromStr for Digest {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Self, DigestError> {
        let valid = [Algorithm::Sha256, Algorithm::Sha512].into_iter().any(|algorithm| {
            text.strip_prefix(algorithm.name()).and_then(|rest| rest.strip_prefix(':')).is_some_and(
                |hex| {
                    hex.len() == algorithm.hex_length()
                        && hex.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
                },
            )
        });
        if valid { Ok(Self(text.into())) } else { Err(DigestError { text: excerpt(text) }) }
    }
}

impl TryFrom<String> for Digest {
    type Error = DigestError;

    fn try_from(text: String) -> Result<Self, DigestError> {
        text.parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.as_str().to_owned()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An incremental digest calculator. It uses `ring`, which has assembly for arm64 and for x86-64
/// processors without SHA instructions.
#[derive(Clone)]
pub(crate) struct Hasher {
    algorithm: Algorithm,
    context: Context,
}

impl Hasher {
    pub(crate) fn new(algorithm: Algorithm) -> Self {
        let context = Context::new(match algorithm {
            Algorithm::Sha256 => &SHA256,
            Algorithm::Sha512 => &SHA512,
        });
        Self { algorithm, context }
    }

    /// Creates a hasher for the algorithm of `expected`, defaulting to SHA-256.
    pub(crate) fn for_digest(expected: Option<&Digest>) -> Self {
        Self::new(expected.map_or(Algorithm::Sha256, Digest::algorithm))
    }

    pub(crate) fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.context.update(bytes);
    }

    pub(crate) fn finish(self) -> Digest {
        Digest(format!("{}:{}", self.algorithm.name(), hex::encode(self.context.finish())).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    #[test]
    fn digest_matches_its_content() {
        let digest: Digest = EMPTY.parse().unwrap();
        assert_eq!(Digest::of(b""), digest);
        assert!(digest.matches(b""));
        assert!(!digest.matches(b"x"));
        assert_eq!(digest.short(), "e3b0c44298fc");
    }

    #[test]
    fn sha512_is_checked_with_its_own_hash() {
        let mut hasher = Hasher::new(Algorithm::Sha512);
        hasher.update(b"shoal");
        let digest = hasher.finish();
        assert_eq!(digest.as_str().parse(), Ok(digest.clone()));
        assert!(digest.matches(b"shoal"));
    }

    #[test]
    fn rejects_malformed_and_unsupported_digests() {
        for text in [
            "",
            "sha256:",
            "sha256:abc",
            "sha256:../../../../etc/passwd",
            "md5:d41d8cd98f00b204e9800998ecf8427e",
            &EMPTY.to_uppercase(),
            &EMPTY[7..],
            &format!("{EMPTY}0"),
        ] {
            assert!(text.parse::<Digest>().is_err(), "{text}");
        }
    }
}
