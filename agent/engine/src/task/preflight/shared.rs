//! Lets the replicas of a service share one trial, which costs about as much as a task's start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use shoal_lock::Mutex;
use tokio::sync::OnceCell;

/// How long a passed trial stands for other replicas. The host may change during a slow update.
const MAX_AGE: Duration = Duration::from_secs(10);

/// The recent trials, by a hash of what they check.
pub(super) struct SharedTrials(Mutex<BTreeMap<u64, Attempt>>);

struct Attempt {
    began: Instant,
    passed: Arc<OnceCell<()>>,
}

impl SharedTrials {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Runs `trial`, unless a recent or running trial with the same `key` passes. Failures are not
    /// shared, so each task reports its own.
    pub(super) async fn run<E>(
        &self,
        key: u64,
        now: Instant,
        trial: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let passed = {
            let mut attempts = self.0.lock();
            attempts.retain(|_, attempt| now.duration_since(attempt.began) < MAX_AGE);
            let fresh = || Attempt { began: now, passed: Arc::default() };
            Arc::clone(&attempts.entry(key).or_insert_with(fresh).passed)
        };
        passed.get_or_try_init(|| trial).await.copied()
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn only_a_recent_pass_of_the_same_trial_is_shared() {
        let trials = SharedTrials::new();
        let start = Instant::now();
        for (case, key, age, own, expected) in [
            ("first failure", 1, Duration::ZERO, Err(1), Err(1)),
            ("after a failure", 1, Duration::ZERO, Err(2), Err(2)),
            ("first pass", 1, Duration::ZERO, Ok(()), Ok(())),
            ("after a pass", 1, MAX_AGE / 2, Err(3), Ok(())),
            ("another spec", 2, MAX_AGE / 2, Err(4), Err(4)),
            ("after an old pass", 1, MAX_AGE, Err(5), Err(5)),
        ] {
            assert_eq!(trials.run(key, start + age, ready(own)).await, expected, "{case}");
        }
    }
}
