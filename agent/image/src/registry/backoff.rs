//! Exponential backoff for registry requests.

use std::time::Duration;

use shoal_proto::backoff::doubled;

/// Maximum number of consecutive failed attempts.
const MAX_ATTEMPTS: u32 = 5;
const INITIAL_DELAY: Duration = Duration::from_millis(200);
/// The longest `Retry-After` to honor. If the server requests more, the operation fails instead.
const MAX_DELAY: Duration = Duration::from_secs(120);

/// Tracks consecutive failures.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Resets the failure count after progress.
    pub(crate) const fn reset(&mut self) {
        self.failures = 0;
    }

    /// Sleeps before the next attempt. Returns `false` immediately if the caller should give up.
    pub(crate) async fn wait(&mut self, retry_after: Option<Duration>) -> bool {
        self.failures += 1;
        let Some(pause) = pause(self.failures, retry_after) else { return false };
        tokio::time::sleep(pause).await;
        true
    }
}

/// Returns the delay after `failures` failures, or `None` to give up.
fn pause(failures: u32, retry_after: Option<Duration>) -> Option<Duration> {
    if failures >= MAX_ATTEMPTS {
        return None;
    }
    let exponential = doubled(INITIAL_DELAY, failures.saturating_sub(1), MAX_DELAY);
    Some(retry_after.unwrap_or(exponential)).filter(|pause| *pause <= MAX_DELAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn honors_retry_after_up_to_limit() {
        let minutes = |count: u64| Some(Duration::from_secs(60 * count));
        assert_eq!(pause(1, minutes(1)), minutes(1));
        assert_eq!(pause(1, minutes(60)), None);
        assert_eq!(pause(2, None), Some(2 * INITIAL_DELAY));
        assert_eq!(pause(MAX_ATTEMPTS, None), None);
    }
}
