//! The text form of API tokens. Like a join token, an API token pins the cluster's root CA, with
//! which the client authenticates the server before it sends the token.

use std::fmt;
use std::str::FromStr;

use ring::digest::{SHA256, digest};
use shoal_proto::TokenId;

const PREFIX: &str = "SHOALAPI-1-";
const SESSION_PREFIX: &str = "SHOALSESSION-1-";
/// Length of the CA digest and of the key: 256 bits in hexadecimal.
const HEX_LEN: usize = 64;

/// An API token of the form `SHOALAPI-1-DIGEST-SECRET`. The secret consists of the token's ID and a
/// random key. A dashboard session has its own prefix and key, and the ID of its parent token.
#[derive(Clone, PartialEq, Eq)]
pub struct BearerToken {
    ca_digest: String,
    id: TokenId,
    key: String,
    is_session: bool,
}

/// Error returned for a malformed API token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid API token: expected {PREFIX}DIGEST-SECRET, as printed by \"ctl token create\"")]
pub struct InvalidToken;

impl BearerToken {
    /// Creates a token from the hex SHA-256 digest of a root certificate and a random key.
    #[must_use]
    pub fn new(ca_digest: String, id: TokenId, [high, low]: [u128; 2]) -> Self {
        Self { ca_digest, id, key: format!("{high:032x}{low:032x}"), is_session: false }
    }

    /// Creates the token of a new dashboard session, as a child of this token.
    #[must_use]
    pub fn new_session(&self, key: [u128; 2]) -> Self {
        Self { is_session: true, ..Self::new(self.ca_digest.clone(), self.id, key) }
    }

    /// Returns whether this is the token of a dashboard session.
    #[must_use]
    pub fn is_session(&self) -> bool {
        self.is_session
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
        digest(&SHA256, self.key.as_bytes()).as_ref().to_vec()
    }
}

impl fmt::Display for BearerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = if self.is_session { SESSION_PREFIX } else { PREFIX };
        write!(f, "{prefix}{}-{}{}", self.ca_digest, self.id, self.key)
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
        let hex = |text: &str| {
            let is_hex = text.len() == HEX_LEN && text.bytes().all(|byte| byte.is_ascii_hexdigit());
            is_hex.then(|| text.to_ascii_lowercase())
        };
        let is_session = text.trim().starts_with(SESSION_PREFIX);
        let parse = || {
            let prefix = if is_session { SESSION_PREFIX } else { PREFIX };
            let (ca_digest, secret) = text.trim().strip_prefix(prefix)?.split_once('-')?;
            let (id, key) = secret.split_at_checked(secret.len().checked_sub(HEX_LEN)?)?;
            Some(Self {
                ca_digest: hex(ca_digest)?,
                id: id.parse().ok()?,
                key: hex(key)?,
                is_session,
            })
        };
        parse().ok_or(InvalidToken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
