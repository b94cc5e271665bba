//! HTTP basic authentication (RFC 7617) against an htpasswd file.

use std::collections::HashMap;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::HeaderValue;
use ring::digest::{Context, Digest, SHA256};
use shoal_lock::Mutex;

/// Maximum bcrypt cost, which takes about a second.
const MAX_COST: u32 = 14;

pub(super) struct BasicAuth(HashMap<Vec<u8>, Arc<User>>);

struct User {
    hash: String,
    /// Salted SHA-256 digest of the last correct password. Browsers send the password with every
    /// request, and bcrypt is slow by design.
    verified: Mutex<Vec<u8>>,
}

/// Credentials that have yet to be checked.
pub(super) struct Login {
    /// An unknown name gets another user's hash, so that it takes as long as a wrong password.
    user: Arc<User>,
    is_known: bool,
    password: Vec<u8>,
    fingerprint: Digest,
    /// Identifies the user name and the password file's entry, whether or not the name is known.
    pub(super) account: u64,
}

impl BasicAuth {
    /// Parses `htpasswd`. A user without a usable bcrypt hash cannot log in.
    pub(super) fn new(htpasswd: &str) -> Self {
        let parse = |line: &str| {
            let (name, hash) = line.trim().split_once(':')?;
            let cost = hash.parse::<bcrypt::HashParts>().ok()?.get_cost();
            let user = Arc::new(User { hash: hash.to_owned(), verified: Mutex::default() });
            (cost <= MAX_COST && !name.starts_with('#')).then(|| (name.as_bytes().to_vec(), user))
        };
        Self(htpasswd.lines().filter_map(parse).collect())
    }

    /// Returns the credentials in an `Authorization` header, if there are any users.
    pub(super) fn login(&self, header: Option<&HeaderValue>) -> Option<Login> {
        let (name, password) = credentials(header?)?;
        let known = self.0.get(&name);
        let user = known.or_else(|| self.0.values().next())?.clone();
        let mut digest = Context::new(&SHA256);
        let is_known = known.is_some();
        for part in [&[u8::from(is_known)][..], user.hash.as_bytes(), &name, b":", &password] {
            digest.update(part);
        }
        let account = shoal_proto::stable_hash([user.hash.as_bytes(), &name].concat());
        Some(Login { user, is_known, password, fingerprint: digest.finish(), account })
    }
}

impl Login {
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.fingerprint.as_ref() == other.fingerprint.as_ref()
    }

    /// Returns whether [`Self::verify`] has accepted these credentials before.
    pub(super) fn is_cached(&self) -> bool {
        *self.user.verified.lock() == self.fingerprint.as_ref()
    }

    /// Returns whether the credentials are valid. Blocks for up to a second.
    pub(super) fn verify(&self) -> bool {
        let is_valid =
            matches!(bcrypt::verify(&self.password, &self.user.hash), Ok(true)) && self.is_known;
        if is_valid {
            *self.user.verified.lock() = self.fingerprint.as_ref().to_vec();
        }
        is_valid
    }
}

fn credentials(header: &HeaderValue) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    scheme
        .eq_ignore_ascii_case("basic")
        .then(|| (decoded[..colon].to_vec(), decoded[colon + 1..].to_vec()))
}
