//! Whoever asks this manager for more than its share waits, and is refused when that would take too long.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use shoal_core::dispatch::rate_limit::Limiter;
use tokio::time::Instant;
use tonic::Status;

/// Agents wait a little longer than this before they ask again.
const PATIENCE: Duration = Duration::from_secs(2);

/// Askers by what they are known by.
pub(crate) struct Throttle<K> {
    limiter: Mutex<Limiter<K>>,
    /// What the times in it count from.
    origin: Instant,
}

impl<K> Default for Throttle<K> {
    fn default() -> Self {
        Self { limiter: Mutex::default(), origin: Instant::now() }
    }
}

impl<K: Ord> Throttle<K> {
    /// How long the asker has to wait for something that costs so much, which is never refused.
    pub(crate) fn spend(&self, who: K, cost: Duration) -> Duration {
        let mut limiter = self.limiter.lock().unwrap_or_else(PoisonError::into_inner);
        limiter.admit(who, cost, Duration::MAX, self.origin.elapsed()).unwrap_or_default()
    }

    /// Returns when the asker may have something that costs so much ([`shoal_core::dispatch::rate_limit`]): mostly at once.
    pub(crate) async fn admit(&self, who: K, cost: Duration) -> Result<(), Status> {
        let wait = {
            let mut limiter = self.limiter.lock().unwrap_or_else(PoisonError::into_inner);
            limiter.admit(who, cost, PATIENCE, self.origin.elapsed())
        };
        let wait = wait.ok_or_else(|| {
            Status::unavailable(
                "the managers are asked for too much at once from there; try again in a moment",
            )
        })?;
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        Ok(())
    }
}
