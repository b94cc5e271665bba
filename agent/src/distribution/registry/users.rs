//! Registry authentication and brute-force protection.
//!
//! Password hashing deliberately takes about 100 ms, and only one check runs at a time. Repeated
//! failures throttle both the source and the target user. Valid credentials are cached per source.
//! Because the cache is a cheap password oracle, cache misses are limited too.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use ring::hmac;
use ring::rand::SystemRandom;
use shoal_core::store::Store;
use shoal_proto::v1::PayloadKind;
use shoal_proto::{NodeId, PayloadId};
use shoal_rpc::password;
use tokio::sync::Semaphore;

use super::error::Refusal;

/// Period over which failed attempts are counted ([`Suspect::tries`]).
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum wait in the password check queue.
const PATIENCE: Duration = Duration::from_secs(10);
/// Multiple of the attempt limit at which a source's cache misses disable the cache for it.
const PERSISTENCE: u32 = 10;
/// Maximum number of throttle entries and of cached credentials.
const MOST: usize = 4096;
/// Hash that is checked for unknown users, so that timing does not reveal which users exist.
const NOBODY: &str =
    "$pbkdf2-sha256$i=600000$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Registry access levels. Each includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Right {
    /// Pull by name, without listing repositories or tags.
    Fetch,
    Pull,
    Push,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct User {
    pub(super) name: String,
    pub(super) right: Right,
}

pub(super) struct Login {
    name: String,
    password: String,
}

/// A key under which failed attempts are counted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suspect {
    Address(IpAddr),
    /// The node that forwarded the request. A compromised node could report a different client
    /// address each time.
    Node(NodeId),
    User(String),
}

impl Suspect {
    /// Returns the failures allowed per [`WINDOW`]. Users and nodes get more because many clients
    /// may share them.
    fn tries(&self) -> u32 {
        match self {
            Self::Address(_) => 10,
            Self::User(_) => 20,
            Self::Node(_) => 100,
        }
    }
}

/// Cached credentials by HMAC, with the password version that they matched.
type Logins = BTreeMap<Vec<u8>, PayloadId>;

pub(super) struct Users {
    /// Per-process HMAC key for the credential cache.
    key: hmac::Key,
    /// Valid credentials, cached per source.
    right: Mutex<BTreeMap<Vec<Suspect>, Logins>>,
    wrong: Arc<Wrong>,
    /// Cache misses per source.
    unknown: Wrong,
    turn: Arc<Semaphore>,
}

/// Failure count and window start for each throttle key.
#[derive(Default)]
struct Wrong(Mutex<BTreeMap<Suspect, (u32, Instant)>>);

/// Parses HTTP Basic credentials (RFC 7617). Returns `None` if there is no `Authorization` header.
pub(super) fn login(headers: &HeaderMap) -> Result<Option<Login>, Refusal> {
    let Some(header) = headers.get(AUTHORIZATION) else { return Ok(None) };
    let read = || {
        let (scheme, text) = header.to_str().ok()?.split_once(' ')?;
        let text = String::from_utf8(BASE64.decode(text.trim()).ok()?).ok()?;
        let (name, password) = text.split_once(':')?;
        let login = Login { name: name.to_owned(), password: password.to_owned() };
        scheme.eq_ignore_ascii_case("basic").then_some(login)
    };
    read().map(Some).ok_or(Refusal::WrongLogin)
}

impl Users {
    pub(super) fn new() -> Self {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        Self {
            key: key.expect("the system random number generator is available"),
            right: Mutex::default(),
            wrong: Arc::default(),
            unknown: Wrong::default(),
            turn: Arc::new(Semaphore::new(1)),
        }
    }

    pub(super) async fn check(
        &self,
        store: &Store,
        login: Login,
        from: Vec<Suspect>,
    ) -> Result<User, Refusal> {
        let kept = store.newest_payload(PayloadKind::RegistryUser, &login.name);
        let whole = format!("{}:{}", login.name, login.password);
        let mark = hmac::sign(&self.key, whole.as_bytes()).as_ref().to_vec();
        if !self.is_known(&from, &mark, kept.map(|kept| kept.id)) {
            let mut suspects = from.clone();
            // Truncate the name to bound memory use.
            suspects.push(Suspect::User(login.name.chars().take(100).collect()));
            self.wrong.look(&suspects, 1)?;
            let text = kept.and_then(|kept| String::from_utf8(kept.data.to_vec()).ok());
            let is_right = self.verify(login.password, text, suspects).await?;
            let kept = kept.filter(|_| is_right).ok_or(Refusal::WrongLogin)?;
            let mut right = lock(&self.right);
            if right.values().map(Logins::len).sum::<usize>() >= MOST {
                right.clear();
            }
            right.entry(from).or_default().insert(mark, kept.id);
        }
        let kept = kept.ok_or(Refusal::WrongLogin)?;
        let right = match kept.spec.labels.get("rights").map(String::as_str) {
            Some("push") => Right::Push,
            _ => Right::Pull,
        };
        Ok(User { name: login.name, right })
    }

    /// Returns whether the credentials are cached for this source and password version. Misses are
    /// counted here, because a delayed response already reveals a wrong guess and the client could
    /// then disconnect.
    fn is_known(&self, from: &[Suspect], mark: &[u8], version: Option<PayloadId>) -> bool {
        let right = lock(&self.right);
        let logins = right.get(from).filter(|_| self.unknown.look(from, PERSISTENCE).is_ok());
        let Some(logins) = logins else { return false };
        let is_known = version.is_some() && logins.get(mark) == version.as_ref();
        if !is_known {
            self.unknown.note(from.to_vec());
        }
        is_known
    }

    /// Verifies a password. The permit is held and a failure is counted even if the client
    /// disconnects.
    async fn verify(
        &self,
        password: String,
        kept: Option<String>,
        suspects: Vec<Suspect>,
    ) -> Result<bool, Refusal> {
        let turn = tokio::time::timeout(PATIENCE, Arc::clone(&self.turn).acquire_owned()).await;
        let turn = turn.map_err(|_| Refusal::Busy)?;
        // Check again, because the same client's queued attempts may have failed in the meantime.
        self.wrong.look(&suspects, 1)?;
        let wrong = Arc::clone(&self.wrong);
        let check = move || {
            let is_right =
                password::is(&password, kept.as_deref().unwrap_or(NOBODY)) && kept.is_some();
            if !is_right {
                wrong.note(suspects);
            }
            drop(turn);
            is_right
        };
        Ok(tokio::task::spawn_blocking(check).await.unwrap_or(false))
    }
}

impl Wrong {
    /// Fails if any key has reached `times` its attempt limit.
    fn look(&self, suspects: &[Suspect], times: u32) -> Result<(), Refusal> {
        let wrong = lock(&self.0);
        let is_barred = |suspect: &Suspect| match wrong.get(suspect) {
            Some((count, since)) => *count >= times * suspect.tries() && since.elapsed() < WINDOW,
            None => false,
        };
        match suspects.iter().any(is_barred) {
            true => Err(Refusal::Barred),
            false => Ok(()),
        }
    }

    fn note(&self, suspects: Vec<Suspect>) {
        let mut wrong = lock(&self.0);
        wrong.retain(|_, (_, since)| since.elapsed() < WINDOW);
        if wrong.len() >= MOST {
            wrong.clear();
        }
        for suspect in suspects {
            wrong.entry(suspect).or_insert((0, Instant::now())).0 += 1;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
        assert!(login(&HeaderMap::new()).unwrap().is_none());
        let ann = login(&header("basic YW5uOnA6dw==")).unwrap().unwrap();
        assert_eq!((ann.name.as_str(), ann.password.as_str()), ("ann", "p:w"));
        for wrong in ["", "Basic", "Basic !", "Basic YW5u", "Bearer YW5uOnA6dw=="] {
            assert!(login(&header(wrong)).is_err(), "{wrong:?}");
        }
    }

    #[tokio::test]
    async fn throttles_only_failing_address() {
        let (users, store) = (Users::new(), Store::default());
        let [thief, other] = [[192, 0, 2, 1], [192, 0, 2, 2]].map(IpAddr::from);
        let thief = || vec![Suspect::Address(thief)];
        for _ in 0..10 {
            users.wrong.note(thief());
        }
        let login = || Login { name: "ann".to_owned(), password: "x".to_owned() };
        assert!(matches!(users.check(&store, login(), thief()).await, Err(Refusal::Barred)));
        let other = vec![Suspect::Address(other)];
        assert!(matches!(users.check(&store, login(), other).await, Err(Refusal::WrongLogin)));
    }

    #[tokio::test]
    async fn counts_attempt_after_client_disconnects() {
        let (users, store) = (Users::new(), Store::default());
        let thief = Suspect::Address([192, 0, 2, 1].into());
        let login = Login { name: "ann".to_owned(), password: "x".to_owned() };
        let _ = users.check(&store, login, vec![thief.clone()]).now_or_never();
        let _turn = users.turn.acquire().await.unwrap();
        assert_eq!(lock(&users.wrong.0).get(&thief).map(|(count, _)| *count), Some(1));
    }

    #[tokio::test]
    async fn limits_guesses_against_cache() {
        let (users, store) = (Users::new(), Store::default());
        let (from, version) =
            (vec![Suspect::Address([127, 0, 0, 1].into())], PayloadId::from_bits(1));
        lock(&users.right).insert(from.clone(), [(b"mark".to_vec(), version)].into());
        let _turn = users.turn.acquire().await.unwrap();
        for guess in 0..100 {
            assert!(users.is_known(&from, b"mark", Some(version)));
            let login = Login { name: "ann".to_owned(), password: guess.to_string() };
            assert!(users.check(&store, login, from.clone()).now_or_never().is_none());
        }
        assert!(!users.is_known(&from, b"mark", Some(version)));
    }

    /// An attacker with a stolen node certificate can spoof client addresses.
    #[tokio::test]
    async fn rotating_addresses_does_not_evade_throttle() {
        let (users, store) = (Users::new(), Store::default());
        let node = NodeId::from_bits(1);
        let from = |last| vec![Suspect::Address([192, 0, 2, last].into()), Suspect::Node(node)];
        for last in 0..20 {
            let mut suspects = from(last);
            suspects.push(Suspect::User("ann".to_owned()));
            users.wrong.note(suspects);
        }
        let login = |name: &str| Login { name: name.to_owned(), password: "x".to_owned() };
        let ann = users.check(&store, login("ann"), from(100)).await;
        assert!(matches!(ann, Err(Refusal::Barred)));
        let bob = users.check(&store, login("bob"), from(100)).await;
        assert!(matches!(bob, Err(Refusal::WrongLogin)));
        for last in 101..181 {
            users.wrong.note(from(last));
        }
        let bob = users.check(&store, login("bob"), from(200)).await;
        assert!(matches!(bob, Err(Refusal::Barred)), "changing the user name must not evade the node limit");
    }
}
