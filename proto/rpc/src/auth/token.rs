//! The text form of API tokens. Like a join token, an API token pins the cluster's root CA, with
//! which the client authenticates the server before it sends the token.

use std::fmt;
use std::str::FromStr;

use ring::digest::{SHA256, digest};
use ring::rand::{SystemRandom, generate};
use shoal_proto::TokenId;

const PREFIX: &str = "SHOALAPI-1-";
const SESSION_PREFIX: &str = "SHOALSESSION-1-";
const CLI_PREFIX: &str = "SHOALCLI-1-";
/// Length of the CA digest and of the key: 256 bits in hexadecimal.
const HEX_LEN: usize = 64;

/// An API token of the form `SHOALAPI-1-DIGEST-SECRET`. The secret consists of the token's ID and a
/// random key. A dashboard session has its own prefix and key, and the ID of its parent token.
///
/// The key of a session of `ctl` has two halves. The cluster chooses the first, which reaches `ctl`
/// through the browser. `ctl` chooses the second, and as in PKCE the browser sees only its digest.
#[derive(Clone, PartialEq, Eq)]
pub struct BearerToken {
    ca_digest: String,
    id: TokenId,
    key: String,
    prefix: &'static str,
}

/// Error returned for a malformed API token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid API token: expected {PREFIX}DIGEST-SECRET, as printed by \"ctl token create\"")]
pub struct InvalidToken;

impl BearerToken {
    /// Creates a token from the hex SHA-256 digest of a root certificate and a random key.
    #[must_use]
    pub fn new(ca_digest: String, id: TokenId, [high, low]: [u128; 2]) -> Self {
        Self { ca_digest, id, key: format!("{high:032x}{low:032x}"), prefix: PREFIX }
    }

    /// Creates the token of a new dashboard session, as a child of this token.
    #[must_use]
    pub fn new_session(&self, key: [u128; 2]) -> Self {
        Self::session(self.ca_digest.clone(), self.id, key)
    }

    /// Creates the token of a new dashboard session of the token or user `id`.
    #[must_use]
    pub fn session(ca_digest: String, id: TokenId, key: [u128; 2]) -> Self {
        Self { prefix: SESSION_PREFIX, ..Self::new(ca_digest, id, key) }
    }

    /// Returns `ctl`'s half of a key and its challenge, or `None` if the system has no randomness.
    #[must_use]
    pub fn cli_secret() -> Option<(String, String)> {
        let secret = hex::encode(generate::<[u8; 16]>(&SystemRandom::new()).ok()?.expose());
        let challenge = hex::encode(sha256(&secret));
        Some((secret, challenge))
    }

    /// Returns the text that becomes a token when `ctl` appends its half of the key.
    #[must_use]
    pub fn cli_code(ca_digest: &str, id: TokenId, half_key: u128) -> String {
        format!("{CLI_PREFIX}{ca_digest}-{id}{half_key:032x}")
    }

    /// Returns the [`Self::hash`] of `ctl`'s token, or `None` if `challenge` is malformed.
    #[must_use]
    pub fn cli_hash(half_key: u128, challenge: &str) -> Option<Vec<u8>> {
        Some(sha256(&format!("{half_key:032x}{}", parse_hex(challenge)?)))
    }

    /// Returns whether this is the token of a session, in a browser or in `ctl`.
    #[must_use]
    pub fn is_session(&self) -> bool {
        self.prefix != PREFIX
    }

    /// Returns the lowercase hex SHA-256 digest of the pinned root certificate in DER format.
    #[must_use]
    pub fn ca_digest(&self) -> &str {
        &self.ca_digest
    }

    /// Returns the ID of the token's record.
    #[must_use]
    pub fn id(&self) -> TokenId {
        self.id
    }

    /// Returns the hash that the cluster stores. The key is random, so a fast hash is sufficient.
    #[must_use]
    pub fn hash(&self) -> Vec<u8> {
        if self.prefix == CLI_PREFIX
            && let Some((cluster_half, cli_half)) = self.key.split_at_checked(HEX_LEN / 2)
        {
            // At login, the cluster sees only the digest of `ctl`'s half.
            let challenge = hex::encode(sha256(cli_half));
            return sha256(&format!("{cluster_half}{challenge}"));
        }
        sha256(&self.key)
    }
}

fn sha256(text: &str) -> Vec<u8> {
    digest(&SHA256, text.as_bytes()).as_ref().to_vec()
}

fn parse_hex(text: &str) -> Option<String> {
    let is_hex = text.len() == HEX_LEN && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hex.then(|| text.to_ascii_lowercase())
}

impl fmt::Display for BearerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}-{}{}", self.prefix, self.ca_digest, self.id, self.key)
    }
}

impl fmt::Debug for BearerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BearerToken({}, …)", self.id)
    }
}

impl FromStr for BearerToken {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let parse = |prefix: &'static str| {
            let (ca_digest, secret) = text.trim().strip_prefix(prefix)?.split_once('-')?;
            let (id, key) = secret.split_at_checked(secret.len().checked_sub(HEX_LEN)?)?;
            Some(Self {
                ca_digest: parse_hex(ca_digest)?,
                id: id.parse().ok()?,
                key: parse_hex(key)?,
                prefix,
            })
        };
        [PREFIX, SESSION_PREFIX, CLI_PREFIX].into_iter().find_map(parse).ok_or(InvalidToken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_the_browser_sees_do_not_form_a_cli_token() {
        let (secret, challenge) = BearerToken::cli_secret().unwrap();
        let code = BearerToken::cli_code(&"0a".repeat(32), TokenId::from_random(7), 9);
        let hash = |text: String| text.parse::<BearerToken>().ok().map(|token| token.hash());
        let stored = BearerToken::cli_hash(9, &challenge);
        assert!(stored.is_some() && hash(format!("{code}{secret}")) == stored);
        for code in [code.replace(CLI_PREFIX, SESSION_PREFIX), code] {
            for end in ["", &challenge, &challenge[..32]] {
                assert_ne!(hash(format!("{code}{end}")), stored);
            }
        }
    }

    #[test]
    fn token_round_trips_and_rejects_truncation() {
        let token = BearerToken::new("0a".repeat(32), TokenId::from_random(7), [1, 0xabcdef]);
        let text = token.to_string();
        assert!(!format!("{token:?}").contains("abcdef"));
        let session = token.new_session([2, 3]);
        assert_eq!(session.to_string().parse(), Ok(session));
        assert_eq!(format!("{text}\n").parse(), Ok(token));
        for end in 0..text.len() {
            assert_eq!(text[..end].parse::<BearerToken>(), Err(InvalidToken), "{end}");
        }
    }
}
