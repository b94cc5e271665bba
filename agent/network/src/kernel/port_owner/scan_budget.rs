//! Time for searches that others can make as long as they like: any login can have a million sockets. The node's network waits
//! meanwhile.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// What can be had at once after a rest.
const BURST: Duration = Duration::from_millis(500);
/// Searches take one part in so many of the time.
const SHARE: u32 = 10;

/// When all that was spent has been made up for.
pub(super) struct Budget(Mutex<Option<Instant>>);

impl Budget {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// `search` is told until when it may go on.
    pub(super) fn spend<T>(&self, search: impl FnOnce(Instant) -> T) -> T {
        let mut rested = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let begin = Instant::now();
        let owed = rested.map_or(Duration::ZERO, |at| at.saturating_duration_since(begin));
        let found = search(begin + BURST.saturating_sub(owed / SHARE));
        *rested = Some(begin + owed + begin.elapsed() * SHARE);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_that_takes_all_leaves_little_to_the_next() {
        let budget = Budget::new();
        let left = |until: Instant| until.saturating_duration_since(Instant::now());
        budget.spend(|until| std::thread::sleep(left(until)));
        assert!(budget.spend(left) < BURST / 2);
    }
}
