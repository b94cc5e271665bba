//! Session cookies.
//!
//! Browsers send a cookie to every port of a host, including ports that containers publish. The
//! cookie is therefore encrypted, with a key that only the dashboard's origin can read from its
//! local storage. It holds the credential of one session, never an API token.

use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use http::{HeaderMap, header};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SystemRandom, generate};

use crate::origin::Origin;

/// The longest time for which browsers keep a cookie.
pub(crate) const MAX_COOKIE_AGE: Duration = Duration::from_secs(400 * 86_400);

/// Returns 256 random bits as URL-safe text, or `None` if the system has no randomness.
pub(crate) fn random_text() -> Option<String> {
    let bytes: [u8; 32] = generate(&SystemRandom::new()).ok()?.expose();
    Some(BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

/// A key encrypts only one cookie, so the nonce can be constant.
fn cipher(key: &str) -> Option<(LessSafeKey, Nonce)> {
    let key =
        UnboundKey::new(&CHACHA20_POLY1305, &BASE64_URL_SAFE_NO_PAD.decode(key).ok()?).ok()?;
    Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12])))
}

/// The name includes the port, so that dashboards on one host do not log each other out.
fn cookie_name(origin: &Origin) -> String {
    let prefix = if origin.is_https { "__Host-" } else { "" };
    format!("{prefix}shoal-{}", origin.authority.port_u16().unwrap_or_default())
}

fn set_cookie(origin: &Origin, value: &str, max_age: u64) -> String {
    let secure = if origin.is_https { "; Secure" } else { "" };
    let name = cookie_name(origin);
    format!("{name}={value}; Path=/; Max-Age={max_age}; HttpOnly; SameSite=Strict{secure}")
}

/// Returns a `Set-Cookie` value that holds `credential` for `lifetime`, and the key for it.
pub(crate) fn start(
    origin: &Origin,
    credential: String,
    lifetime: Duration,
) -> Option<(String, String)> {
    let key = random_text()?;
    Some((seal(origin, credential, &key, lifetime)?, key))
}

/// Returns a `Set-Cookie` value that extends the request's cookie. The same key and credential
/// produce the same ciphertext, so this reuse of the nonce reveals nothing.
pub(crate) fn renew(origin: &Origin, headers: &HeaderMap) -> Option<String> {
    seal(origin, credential(origin, headers, key(headers))?, key(headers), MAX_COOKIE_AGE)
}

fn seal(origin: &Origin, credential: String, key: &str, lifetime: Duration) -> Option<String> {
    let ((cipher, nonce), mut sealed) = (cipher(key)?, credential.into_bytes());
    cipher.seal_in_place_append_tag(nonce, Aad::empty(), &mut sealed).ok()?;
    Some(set_cookie(origin, &BASE64_URL_SAFE_NO_PAD.encode(sealed), lifetime.as_secs()))
}

/// Returns a `Set-Cookie` value that deletes the cookie.
pub(crate) fn end(origin: &Origin) -> String {
    set_cookie(origin, "", 0)
}

/// Returns the session key that a request has in its headers.
pub(crate) fn key(headers: &HeaderMap) -> &str {
    headers.get("shoal-session-key").and_then(|key| key.to_str().ok()).unwrap_or_default()
}

/// Returns the credential in the request's cookie. The client can choose both the cookie and the
/// key, so the caller must still verify the credential.
pub(crate) fn credential(origin: &Origin, headers: &HeaderMap, key: &str) -> Option<String> {
    let prefix = cookie_name(origin) + "=";
    let values = headers.get_all(header::COOKIE).into_iter();
    values.flat_map(|value| value.as_bytes().split(|byte| *byte == b';')).find_map(|pair| {
        let sealed = pair.trim_ascii().strip_prefix(prefix.as_bytes())?;
        let ((cipher, nonce), mut sealed) =
            (cipher(key)?, BASE64_URL_SAFE_NO_PAD.decode(sealed).ok()?);
        String::from_utf8(cipher.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?.to_vec())
            .ok()
    })
}
