//! How much one asker may have the managers do, so that one that never stops costs the others nothing.
//!
//! Work is counted by the time that it is spread over: what costs 50 ms can be had 20 times a second for ever, and a
//! hundred times at once by one that has been quiet.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::dispatch::liveness::Instant;

/// What can be had at once by one that has been quiet.
const BURST: Duration = Duration::from_secs(5);
/// Askers that are remembered before those are forgotten that have been quiet.
const MANY: usize = 1024;

/// What that many bytes cost that the log keeps: 100 kB a second.
#[must_use]
pub fn of_log(bytes: usize) -> Duration {
    Duration::from_micros(10) * u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// What one asker has had.
#[derive(Debug, Clone, Copy, Default)]
pub struct Allowance {
    /// Until then it is spread.
    until: Instant,
}

impl Allowance {
    /// From when on it may have more.
    #[must_use]
    pub fn opens(&self) -> Instant {
        self.until.saturating_sub(BURST)
    }

    /// It has had something that costs so much, however much that is.
    pub fn spend(&mut self, cost: Duration, now: Instant) {
        self.until = self.until.max(now) + cost;
    }
}

/// The allowances of all askers.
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
    /// From when on an asker may have more.
    #[must_use]
    pub fn opens(&self, who: &K) -> Instant {
        self.allowances.get(who).map(Allowance::opens).unwrap_or_default()
    }

    /// An asker has had something that costs so much.
    pub fn spend(&mut self, who: K, cost: Duration, now: Instant) {
        if self.allowances.len() >= MANY {
            self.allowances.retain(|_, allowance| allowance.until > now);
        }
        self.allowances.entry(who).or_default().spend(cost, now);
    }

    /// How long an asker has to wait for something that costs so much. None: for longer than `patience`; then it does
    /// not get it, and has spent nothing.
    pub fn admit(
        &mut self,
        who: K,
        cost: Duration,
        patience: Duration,
        now: Instant,
    ) -> Option<Duration> {
        let wait = self.opens(&who).saturating_sub(now);
        if wait > patience {
            return None;
        }
        self.spend(who, cost, now);
        Some(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: Duration = Duration::from_millis(50);

    #[test]
    fn one_that_never_stops_gets_its_share_and_the_others_do_not_wait() {
        let (mut limiter, patience) = (Limiter::default(), Duration::from_millis(100));
        let mut had = 0;
        let begin = Duration::from_secs(100);
        for milli in 0..10_000 {
            let now = begin + Duration::from_millis(milli);
            had += u32::from(limiter.admit("greedy", COST, patience, now).is_some());
            if milli % 100 == 0 {
                assert_eq!(limiter.admit("modest", COST, patience, now), Some(Duration::ZERO));
            }
        }
        // The burst, then 20 a second, and those that still wait.
        assert!((300..=305).contains(&had), "{had}");
    }

    #[test]
    fn who_has_been_quiet_is_forgotten_and_who_has_not_is_not() {
        let (mut limiter, now) = (Limiter::default(), Duration::from_secs(100));
        limiter.spend(0, Duration::from_secs(600), now);
        for who in 1..=5000 {
            limiter.spend(who, COST, now + COST * who);
        }
        assert!(limiter.allowances.len() <= MANY);
        assert_eq!(limiter.opens(&0), now + Duration::from_secs(595));
    }
}
