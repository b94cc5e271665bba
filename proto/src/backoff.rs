//! Delays that double up to a limit, computed by `backon`. The caller does the waiting, so pure
//! code and simulations can use them too.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

/// Number of doublings after which any delay has reached its limit.
const MAX_DOUBLINGS: u32 = 64;

/// Returns `first` doubled `times` times, in whole milliseconds, and at most `max`.
#[must_use]
pub fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    let delays = ExponentialBuilder::new().with_min_delay(first).with_max_delay(max);
    let delay = delays.without_max_times().build().nth(times.min(MAX_DOUBLINGS) as usize);
    // `backon` multiplies in `f32`, so that twice 200 ms would be 400.000006 ms.
    let millis = (delay.unwrap_or(max).as_secs_f64() * 1000.0).round();
    Duration::from_millis(millis as u64).min(max)
}

/// The delays of a retry loop.
#[derive(Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    attempts: u32,
}

impl Backoff {
    /// Creates a series that starts at `first`, and stays at `max` once it gets there.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, attempts: 0 }
    }

    /// Returns the delay before the next attempt, and doubles the one after it.
    pub fn next_delay(&mut self) -> Duration {
        let delay = doubled(self.first, self.attempts, self.max);
        self.attempts = self.attempts.saturating_add(1);
        delay
    }

    /// Starts over at the first delay.
    pub const fn reset(&mut self) {
        self.attempts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_are_exact_and_stop_at_the_limit() {
        let max = Duration::from_secs(900);
        for first in [0, 1, 50, 100, 200, 333, 1500, 15_000, 1_000_000].map(Duration::from_millis) {
            for times in (0..40).chain([u32::MAX]) {
                let expected = first.saturating_mul(2_u32.saturating_pow(times)).min(max);
                assert_eq!(doubled(first, times, max), expected, "{first:?}, {times} times");
            }
        }
    }

    #[test]
    fn series_never_ends_and_starts_over_after_a_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(700));
        let delays: Vec<u128> = (0..7).map(|_| backoff.next_delay().as_millis()).collect();
        assert_eq!(delays, [50, 100, 200, 400, 700, 700, 700]);
        backoff.reset();
        assert_eq!(backoff.next_delay(), Duration::from_millis(50));
    }
}
