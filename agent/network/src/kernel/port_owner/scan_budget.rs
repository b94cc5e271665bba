//! Time budget for procfs searches. They block network updates, and any local user can slow them
//! down by opening a million sockets.

use std::time::{Duration, Instant};

use shoal_lock::Mutex;

/// Maximum search time after an idle period.
const BURST: Duration = Duration::from_millis(500);
/// Ratio of wall-clock time to permitted search time.
const SHARE: u32 = 10;

/// A time budget, stored as the instant at which it is fully replenished.
pub(super) struct Budget(Mutex<Option<Instant>>);

impl Budget {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Runs `search` with a deadline and charges the elapsed time to the budget.
    pub(super) fn spend<T>(&self, search: impl FnOnce(Instant) -> T) -> T {
        let mut replenished_at = self.0.lock();
        let begin = Instant::now();
        let owed = replenished_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(begin));
        let found = search(begin + BURST.saturating_sub(owed / SHARE));
        *replenished_at = Some(begin + owed + begin.elapsed() * SHARE);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_search_exhausts_budget() {
        let budget = Budget::new();
        let left = |until: Instant| until.saturating_duration_since(Instant::now());
        budget.spend(|until| std::thread::sleep(left(until)));
        assert!(budget.spend(left) < BURST / 2);
    }
}
