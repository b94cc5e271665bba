//! HTTP basic authentication (RFC 7617) against an htpasswd file.

use std::collections::HashMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::HeaderValue;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::sync::Semaphore;

use super::client_limits::Slot;

/// Maximum bcrypt cost, which takes about a second.
const MAX_COST: u32 = 14;

/// Limits password hashing to one core.
static HASHING: Semaphore = Semaphore::const_new(1);

pub(super) struct BasicAuth(HashMap<Vec<u8>, User>);

struct User {
    hash: String,
    /// Salted SHA-256 digest of the last correct password. Browsers send the password with every
    /// request, and bcrypt is slow by design.
    verified: Mutex<Vec<u8>>,
}

impl BasicAuth {
    /// Parses `htpasswd`. A user without a usable bcrypt hash cannot log in.
    pub(super) fn new(htpasswd: &str) -> Self {
        let parse = |line: &str| {
            let (name, hash) = line.trim().split_once(':')?;
            let cost = hash.parse::<bcrypt::HashParts>().ok()?.get_cost();
            let user = User { hash: hash.to_owned(), verified: Mutex::default() };
            (cost <= MAX_COST && !name.starts_with('#')).then(|| (name.as_bytes().to_vec(), user))
        };
        Self(htpasswd.lines().filter_map(parse).collect())
    }

    /// Returns whether the `Authorization` header has valid credentials.
    pub(super) async fn accepts(&self, header: Option<&HeaderValue>, client: &Slot) -> bool {
        let Some((name, password)) = header.and_then(credentials) else { return false };
        let known = self.0.get(&name);
        // An unknown user takes as long as a wrong password.
        let Some(user) = known.or_else(|| self.0.values().next()) else { return false };
        let fingerprint = digest(&SHA256, &[user.hash.as_bytes(), &password].concat());
        let is_cached = || known.is_some() && *user.verified.lock() == fingerprint.as_ref();
        if is_cached() {
            return true;
        }
        // Each client has one place in the queue, so a flood does not lock out the others.
        let _turn = client.password_checks().lock().await;
        if is_cached() {
            return true;
        }
        let (permit, hash) = (HASHING.acquire().await, user.hash.clone());
        let verified = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            bcrypt::verify(password, &hash)
        });
        let is_valid = matches!(verified.await, Ok(Ok(true))) && known.is_some();
        if is_valid {
            *user.verified.lock() = fingerprint.as_ref().to_vec();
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
