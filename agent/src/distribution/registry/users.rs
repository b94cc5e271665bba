//! Who may pull and push. Anybody can try passwords, and to check one takes a tenth of a second on purpose: one is
//! checked at a time, many wrong ones make wait where they come from and whose they are to be, and what was right is
//! known again at once, from where it has come. That tells a right one from a wrong one for nothing, so it has its limit too.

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

/// For which wrong passwords are counted ([`Suspect::tries`]).
const WINDOW: Duration = Duration::from_secs(60);
/// The longest wait for one's turn.
const PATIENCE: Duration = Duration::from_secs(10);
/// Who goes on trying has so many times his tries, before logins that are known from there are checked like any other.
const PERSISTENCE: u32 = 10;
/// Suspects, and logins, that are remembered.
const MOST: usize = 4096;
/// Checked for users that there are not, so that nobody can tell.
const NOBODY: &str =
    "$pbkdf2-sha256$i=600000$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Each may do what those before may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Right {
    /// Only what one can name.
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

/// What wrong passwords are counted for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suspect {
    Address(IpAddr),
    /// One that has passed the request on. The address that it comes from is the node's word, and whoever has taken one
    /// over says another each time.
    Node(NodeId),
    User(String),
}

impl Suspect {
    /// How many in [`WINDOW`], after which it waits. Behind a node, and after one user, there may be many people.
    fn tries(&self) -> u32 {
        match self {
            Self::Address(_) => 10,
            Self::User(_) => 20,
            Self::Node(_) => 100,
        }
    }
}

/// By their marks, which version of a user's password they were right for.
type Logins = BTreeMap<Vec<u8>, PayloadId>;

pub(super) struct Users {
    /// What logins are remembered by; of this process alone.
    key: hmac::Key,
    /// By where they have come from.
    right: Mutex<BTreeMap<Vec<Suspect>, Logins>>,
    wrong: Arc<Wrong>,
    /// Those that were looked for among the right ones in vain.
    unknown: Wrong,
    turn: Arc<Semaphore>,
}

/// How many wrong passwords have come, and since when.
#[derive(Default)]
struct Wrong(Mutex<BTreeMap<Suspect, (u32, Instant)>>);

/// What a request says of whom it is from (RFC 7617). None: nothing.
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
            key: key.expect("the system has randomness"),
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
            // Of a name that is longer than any, the beginning does.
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

    /// Whether a login has been right from there for this version of its password. Who gets no answer at once has learnt
    /// that it is not, and need not stay for his turn: so that is counted here.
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

    /// It keeps its turn, and counts, also where who has asked hangs up.
    async fn verify(
        &self,
        password: String,
        kept: Option<String>,
        suspects: Vec<Suspect>,
    ) -> Result<bool, Refusal> {
        let turn = tokio::time::timeout(PATIENCE, Arc::clone(&self.turn).acquire_owned()).await;
        let turn = turn.map_err(|_| Refusal::Busy)?;
        // Those before it in the line may have been his.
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
    /// Whether they may try, who have so many times their tries.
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
    fn a_login_that_can_not_be_read_is_none() {
        assert!(login(&HeaderMap::new()).unwrap().is_none());
        let ann = login(&header("basic YW5uOnA6dw==")).unwrap().unwrap();
        assert_eq!((ann.name.as_str(), ann.password.as_str()), ("ann", "p:w"));
        for wrong in ["", "Basic", "Basic !", "Basic YW5u", "Bearer YW5uOnA6dw=="] {
            assert!(login(&header(wrong)).is_err(), "{wrong:?}");
        }
    }

    #[tokio::test]
    async fn who_tries_passwords_waits_and_nobody_else() {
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
    async fn who_hangs_up_has_tried_all_the_same() {
        let (users, store) = (Users::new(), Store::default());
        let thief = Suspect::Address([192, 0, 2, 1].into());
        let login = Login { name: "ann".to_owned(), password: "x".to_owned() };
        let _ = users.check(&store, login, vec![thief.clone()]).now_or_never();
        let _turn = users.turn.acquire().await.unwrap();
        assert_eq!(lock(&users.wrong.0).get(&thief).map(|(count, _)| *count), Some(1));
    }

    #[tokio::test]
    async fn who_does_not_stay_for_his_turn_has_tried_all_the_same() {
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

    /// As a node's certificate in wrong hands can.
    #[tokio::test]
    async fn another_address_for_each_try_is_no_way_around() {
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
        assert!(matches!(bob, Err(Refusal::Barred)), "nor another name");
    }
}
