//! The ID with which a request can be found in the logs of the ingress and of the application.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};

use http::{HeaderMap, HeaderName, HeaderValue};

use super::headers::Origin;

pub(super) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// Maximum length in bytes of an ID from a trusted proxy.
const MAX_ID_BYTES: usize = 128;

thread_local! {
    /// A secret key, and the number of IDs that the thread has generated.
    static GENERATOR: (RandomState, Cell<u64>) = (RandomState::new(), Cell::new(0));
}

/// Returns the ID of a request. Only a trusted proxy may choose it, because a client could otherwise
/// pass its requests off as another's.
pub(super) fn choose(headers: &HeaderMap, origin: Origin) -> HeaderValue {
    let given = origin.is_proxied.then(|| given_id(headers)).flatten();
    given.unwrap_or_else(generate)
}

/// Returns the request's only ID, if it needs no escaping in any log. Many proxies pass on what
/// their client has sent.
fn given_id(headers: &HeaderMap) -> Option<HeaderValue> {
    let mut values = headers.get_all(REQUEST_ID).into_iter();
    let id = values.next().filter(|_| values.next().is_none())?;
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:+/=".contains(byte);
    let is_valid = (1..=MAX_ID_BYTES).contains(&id.len()) && id.as_bytes().iter().all(is_plain);
    is_valid.then(|| id.clone())
}

/// Returns 32 hexadecimal digits. They are a keyed hash of a counter, which takes no lock and no
/// system call, and does not reveal the number of requests.
fn generate() -> HeaderValue {
    let bits = GENERATOR.with(|(key, count)| {
        let number = count.replace(count.get() + 1);
        u128::from(key.hash_one(2 * number)) << 64 | u128::from(key.hash_one(2 * number + 1))
    });
    let digits: [u8; 32] =
        std::array::from_fn(|index| b"0123456789abcdef"[(bits >> (4 * index)) as usize & 15]);
    HeaderValue::from_bytes(&digits).expect("digits are a valid header value")
}
