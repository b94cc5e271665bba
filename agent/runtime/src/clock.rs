//! The clock of leases and fences.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// Returns the monotonic time since boot, including time spent suspended.
#[must_use]
pub fn uptime() -> Duration {
    // CLOCK_BOOTTIME has existed since Linux 2.6.39, so this cannot fail.
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}
