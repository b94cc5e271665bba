//! Feeds a service's [`TrafficCounter`] from the requests of all threads.
//!
//! Outside a trial, a request takes the lock once and allocates nothing. Hashing and reading the
//! clock happen outside the lock.

use std::hash::{BuildHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::LazyLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use ahash::RandomState;
use http::{Method, Request};
use hyper::body::Body;
use shoal_lock::Mutex;
use shoal_proto::traffic::{Answer, Ballot, TrafficCounter};
use shoal_proto::v1::ServiceTraffic;
use shoal_rpc::limit::preauth::host_key;

use super::Route;
use super::body::RequestBody;
use super::headers::{FORWARDED_FOR, REAL_IP};
use super::request_id::REQUEST_ID;

/// The origin of the counters' time.
static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
/// Has a secret key, so that a client can neither make requests collide nor predict a draw.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The answers of one service.
#[derive(Default)]
pub(super) struct Traffic {
    counter: Mutex<TrafficCounter>,
    /// Whether the counter may have a trial. Written only under its lock.
    may_have_trial: AtomicBool,
}

impl Traffic {
    /// Starts or renews `trial`, or ends the trial if it is 0. Returns the counts.
    pub(super) fn report(&self, trial: u64) -> ServiceTraffic {
        let now = now();
        let mut counter = self.counter.lock();
        counter.set_trial(trial, now);
        self.may_have_trial.store(trial != 0, Relaxed);
        counter.report(now)
    }

    pub(super) fn reset(&self) {
        *self.counter.lock() = TrafficCounter::default();
    }

    /// Starts counting a request as the task receives it. `voter` is the client's address, unless
    /// the request must not vote.
    pub(super) fn start(
        &self,
        request: &Request<RequestBody>,
        route: &Route,
        voter: Option<IpAddr>,
    ) -> Tally<'_> {
        if route.health_path.as_deref() == Some(request.uri().path()) {
            return Tally::default();
        }
        let can_repeat = request.method() == Method::GET && request.body().is_end_stream();
        Tally {
            traffic: Some(self),
            request: can_repeat.then(|| hash_request(request)),
            ballot: voter.and_then(|client| self.take_ballot(client)),
            has_failed: false,
        }
    }

    fn take_ballot(&self, client: IpAddr) -> Option<Ballot> {
        if !self.may_have_trial.load(Relaxed) {
            return None;
        }
        let now = now();
        let mut counter = self.counter.lock();
        if !counter.has_trial(now) {
            self.may_have_trial.store(false, Relaxed);
        }
        counter.take_ballot(host_key(client), now)
    }
}

/// Counts the attempts of one request. The default counts nothing.
#[derive(Default)]
pub(super) struct Tally<'a> {
    traffic: Option<&'a Traffic>,
    request: Option<u64>,
    ballot: Option<Ballot>,
    has_failed: bool,
}

impl Tally<'_> {
    /// Returns a random number if the request votes, and so must go to a random task.
    pub(super) fn draw(&self) -> Option<u64> {
        // A trial issues each ballot once, so its keyed hash is a new random number.
        self.ballot.map(|ballot| HASHER.hash_one(ballot))
    }

    /// Discards the vote, because the request goes to another task than the random one.
    pub(super) fn abstain(&mut self) {
        self.ballot = None;
    }

    /// Counts the end of an attempt. Retries add no further failure, because the leader's tests
    /// assume that failures are independent.
    pub(super) fn record(&mut self, spec_version: u64, failed: bool) {
        let Some(traffic) = self.traffic else { return };
        if failed && self.has_failed {
            return;
        }
        self.has_failed |= failed;

        let ballot = self.ballot.take();
        let answer = Answer { spec_version, failed, request: self.request, ballot };
        let now = now();
        traffic.counter.lock().record(answer, now);
    }
}

fn now() -> Duration {
    STARTED.elapsed()
}

/// Hashes the URL and the headers of a request, except its ID and the client's address. Few visitors
/// return within a trial, so one must be able to repeat the request of another.
fn hash_request(request: &Request<RequestBody>) -> u64 {
    let mut hasher = HASHER.build_hasher();
    let uri = request.uri();
    (uri.host(), uri.path(), uri.query()).hash(&mut hasher);
    for (name, value) in request.headers() {
        if *name != FORWARDED_FOR && *name != REAL_IP && *name != REQUEST_ID {
            (name, value).hash(&mut hasher);
        }
    }
    hasher.finish()
}
