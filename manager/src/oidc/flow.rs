//! The per-login values `state`, `nonce` and the PKCE verifier (RFC 7636).
//!
//! They are derived from a secret that the browser keeps and a key that all managers have. Starting
//! a login therefore stores nothing, and any manager can finish it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use ring::digest::{SHA256, digest};
use ring::hmac;

use super::ProviderError;
use crate::random;

/// Time that a user has to log in at the provider.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// One attempt to log in.
pub(crate) struct Flow<'a> {
    /// The cluster's key.
    pub(crate) key: &'a [u8],
    /// The browser's secret, from [`Self::new_secret`].
    pub(crate) secret: &'a str,
    pub(crate) redirect_uri: &'a str,
}

pub(super) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Flow<'_> {
    /// Returns a random secret that starts with its expiry time.
    pub(crate) fn new_secret(now: SystemTime) -> String {
        format!("{}.{:032x}", unix_seconds(now + LOGIN_TIMEOUT), random::bits())
    }

    fn derive(&self, purpose: &str) -> String {
        let message = format!("{purpose}\n{}\n{}", self.redirect_uri, self.secret);
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.key);
        BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&key, message.as_bytes()))
    }

    pub(super) fn state(&self) -> String {
        self.derive("state")
    }

    pub(super) fn nonce(&self) -> String {
        self.derive("nonce")
    }

    pub(super) fn code_verifier(&self) -> String {
        self.derive("verifier")
    }

    pub(super) fn code_challenge(&self) -> String {
        hash(&self.code_verifier())
    }

    /// Checks that a callback with `state` belongs to this flow, and is in time.
    pub(crate) fn check(&self, state: &str, now: SystemTime) -> Result<(), ProviderError> {
        let expiry = self.secret.split_once('.').and_then(|(time, _)| time.parse::<u64>().ok());
        // The timing of a comparison of hashes reveals nothing about the state.
        let is_valid = hash(state) == hash(&self.state()) && Some(unix_seconds(now)) < expiry;
        if is_valid { Ok(()) } else { Err(ProviderError::State) }
    }
}

fn hash(text: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_bound_to_the_browser_the_origin_the_provider_and_the_time() {
        let now = SystemTime::now();
        let (secret, other) = (Flow::new_secret(now), Flow::new_secret(now));
        let flow = Flow { key: b"key", secret: &secret, redirect_uri: "https://a/callback" };
        let (state, extended) = (flow.state(), format!("9{secret}"));
        assert!(flow.check(&state, now).is_ok());
        assert!(flow.check(&state, now + LOGIN_TIMEOUT).is_err());
        assert!(![flow.state(), flow.nonce()].contains(&flow.code_verifier()));
        for wrong in [
            Flow { secret: &other, ..flow },
            Flow { secret: &extended, ..flow },
            Flow { key: b"other", ..flow },
            Flow { redirect_uri: "https://b/callback", ..flow },
        ] {
            assert!(wrong.check(&state, now).is_err());
        }
    }
}
