//! Join tokens. A token contains the digest of the root CA, with which a joining host authenticates
//! the cluster, and a secret, with which the cluster authenticates the host.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha2::{Digest, Sha256};
use x509_parser::pem::{Pem, parse_x509_pem};

const PREFIX: &str = "SHOAL-1-";

/// A join token of the form `SHOAL-1-DIGEST-SECRET`.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// SHA-256 of the root certificate's DER, in hexadecimal.
    digest: String,
    secret: String,
}

/// Error returned for a malformed token or a root CA that does not match the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token is malformed.
    #[error(
        "invalid join token: expected a token starting with {PREFIX}; get it with \"ctl cluster \
         join-token\" on a manager"
    )]
    Format,
    /// The root PEM contains no certificate.
    #[error("the cluster's root certificate cannot be read: {0}")]
    Root(String),
    /// The root does not match the token: the server is another cluster or a man in the middle.
    #[error(
        "the server's root certificate does not match the join token; check the address and the \
         token"
    )]
    RootMismatch,
}

impl JoinToken {
    /// Creates a token that pins `root_pem`.
    ///
    /// # Errors
    ///
    /// Returns an error if the root cannot be parsed.
    pub fn new(root_pem: &str, secret: &str) -> Result<Self, TokenError> {
        Ok(Self { digest: digest(root_pem)?, secret: secret.to_owned() })
    }

    /// Returns the secret that authenticates a joining host.
    #[must_use]
    pub fn secret(&self) -> &str {
        &self.secret
    }

    /// Extracts the pinned root from an untrusted PEM bundle. No other certificate in the bundle
    /// may be trusted, because an attacker could add a root next to the genuine one.
    ///
    /// # Errors
    ///
    /// Returns an error if the bundle cannot be parsed or lacks the pinned root.
    pub fn root(&self, roots_pem: &str) -> Result<String, TokenError> {
        // Parse the first block to get a useful error for malformed input.
        digest(roots_pem)?;
        let mut roots = Pem::iter_from_buffer(roots_pem.as_bytes()).filter_map(Result::ok);
        let pinned = roots.find(|root| hex_digest(&root.contents) == self.digest);
        // Re-encode the certificate, because another PEM parser might find additional blocks in the
        // original text.
        let text = BASE64.encode(pinned.ok_or(TokenError::RootMismatch)?.contents);
        Ok(format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n"))
    }
}

fn digest(root_pem: &str) -> Result<String, TokenError> {
    let (_, block) =
        parse_x509_pem(root_pem.as_bytes()).map_err(|error| TokenError::Root(error.to_string()))?;
    Ok(hex_digest(&block.contents))
}

/// Returns the hex SHA-256 digest of each certificate's DER in a PEM bundle, in order. Unparsable
/// blocks are skipped.
#[must_use]
pub fn ca_digests(roots_pem: &str) -> Vec<String> {
    let roots = Pem::iter_from_buffer(roots_pem.as_bytes());
    roots.filter_map(Result::ok).map(|root| hex_digest(&root.contents)).collect()
}

fn hex_digest(der: &[u8]) -> String {
    hex::encode(Sha256::digest(der))
}

/// Compares two secrets in constant time.
#[must_use]
pub(crate) fn is_same_secret(a: &str, b: &str) -> bool {
    let differing = a.bytes().zip(b.bytes()).fold(0, |sum, (a, b)| sum | (a ^ b));
    a.len() == b.len() && differing == 0
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}-{}", self.digest, self.secret)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}-…", self.digest)
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let rest = text.trim().strip_prefix(PREFIX).ok_or(TokenError::Format)?;
        let (digest, secret) = rest.split_once('-').ok_or(TokenError::Format)?;
        let is_hex = |text: &str| text.len() == 64 && text.bytes().all(|b| b.is_ascii_hexdigit());
        let is_plain =
            |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric());
        if !is_hex(digest) || !is_plain(secret) {
            return Err(TokenError::Format);
        }
        Ok(Self { digest: digest.to_ascii_lowercase(), secret: secret.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_rejects_malformed_input() {
        let text = format!("{PREFIX}{}-abc123", "0a".repeat(32));
        assert_eq!(text.parse::<JoinToken>().unwrap().to_string(), text);
        let short = format!("{PREFIX}0a-abc123");
        let bare = format!("{PREFIX}{}", "0a".repeat(32));
        let empty = format!("{PREFIX}{}-", "0a".repeat(32));
        for wrong in ["", "SWMTKN-1-a-b", &short, &bare, &empty] {
            assert_eq!(wrong.parse::<JoinToken>(), Err(TokenError::Format), "{wrong}");
        }
        assert!(!format!("{:?}", text.parse::<JoinToken>().unwrap()).contains("abc123"));
    }

    #[test]
    fn compares_secrets() {
        assert!(is_same_secret("abc", "abc"));
        for (a, b) in [("abc", "abd"), ("abc", "ab"), ("", "a")] {
            assert!(!is_same_secret(a, b));
        }
    }
}
