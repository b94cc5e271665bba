//! Per-client rate limiting, so that one client cannot starve the others.
//!
//! Cost is expressed as time: an operation that costs 50 ms is allowed 20 times per second, or 100
//! times in a burst after an idle period.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock_random::Instant;

/// Burst capacity of an idle client.
const BURST: Duration = Duration::from_secs(5);
/// Number of tracked clients at which idle clients are evicted.
const EVICTION_THRESHOLD: usize = 1024;

/// Returns the cost of writing `bytes` to the Raft log, at a rate of 100 kB per second.
#[must_use]
pub fn log_write_cost(bytes: usize) -> Duration {
    Duration::from_micros(10) * u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// The rate limit state of one client.
#[derive(Debug, Clone, Copy, Default)]
pub struct Allowance {
    /// Time at which all charged costs are paid off.
    until: Instant,
}

impl Allowance {
    /// Returns the earliest time at which the client may do more work.
    #[must_use]
    pub fn available_at(&self) -> Instant {
        self.until.saturating_sub(BURST)
    }

    /// Charges `cost` unconditionally.
    pub fn spend(&mut self, cost: Duration, now: Instant) {
        self.until = self.until.max(now) + cost;
    }
}

/// A rate limiter keyed by client.
#[derive(Debug)]
pub struct Limiter<K> {
    allowances: BTreeMap<K, Allowance>,
}

impl<K> Default for Limiter<K> {
    fn default() -> Self {
        Self { allowances: BTreeMap::new() }
    }
}

impl<K: Ord> Limiter<K> {
    /// Returns the earliest time at which the client may do more work.
    #[must_use]
    pub fn available_at(&self, client: &K) -> Instant {
        self.allowances.get(client).map(Allowance::available_at).unwrap_or_default()
    }

    /// Charges `cost` to a client unconditionally.
    pub fn spend(&mut self, client: K, cost: Duration, now: Instant) {
        if self.allowances.len() >= EVICTION_THRESHOLD {
            self.allowances.retain(|_, allowance| allowance.until > now);
        }
        self.allowances.entry(client).or_default().spend(cost, now);
    }

    /// Charges `cost` and returns how long the client must wait. Returns `None` without charging if
    /// the wait would exceed `timeout`.
    pub fn admit(
        &mut self,
        client: K,
        cost: Duration,
        timeout: Duration,
        now: Instant,
    ) -> Option<Duration> {
        let wait = self.available_at(&client).saturating_sub(now);
        if wait > timeout {
            return None;
        }
        self.spend(client, cost, now);
        Some(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: Duration = Duration::from_millis(50);

    #[test]
    fn greedy_client_is_limited_without_delaying_others() {
        let (mut limiter, timeout) = (Limiter::default(), Duration::from_millis(100));
        let mut admitted = 0;
        let begin = Duration::from_secs(100);
        for milli in 0..10_000 {
            let now = begin + Duration::from_millis(milli);
            admitted += u32::from(limiter.admit("greedy", COST, timeout, now).is_some());
            if milli % 100 == 0 {
                assert_eq!(limiter.admit("modest", COST, timeout, now), Some(Duration::ZERO));
            }
        }
        // The burst, plus 20 per second, plus the requests that are still waiting.
        assert!((300..=305).contains(&admitted), "{admitted}");
    }

    #[test]
    fn evicts_only_idle_clients() {
        let (mut limiter, now) = (Limiter::default(), Duration::from_secs(100));
        limiter.spend(0, Duration::from_secs(600), now);
        for client in 1..=5000 {
            limiter.spend(client, COST, now + COST * client);
        }
        assert!(limiter.allowances.len() <= EVICTION_THRESHOLD);
        assert_eq!(limiter.available_at(&0), now + Duration::from_secs(595));
    }
}
