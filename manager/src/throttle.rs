//! Per-client rate limiting. Requests over the limit are delayed, or rejected if the delay would be
//! too long.

use std::time::Duration;

use shoal_core::dispatch::rate_limit::Limiter;
use shoal_lock::Mutex;
use tokio::time::Instant;
use tonic::Status;

/// Longest delay before a request is rejected instead. Slightly shorter than the time after which
/// agents retry.
const MAX_DELAY: Duration = Duration::from_secs(2);

/// A rate limiter keyed by client identity.
pub(crate) struct Throttle<K> {
    limiter: Mutex<Limiter<K>>,
    /// Reference point for the limiter's timestamps.
    origin: Instant,
}

impl<K> Default for Throttle<K> {
    fn default() -> Self {
        Self { limiter: Mutex::default(), origin: Instant::now() }
    }
}

impl<K: Ord> Throttle<K> {
    /// Charges `cost` to a client and returns how long the client must wait. Never rejects the
    /// request.
    pub(crate) fn charge(&self, client: K, cost: Duration) -> Duration {
        let mut limiter = self.limiter.lock();
        limiter.admit(client, cost, Duration::MAX, self.origin.elapsed()).unwrap_or_default()
    }

    /// Waits until the client's rate limit allows a request of the given cost (see
    /// [`shoal_core::dispatch::rate_limit`]). Fails if the wait would exceed the maximum delay.
    pub(crate) async fn admit(&self, client: K, cost: Duration) -> Result<(), Status> {
        let wait = {
            let mut limiter = self.limiter.lock();
            limiter.admit(client, cost, MAX_DELAY, self.origin.elapsed())
        };
        let wait = wait.ok_or_else(|| {
            Status::unavailable(
                "too many requests to the managers from this client; try again in a moment",
            )
        })?;
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        Ok(())
    }
}
