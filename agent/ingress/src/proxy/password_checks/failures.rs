//! Counts recent login failures per client, in a table of fixed size that is read without a lock.
//!
//! The table is a count-min sketch. No number of addresses can make it forget a failure, and a
//! client shares its limit only if both of its cells collide with those of guessers.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use shoal_rpc::limit::preauth::{host_key, site_key};

/// Maximum number of recent failures of one IPv4 address or IPv6 /64 network for one account.
pub(super) const MAX_FAILURES: u64 = 10;
/// Time after which one failure expires.
const FAILURE_MILLIS: u64 = 6_000;
/// Time after which one failure expires for a site: an IPv4 address or an IPv6 /48. Over all
/// accounts, it may fail ten times as often.
const SITE_FAILURE_MILLIS: u64 = FAILURE_MILLIS / 10;
const CELLS: usize = 1 << 16;

pub(super) struct Failures {
    /// The times, in milliseconds since `start`, at which all failures have expired. The table is
    /// allocated at the first attempt.
    cells: OnceLock<Box<[AtomicU64]>>,
    hasher: RandomState,
    start: Instant,
}

impl Default for Failures {
    fn default() -> Self {
        Self { cells: OnceLock::new(), hasher: RandomState::new(), start: Instant::now() }
    }
}

impl Failures {
    /// Returns the number of the client's failures for `account` that have not expired, or a tenth
    /// of the number of all its site's failures if that is greater.
    pub(super) fn recent(&self, client: IpAddr, account: u64) -> u64 {
        let expiry = |([a, b], _): ([&AtomicU64; 2], u64)| a.load(Relaxed).min(b.load(Relaxed));
        let latest = self.counters(client, account).map(expiry).into_iter().max().unwrap_or(0);
        latest.saturating_sub(self.now()).div_ceil(FAILURE_MILLIS)
    }

    pub(super) fn is_over_limit(&self, client: IpAddr, account: u64) -> bool {
        self.recent(client, account) >= MAX_FAILURES
    }

    /// Counts a failure. Changes must not run concurrently.
    pub(super) fn charge(&self, client: IpAddr, account: u64) {
        self.update(client, account, |expiry, cost| expiry.max(self.now()) + cost);
    }

    /// Takes back a failure that [`Self::charge`] has counted.
    pub(super) fn refund(&self, client: IpAddr, account: u64) {
        self.update(client, account, u64::saturating_sub);
    }

    fn update(&self, client: IpAddr, account: u64, change: impl Fn(u64, u64) -> u64) {
        for (cells, cost) in self.counters(client, account) {
            for cell in cells {
                cell.store(change(cell.load(Relaxed), cost), Relaxed);
            }
        }
    }

    /// Returns the cells of the client and of its site, each with the cost of a failure.
    fn counters(&self, client: IpAddr, account: u64) -> [([&AtomicU64; 2], u64); 2] {
        let cells = self.cells.get_or_init(|| (0..CELLS).map(|_| AtomicU64::new(0)).collect());
        let host = (host_key(client), FAILURE_MILLIS, account);
        [host, (site_key(client), SITE_FAILURE_MILLIS, 0)].map(|key| {
            let hash = self.hasher.hash_one(key);
            // Each half of the hash selects one cell.
            ([hash, hash >> 32].map(|bits| &cells[bits as usize % CELLS]), key.1)
        })
    }

    fn now(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_site_cannot_multiply_its_attempts_and_failures_expire() {
        let mut failures = Failures::default();
        let client = |site, network| IpAddr::from([0x2001, 0xdb8, site, network, 0, 0, 0, 1]);
        (0..100).for_each(|network| failures.charge(client(0, network), network.into()));
        assert!(
            failures.is_over_limit(client(0, 999), 0) && !failures.is_over_limit(client(1, 0), 0)
        );
        failures.start -= Duration::from_millis(FAILURE_MILLIS);
        assert!(!failures.is_over_limit(client(0, 999), 0));
    }
}
