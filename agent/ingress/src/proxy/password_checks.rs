//! Runs bcrypt on one core, in a bounded queue, and limits each client's wrong passwords.
//!
//! An attempt counts as a failure from the moment it arrives, and is refunded if the password is
//! correct. Canceling a request therefore gains nothing. Requests of one client with the same
//! credentials share one attempt, so a browser may send any number of them at once. Repeating a
//! recent wrong password is not a guess, and is not counted.

mod failures;

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use shoal_lock::Mutex;
use shoal_rpc::limit::preauth::{FairSlots, host_key};
use tokio::sync::watch;

use self::failures::Failures;
use super::basic_auth::Login;
use super::rejection::Rejection;

/// Maximum number of checks that wait or run.
const MAX_CHECKS: usize = 64;

type Outcome = Result<(), Rejection>;

#[derive(Default)]
pub(super) struct PasswordChecks {
    failures: Failures,
    queue: Mutex<Queue>,
}

struct Queue {
    checks: FairSlots<Arc<Check>>,
    /// The last [`MAX_CHECKS`] failed checks. A client with an outdated password repeats it.
    rejected: VecDeque<Arc<Check>>,
    has_worker: bool,
}

impl Default for Queue {
    fn default() -> Self {
        Self { checks: FairSlots::new(MAX_CHECKS), rejected: VecDeque::new(), has_worker: false }
    }
}

struct Check {
    client: IpAddr,
    login: Login,
    outcome: watch::Sender<Option<Outcome>>,
}

impl PasswordChecks {
    /// Returns whether `login` is valid. A client that is over its limit learns nothing, not even
    /// from the cache, which would let it guess without the cost of bcrypt.
    pub(super) async fn verify(self: &Arc<Self>, client: IpAddr, login: Login) -> Outcome {
        if !self.failures.is_over_limit(client, login.account) && login.is_cached() {
            return Ok(());
        }
        let Some(mut outcome) = self.enqueue(host_key(client), login)? else { return Ok(()) };
        let outcome = outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| *outcome);
        // An evicted check has no outcome.
        outcome.unwrap_or(Err(Rejection::TooManyLogins))
    }

    /// Joins or starts a check. Returns `None` if another check has just accepted the login.
    fn enqueue(
        self: &Arc<Self>,
        client: IpAddr,
        login: Login,
    ) -> Result<Option<watch::Receiver<Option<Outcome>>>, Rejection> {
        let mut queue = self.queue.lock();
        let is_same = |check: &&Arc<Check>| check.client == client && check.login.is_same(&login);
        if let Some(check) = queue.checks.iter().chain(&queue.rejected).find(is_same) {
            return Ok(Some(check.outcome.subscribe()));
        }
        if self.failures.is_over_limit(client, login.account) {
            return Err(Rejection::TooManyLogins);
        }
        if login.is_cached() {
            return Ok(None);
        }

        self.failures.charge(client, login.account);
        let (outcome, receiver) = watch::channel(None);
        queue.checks.add(client, Arc::new(Check { client, login, outcome }));
        if !queue.has_worker {
            queue.has_worker = true;
            let checks = self.clone();
            tokio::task::spawn_blocking(move || checks.work());
        }
        Ok(Some(receiver))
    }

    fn work(&self) {
        while let Some(check) = self.next() {
            let is_valid = check.login.verify();
            let mut queue = self.queue.lock();
            queue.checks.remove_if(|other| Arc::ptr_eq(other, &check));
            if is_valid {
                self.failures.refund(check.client, check.login.account);
            } else {
                queue.rejected.truncate(MAX_CHECKS - 1);
                queue.rejected.push_front(check.clone());
            }
            let outcome = if is_valid { Ok(()) } else { Err(Rejection::Unauthenticated) };
            check.outcome.send_replace(Some(outcome));
        }
    }

    /// Returns the oldest check of the client with the fewest recent failures. If there is none,
    /// the worker must exit.
    fn next(&self) -> Option<Arc<Check>> {
        let mut queue = self.queue.lock();
        queue.checks.remove_if(|check| check.outcome.is_closed());
        let next = queue
            .checks
            .iter()
            .min_by_key(|check| self.failures.recent(check.client, check.login.account))
            .cloned();
        queue.has_worker = next.is_some();
        next
    }
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use tokio::task::JoinSet;

    use super::super::basic_auth::BasicAuth;
    use super::failures::MAX_FAILURES;
    use super::*;

    struct Fixture {
        users: BasicAuth,
        checks: Arc<PasswordChecks>,
    }

    impl Fixture {
        /// Creates a queue whose checks wait until [`Self::work`] is called.
        fn new() -> Self {
            let users = BasicAuth::new(&format!("ann:{}", bcrypt::hash("secret", 4).unwrap()));
            let checks = Arc::new(PasswordChecks::default());
            checks.queue.lock().has_worker = true;
            Self { users, checks }
        }

        fn verify(&self, host: u8, password: &str) -> impl Future<Output = Outcome> + use<> {
            let header = format!("Basic {}", BASE64_STANDARD.encode(format!("ann:{password}")));
            let login = self.users.login(Some(&header.parse().unwrap())).unwrap();
            let checks = self.checks.clone();
            async move { checks.verify([192, 0, 2, host].into(), login).await }
        }

        /// Sends the requests at once, and returns when all have arrived.
        async fn send(&self, all: impl Iterator<Item = (u8, String)>) -> JoinSet<Outcome> {
            let requests = all.map(|(host, password)| self.verify(host, &password)).collect();
            tokio::spawn(async {}).await.unwrap();
            requests
        }

        fn work(&self) {
            self.checks.work();
        }
    }

    #[tokio::test]
    async fn canceled_guesses_count_and_the_limit_hides_the_cache() {
        let fixture = Fixture::new();
        let guesses = fixture.send((0..MAX_FAILURES).map(|guess| (1, guess.to_string()))).await;
        drop(guesses);
        let user = fixture.send([(2, "secret".to_owned())].into_iter()).await;
        fixture.work();
        assert_eq!(user.join_all().await, [Ok(())]);
        assert_eq!(fixture.verify(1, "secret").await, Err(Rejection::TooManyLogins));
    }

    #[tokio::test]
    async fn an_outdated_password_or_a_guesser_locks_out_no_other_user() {
        let fixture = Fixture::new();
        let first = fixture
            .send(["secret", "old"].map(|password| (1, password.to_owned())).into_iter())
            .await;
        fixture.work();
        first.join_all().await;
        for _ in 0..200 {
            assert_eq!(fixture.verify(1, "old").await, Err(Rejection::Unauthenticated));
        }
        assert_eq!(fixture.verify(1, "secret").await, Ok(()));

        let other_route = Fixture { checks: fixture.checks.clone(), ..Fixture::new() };
        fixture.checks.queue.lock().has_worker = true;
        drop(other_route.send((0..MAX_FAILURES).map(|guess| (1, guess.to_string()))).await);
        assert_eq!(other_route.verify(1, "secret").await, Err(Rejection::TooManyLogins));
        assert_eq!(fixture.verify(1, "secret").await, Ok(()));
    }

    #[tokio::test]
    async fn parallel_requests_share_the_last_attempt() {
        let fixture = Fixture::new();
        let typos = fixture.send((1..MAX_FAILURES).map(|typo| (1, typo.to_string()))).await;
        let page = fixture.send((0..200).map(|_| (1, "secret".to_owned()))).await;
        fixture.work();
        assert!(
            typos
                .join_all()
                .await
                .iter()
                .all(|outcome| *outcome == Err(Rejection::Unauthenticated))
        );
        assert!(page.join_all().await.iter().all(Result::is_ok));
        assert_eq!(fixture.verify(1, "secret").await, Ok(()));
    }

    #[tokio::test]
    async fn full_queue_rejects_guessers_and_serves_others_first() {
        let fixture = Fixture::new();
        let guesses = fixture.send((0..250).map(|guess| (guess % 50, guess.to_string()))).await;
        let user = fixture.send([(99, "secret".to_owned())].into_iter()).await;
        assert_eq!(fixture.checks.next().unwrap().client, IpAddr::from([192, 0, 2, 99]));
        fixture.work();
        assert_eq!(user.join_all().await, [Ok(())]);
        let mut guesses = guesses.join_all().await;
        guesses.retain(|outcome| *outcome != Err(Rejection::TooManyLogins));
        assert_eq!(guesses.len(), MAX_CHECKS - 1);
    }
}
