//! Returns freed memory to the kernel, so that the agent shrinks again after a burst of work.

use std::time::{Duration, Instant};

const MIN_INTERVAL: Duration = Duration::from_secs(10);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// Ratio of the pause to the duration of a pass, which blocks allocations in one arena at a time.
const PAUSE_FACTOR: u32 = 5000;

/// Trims the heap periodically until the runtime stops.
pub(crate) async fn keep_trimmed() {
    let trim = || {
        let started = Instant::now();
        shoal_runtime::trim_heap();
        started.elapsed()
    };
    while let Ok(duration) = shoal_spawn::blocking(trim).await {
        tokio::time::sleep((duration * PAUSE_FACTOR).clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
    }
}
