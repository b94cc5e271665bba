//! Limits the request rate of each client on a route.
//!
//! `governor` makes the decisions. Its own keyed stores grow without bound, so the state is kept
//! here. A client is forgotten only once it has regained its whole burst. While there is no room,
//! new clients share a fixed number of buckets, so no number of addresses resets or lifts a limit.

use std::cell::Cell;
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use governor::clock::Clock;
use governor::middleware::NoOpMiddleware;
use governor::nanos::Nanos;
use governor::state::{NotKeyed, StateStore};
use governor::{Quota, RateLimiter};
use http::{Response, header};
use shoal_lock::Mutex;
use shoal_proto::v1::HttpRoute;
use shoal_rpc::limit::preauth::{host_key, site_key};

use super::body::Content;
use super::rejection::Rejection;

/// Maximum number of clients with their own bucket on one route. Such a table takes 2.6 MiB.
const MAX_ROUTE_CLIENTS: usize = 50_000;
/// Number of buckets on all routes above which a route gets only [`MIN_ROUTE_CLIENTS`].
const MAX_CLIENTS: usize = 4 * MAX_ROUTE_CLIENTS;
const MIN_ROUTE_CLIENTS: usize = 128;
/// Minimum time between two removals of full buckets.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// The rate limit of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimit {
    /// Identifies the buckets. It changes only with the route's host, path or limit.
    id: u64,
    quota: Quota,
}

impl RateLimit {
    /// Returns the limit of a validated route, if it has one.
    #[must_use]
    pub fn of(route: &HttpRoute) -> Option<Self> {
        let limit = route.rate_limit.as_ref()?;
        let burst = NonZeroU32::new(limit.burst_size())?;
        let quota = Quota::with_period(limit.interval())?.allow_burst(burst);
        let id = shoal_proto::stable_hash(format!("{}{} {quota:?}", route.host, route.path));
        Some(Self { id, quota })
    }
}

/// The buckets of all routes. It allocates nothing until a route with a limit gets a request.
#[derive(Default)]
pub(super) struct RateLimits(Mutex<Buckets>);

impl RateLimits {
    /// Counts a request, or returns the response that refuses it.
    pub(super) fn refusal(&self, limit: &RateLimit, client: IpAddr) -> Option<Response<Content>> {
        let wait = self.0.lock().admit(limit, client, Instant::now()).err()?;
        let mut response = Rejection::RateLimited.into_response();
        let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
        response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
        Some(response)
    }
}

#[derive(Default)]
struct Buckets {
    /// The time at which each bucket is full again, by route.
    routes: HashMap<u64, HashMap<Owner, Instant>>,
    count: usize,
    next_sweep: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Owner {
    Client(IpAddr),
    /// The clients that found no room, grouped by a keyed hash of their site.
    Group(u8),
}

impl Buckets {
    /// Counts a request, or returns how long the client must wait.
    fn admit(&mut self, limit: &RateLimit, client: IpAddr, now: Instant) -> Result<(), Duration> {
        if self.next_sweep.is_none_or(|at| at <= now) {
            self.sweep(now);
        }
        let buckets = self.routes.entry(limit.id).or_default();
        let mut owner = Owner::Client(host_key(client));
        let mut full_at = buckets.get(&owner).copied();
        if full_at.is_none() {
            // A new client starts from its group's bucket, and shares it while the table is full.
            let group = Owner::Group(buckets.hasher().hash_one(site_key(client)) as u8);
            full_at = buckets.get(&group).copied();
            let max_buckets =
                if self.count < MAX_CLIENTS { MAX_ROUTE_CLIENTS } else { MIN_ROUTE_CLIENTS };
            if buckets.len() >= max_buckets {
                owner = group;
            }
        }
        let refill =
            take_token(limit.quota, full_at.unwrap_or(now).saturating_duration_since(now))?;
        self.count += usize::from(buckets.insert(owner, now + refill).is_none());
        Ok(())
    }

    fn sweep(&mut self, now: Instant) {
        self.routes.retain(|_, buckets| {
            buckets.retain(|_, full_at| *full_at > now);
            buckets.shrink_to(buckets.len() * 2);
            !buckets.is_empty()
        });
        self.count = self.routes.values().map(HashMap::len).sum();
        self.next_sweep = Some(now + SWEEP_INTERVAL);
    }
}

/// Takes a token from a bucket that is full after `refill`. Returns the new time until it is full,
/// or the time until it has a token.
fn take_token(quota: Quota, refill: Duration) -> Result<Duration, Duration> {
    let limiter: RateLimiter<NotKeyed, Bucket, Present, NoOpMiddleware<Duration>> =
        RateLimiter::new(quota, Bucket(Cell::new(refill.into())), Present);
    limiter.check().map_err(|refusal| refusal.earliest_possible())?;
    Ok(limiter.into_state_store().0.get().into())
}

/// A clock for times that are relative to the request.
struct Present;

impl Clock for Present {
    type Instant = Duration;

    fn now(&self) -> Duration {
        Duration::ZERO
    }
}

/// The time until one bucket is full.
struct Bucket(Cell<Nanos>);

impl StateStore for Bucket {
    type Key = NotKeyed;

    fn measure_and_replace<T, F, E>(&self, _: &NotKeyed, decide: F) -> Result<T, E>
    where
        F: Fn(Option<Nanos>) -> Result<(T, Nanos), E>,
    {
        let (outcome, refill) = decide(Some(self.0.get()))?;
        self.0.set(refill);
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn limit(id: u64, per_minute: u32) -> RateLimit {
        RateLimit { id, quota: Quota::per_minute(NonZeroU32::new(per_minute).unwrap()) }
    }

    fn client(network: u16, host: u16) -> IpAddr {
        [0x2001, 0xdb8, 0, network, 0, 0, 0, host].into()
    }

    #[test]
    fn a_network_gets_its_burst_and_then_the_rate() {
        let (mut buckets, now, limit) = (Buckets::default(), Instant::now(), &limit(0, 2));
        let results = [1, 2, 3].map(|host| buckets.admit(limit, client(0, host), now));
        assert_eq!(results, [Ok(()), Ok(()), Err(MINUTE / 2)]);
        assert_eq!(buckets.admit(limit, client(1, 1), now), Ok(()));
        let results = [1, 2].map(|host| buckets.admit(limit, client(0, host), now + MINUTE / 2));
        assert_eq!(results, [Ok(()), Err(MINUTE / 2)]);
    }

    #[test]
    fn many_addresses_neither_reset_a_limit_nor_lock_others_out() {
        let (mut buckets, now) = (Buckets::default(), Instant::now());
        let mut admits = |id, client| buckets.admit(&limit(id, 1), client, now).is_ok();
        let admitted = (0..51_000).filter(|network| admits(0, client(*network, 1))).count();
        assert_eq!(admitted, MAX_ROUTE_CLIENTS + 1);
        assert!(!admits(0, client(0, 1)) && admits(1, client(0, 1)));
        assert!((0..10).any(|host| admits(0, IpAddr::from([192_u8, 0, 2, host]))));
        buckets.sweep(now + MINUTE);
        assert!(buckets.routes.is_empty() && buckets.count == 0);
    }
}
