//! The functions that a template can call, such as `${password:32}`.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::hmac;
use serde_json::{Map, Value as Json};

use super::{Entropy, TemplateError};

/// Maximum length of a generated value, in the unit of its function.
const MAX_LENGTH: usize = 1024;
/// Templates also use passwords as the names of users and buckets, which must be lowercase.
const PASSWORD_LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
const NAME_LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz";
const HEX_DIGITS: &[u8] = b"0123456789abcdef";
/// Random ports lie between this port and those that Shoal assigns.
const FIRST_RANDOM_PORT: u16 = 20_000;
const RANDOM_PORTS: u16 = 10_000;
/// Nothing renews a token, so it must outlive the stack.
const TOKEN_LIFETIME_SECONDS: i64 = 30 * 365 * 86_400;

/// Derives values from a seed, with HMAC-SHA256 in counter mode (NIST SP 800-108).
pub(super) struct Generators {
    key: hmac::Key,
    counter: u64,
    now: i64,
    /// The passwords and keys that have been generated.
    pub(super) secrets: Vec<String>,
}

impl Generators {
    pub(super) fn new(entropy: &Entropy) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &entropy.seed);
        Self { key, counter: 0, now: entropy.now, secrets: Vec::new() }
    }

    /// Calls the function `name`. Returns `None` if there is no such function.
    pub(super) fn call(
        &mut self,
        name: &str,
        argument: Option<&str>,
    ) -> Result<Option<String>, TemplateError> {
        let secret = match name {
            "password" => self.text(PASSWORD_LETTERS, length(name, argument, 16)?),
            "hash" => self.text(HEX_DIGITS, length(name, argument, 8)?),
            // These two count bytes instead of characters.
            "base64" => STANDARD.encode(self.bytes(length(name, argument, 32)?)),
            "jwt" => hex::encode(self.bytes(length(name, argument, 32)?)),
            "uuid" => self.uuid(),
            "username" => return Ok(Some(self.text(NAME_LETTERS, 10))),
            "randomPort" => return Ok(Some(self.port().to_string())),
            "timestamps" => return Ok(Some(self.seconds(argument)?.to_string())),
            "timestamp" | "timestampms" => {
                return Ok(Some(self.seconds(argument)?.saturating_mul(1000).to_string()));
            }
            _ => return Ok(None),
        };
        self.secrets.push(secret.clone());
        Ok(Some(secret))
    }

    /// Returns a JSON Web Token (RFC 7519) with the claims in the JSON object `payload`.
    pub(super) fn token(&mut self, secret: &str, payload: &str) -> Result<String, TemplateError> {
        let mut claims: Map<String, Json> = serde_json::from_str(payload).map_err(|_| {
            TemplateError::unavailable("the payload of ${jwt:…} is not a JSON object")
        })?;
        claims.insert("iat".to_owned(), self.now.into());
        claims.insert("exp".to_owned(), self.now.saturating_add(TOKEN_LIFETIME_SECONDS).into());

        let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"HS256","typ":"JWT"}"#);
        let claims = URL_SAFE_NO_PAD.encode(Json::Object(claims).to_string());
        let message = format!("{header}.{claims}");
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        let signature = URL_SAFE_NO_PAD.encode(hmac::sign(&key, message.as_bytes()));

        let token = format!("{message}.{signature}");
        self.secrets.push(token.clone());
        Ok(token)
    }

    fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        while bytes.len() < count {
            self.counter += 1;
            bytes.extend_from_slice(hmac::sign(&self.key, &self.counter.to_be_bytes()).as_ref());
        }
        bytes.truncate(count);
        bytes
    }

    fn text(&mut self, letters: &[u8], length: usize) -> String {
        // Larger bytes would favor the first letters.
        let limit = 256 - 256 % letters.len();
        let mut text = String::new();
        while text.len() < length {
            let bytes = self.bytes(length - text.len()).into_iter().map(usize::from);
            let fair = bytes.filter(|byte| *byte < limit);
            text.extend(fair.map(|byte| char::from(letters[byte % letters.len()])));
        }
        text
    }

    /// Returns a UUID of version 4 (RFC 9562, section 5.4).
    fn uuid(&mut self) -> String {
        let [low, middle, high, clock, node] =
            [8, 4, 3, 3, 12].map(|digits| self.text(HEX_DIGITS, digits));
        format!("{low}-{middle}-4{high}-{}{clock}-{node}", self.text(b"89ab", 1))
    }

    fn port(&mut self) -> u16 {
        let bytes = self.bytes(2);
        FIRST_RANDOM_PORT + u16::from_be_bytes([bytes[0], bytes[1]]) % RANDOM_PORTS
    }

    /// Returns the Unix time of an RFC 3339 `time`, or the current time.
    fn seconds(&self, time: Option<&str>) -> Result<i64, TemplateError> {
        let Some(time) = time else { return Ok(self.now) };
        match time.parse::<jiff::Timestamp>() {
            Ok(parsed) => Ok(parsed.as_second()),
            Err(_) => Err(TemplateError::unavailable(format!("invalid timestamp {time:?}"))),
        }
    }
}

fn length(function: &str, argument: Option<&str>, default: usize) -> Result<usize, TemplateError> {
    let Some(argument) = argument else { return Ok(default) };
    let length = argument.parse::<usize>().ok().filter(|length| (1..=MAX_LENGTH).contains(length));
    length.ok_or_else(|| {
        TemplateError::unavailable(format!(
            "invalid length in ${{{function}:{argument}}}: expected 1 to {MAX_LENGTH}"
        ))
    })
}
