//! Timers that expire together. Waking a thread costs more than most periodic checks do, so all
//! timers of a process count their periods from the same instant, and share their wakeups
//! (docs/internals/host.md#memory-and-idle-cost).

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns a timer that ticks at once, and then at each multiple of `period`. It skips missed ticks.
///
/// # Panics
///
/// Panics if `period` is zero.
#[must_use]
pub fn interval(period: Duration) -> Interval {
    let mut timer = interval_at(last_tick(*EPOCH, Instant::now(), period), period);
    timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
    timer
}

/// Returns the time of the next multiple of `period`, which is at most `period` away.
///
/// # Panics
///
/// Panics if `period` is zero.
#[must_use]
pub fn next_tick(period: Duration) -> Instant {
    last_tick(*EPOCH, Instant::now(), period) + period
}

fn last_tick(epoch: Instant, now: Instant, period: Duration) -> Instant {
    let overshoot = now.saturating_duration_since(epoch).as_nanos() % period.as_nanos();
    now - Duration::from_nanos(overshoot as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_multiples_of_the_period_since_the_epoch() {
        let epoch = Instant::now();
        let at = |millis| epoch + Duration::from_millis(millis);
        for (now, period, expected) in
            [(0, 250, 0), (249, 250, 0), (250, 250, 250), (3100, 250, 3000), (3999, 1000, 3000)]
        {
            let tick = last_tick(epoch, at(now), Duration::from_millis(period));
            assert_eq!(tick, at(expected), "at {now} ms with a period of {period} ms");
        }
    }
}
