//! Registry authentication and brute-force protection.
//!
//! Password hashing deliberately takes about 100 ms, and only one check runs at a time. Repeated
//! failures throttle both the source and the target user. Valid credentials are cached per source.
//! Because the cache is a cheap password oracle, cache misses are limited too.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use ring::hmac;
use ring::rand::SystemRandom;
use shoal_core::store::Store;
use shoal_lock::Mutex;
use shoal_proto::v1::PayloadKind;
use shoal_proto::{NodeId, PayloadId};
use shoal_rpc::password;
use tokio::sync::Semaphore;

use super::error::RegistryError;

/// Period over which failed attempts are counted ([`ThrottleKey::max_attempts`]).
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum wait in the password check queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// Multiple of the attempt limit at which a source's cache misses disable the cache for it.
const CACHE_MISS_FACTOR: u32 = 10;
/// Maximum number of throttle entries and of cached credentials.
const MAX_ENTRIES: usize = 4096;
/// Hash that is checked for unknown users, so that timing does not reveal which users exist.
const DUMMY_HASH: &str =
    "$pbkdf2-sha256$i=600000$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Registry access levels. Each includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    /// Pull by name, without listing repositories or tags.
    Fetch,
    Pull,
    Push,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct User {
    pub(super) name: String,
    pub(super) access: Access,
}

pub(super) struct BasicAuth {
    name: String,
    password: String,
}

/// A key under which failed attempts are counted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ThrottleKey {
    Address(IpAddr),
    /// The node that forwarded the request. A compromised node could report a different client
    /// address each time.
    Node(NodeId),
    User(String),
}

impl ThrottleKey {
    /// Returns the failures allowed per [`WINDOW`]. Users and nodes get more because many clients
    /// may share them.
    fn max_attempts(&self) -> u32 {
        match self {
            Self::Address(_) => 10,
            Self::User(_) => 20,
            Self::Node(_) => 100,
        }
    }
}

/// Cached credentials by HMAC, with the password version that they matched.
type CachedCredentials = BTreeMap<Vec<u8>, PayloadId>;

pub(super) struct Authenticator {
    /// Per-process HMAC key for the credential cache.
    key: hmac::Key,
    /// Valid credentials, cached per source.
    cache: Mutex<BTreeMap<Vec<ThrottleKey>, CachedCredentials>>,
    failures: Arc<FailureCounter>,
    /// Cache misses per source.
    cache_misses: FailureCounter,
    permits: Arc<Semaphore>,
}

/// Failure count and window start for each throttle key.
#[derive(Default)]
struct FailureCounter(Mutex<BTreeMap<ThrottleKey, (u32, Instant)>>);

/// Parses HTTP Basic credentials (RFC 7617). Returns `None` if there is no `Authorization` header.
pub(super) fn basic_auth(headers: &HeaderMap) -> Result<Option<BasicAuth>, RegistryError> {
    let Some(header) = headers.get(AUTHORIZATION) else { return Ok(None) };
    let read = || {
        let (scheme, text) = header.to_str().ok()?.split_once(' ')?;
        let text = String::from_utf8(BASE64.decode(text.trim()).ok()?).ok()?;
        let (name, password) = text.split_once(':')?;
        let login = BasicAuth { name: name.to_owned(), password: password.to_owned() };
        scheme.eq_ignore_ascii_case("basic").then_some(login)
    };
    read().map(Some).ok_or(RegistryError::InvalidCredentials)
}

impl Authenticator {
    pub(super) fn new() -> Self {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        Self {
            key: key.expect("the system random number generator is available"),
            cache: Mutex::default(),
            failures: Arc::default(),
            cache_misses: FailureCounter::default(),
            permits: Arc::new(Semaphore::new(1)),
        }
    }

    /// Authenticates `login`. Failures count against the user and against `from`, the request's
    /// source.
    pub(super) async fn check(
        &self,
        store: &Store,
        login: BasicAuth,
        from: Vec<ThrottleKey>,
    ) -> Result<User, RegistryError> {
        let stored = store.newest_payload(PayloadKind::RegistryUser, &login.name);
        let credentials = format!("{}:{}", login.name, login.password);
        let tag = hmac::sign(&self.key, credentials.as_bytes()).as_ref().to_vec();
        if !self.is_cached(&from, &tag, stored.map(|stored| stored.id)) {
            let mut keys = from.clone();
            // Truncate the name to bound memory use.
            keys.push(ThrottleKey::User(login.name.chars().take(100).collect()));
            self.failures.check_limit(&keys)?;
            let stored_hash =
                stored.and_then(|stored| String::from_utf8(stored.data.to_vec()).ok());
            let is_valid = self.verify(login.password, stored_hash, keys).await?;
            let stored = stored.filter(|_| is_valid).ok_or(RegistryError::InvalidCredentials)?;

            let mut cache = self.cache.lock();
            if cache.values().map(CachedCredentials::len).sum::<usize>() >= MAX_ENTRIES {
                cache.clear();
            }
            cache.entry(from).or_default().insert(tag, stored.id);
        }

        let stored = stored.ok_or(RegistryError::InvalidCredentials)?;
        let access = match stored.spec.labels.get("rights").map(String::as_str) {
            Some("push") => Access::Push,
            _ => Access::Pull,
        };
        Ok(User { name: login.name, access })
    }

    /// Returns whether the credentials are cached for this source and password version. Misses are
    /// counted here, because a delayed response already reveals a wrong guess and the client could
    /// then disconnect.
    fn is_cached(&self, from: &[ThrottleKey], tag: &[u8], version: Option<PayloadId>) -> bool {
        let cache = self.cache.lock();
        let logins = cache
            .get(from)
            .filter(|_| self.cache_misses.check_scaled_limit(from, CACHE_MISS_FACTOR).is_ok());
        let Some(logins) = logins else { return false };
        let is_known = version.is_some() && logins.get(tag) == version.as_ref();
        if !is_known {
            self.cache_misses.record(from.to_vec());
        }
        is_known
    }

    /// Verifies a password. The permit is held and a failure is counted even if the client
    /// disconnects.
    async fn verify(
        &self,
        password: String,
        stored: Option<String>,
        keys: Vec<ThrottleKey>,
    ) -> Result<bool, RegistryError> {
        let permit =
            tokio::time::timeout(QUEUE_TIMEOUT, Arc::clone(&self.permits).acquire_owned()).await;
        let permit = permit.map_err(|_| RegistryError::Busy)?;
        // Check again, because the same client's queued attempts may have failed in the meantime.
        self.failures.check_limit(&keys)?;
        let failures = Arc::clone(&self.failures);
        let check = move || {
            let is_valid = password::verify(&password, stored.as_deref().unwrap_or(DUMMY_HASH))
                && stored.is_some();
            if !is_valid {
                failures.record(keys);
            }
            drop(permit);
            is_valid
        };
        Ok(shoal_spawn::blocking(check).await.unwrap_or(false))
    }
}

impl FailureCounter {
    /// Fails if any key has reached its attempt limit.
    fn check_limit(&self, keys: &[ThrottleKey]) -> Result<(), RegistryError> {
        self.check_scaled_limit(keys, 1)
    }

    /// Fails if any key has reached `factor` times its attempt limit.
    fn check_scaled_limit(&self, keys: &[ThrottleKey], factor: u32) -> Result<(), RegistryError> {
        let counts = self.0.lock();
        let is_throttled = |key: &ThrottleKey| match counts.get(key) {
            Some((count, since)) => {
                *count >= factor * key.max_attempts() && since.elapsed() < WINDOW
            }
            None => false,
        };
        match keys.iter().any(is_throttled) {
            true => Err(RegistryError::Throttled),
            false => Ok(()),
        }
    }

    fn record(&self, keys: Vec<ThrottleKey>) {
        let mut counts = self.0.lock();
        counts.retain(|_, (_, since)| since.elapsed() < WINDOW);
        if counts.len() >= MAX_ENTRIES {
            counts.clear();
        }
        for key in keys {
            counts.entry(key).or_insert((0, Instant::now())).0 += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http::HeaderValue;

    use super::*;

    fn header(value: &str) -> HeaderMap {
        HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_str(value).unwrap())])
    }

    #[test]
    fn parses_basic_auth_and_rejects_malformed_headers() {
        assert!(basic_auth(&HeaderMap::new()).unwrap().is_none());
        let ann = basic_auth(&header("basic YW5uOnA6dw==")).unwrap().unwrap();
        assert_eq!((ann.name.as_str(), ann.password.as_str()), ("ann", "p:w"));
        for wrong in ["", "Basic", "Basic !", "Basic YW5u", "Bearer YW5uOnA6dw=="] {
            assert!(basic_auth(&header(wrong)).is_err(), "{wrong:?}");
        }
    }

    #[tokio::test]
    async fn throttles_only_failing_address() {
        let (users, store) = (Authenticator::new(), Store::default());
        let [attacker, other] = [[192, 0, 2, 1], [192, 0, 2, 2]].map(IpAddr::from);
        let attacker = || vec![ThrottleKey::Address(attacker)];
        for _ in 0..10 {
            users.failures.record(attacker());
        }
        let login = || BasicAuth { name: "ann".to_owned(), password: "x".to_owned() };
        assert!(matches!(
            users.check(&store, login(), attacker()).await,
            Err(RegistryError::Throttled)
        ));
        let other = vec![ThrottleKey::Address(other)];
        assert!(matches!(
            users.check(&store, login(), other).await,
            Err(RegistryError::InvalidCredentials)
        ));
    }

    #[tokio::test]
    async fn counts_attempt_after_client_disconnects() {
        let (users, store) = (Authenticator::new(), Store::default());
        let attacker = ThrottleKey::Address([192, 0, 2, 1].into());
        let login = BasicAuth { name: "ann".to_owned(), password: "x".to_owned() };
        let _ = users.check(&store, login, vec![attacker.clone()]).now_or_never();
        let _permit = users.permits.acquire().await.unwrap();
        assert_eq!(users.failures.0.lock().get(&attacker).map(|(count, _)| *count), Some(1));
    }

    #[tokio::test]
    async fn limits_guesses_against_cache() {
        let (users, store) = (Authenticator::new(), Store::default());
        let (from, version) =
            (vec![ThrottleKey::Address([127, 0, 0, 1].into())], PayloadId::from_bits(1));
        users.cache.lock().insert(from.clone(), [(b"mark".to_vec(), version)].into());
        let _permit = users.permits.acquire().await.unwrap();
        for guess in 0..100 {
            assert!(users.is_cached(&from, b"mark", Some(version)));
            let login = BasicAuth { name: "ann".to_owned(), password: guess.to_string() };
            assert!(users.check(&store, login, from.clone()).now_or_never().is_none());
        }
        assert!(!users.is_cached(&from, b"mark", Some(version)));
    }

    /// An attacker with a stolen node certificate can spoof client addresses.
    #[tokio::test]
    async fn rotating_addresses_does_not_evade_throttle() {
        let (users, store) = (Authenticator::new(), Store::default());
        let node = NodeId::from_bits(1);
        let from =
            |last| vec![ThrottleKey::Address([192, 0, 2, last].into()), ThrottleKey::Node(node)];
        for last in 0..20 {
            let mut keys = from(last);
            keys.push(ThrottleKey::User("ann".to_owned()));
            users.failures.record(keys);
        }
        let login = |name: &str| BasicAuth { name: name.to_owned(), password: "x".to_owned() };
        let ann = users.check(&store, login("ann"), from(100)).await;
        assert!(matches!(ann, Err(RegistryError::Throttled)));
        let bob = users.check(&store, login("bob"), from(100)).await;
        assert!(matches!(bob, Err(RegistryError::InvalidCredentials)));
        for last in 101..181 {
            users.failures.record(from(last));
        }
        let bob = users.check(&store, login("bob"), from(200)).await;
        assert!(
            matches!(bob, Err(RegistryError::Throttled)),
            "changing the user name must not evade the node limit"
        );
    }
}
