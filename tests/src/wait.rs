//! Polling helpers that wait for a condition instead of sleeping for a fixed time.

use std::fmt::Debug;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::Switch;

/// How long [`until`] polls in a test with a single node.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long [`until`] polls in a test with several nodes, where one wait may span an election, the
/// new leader's grace period and a restart backoff.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the timeout multiplier for slow machines, from `SHOAL_TEST_TIMEOUT_FACTOR` (default 1).
#[must_use]
pub fn timeout_multiplier() -> u32 {
    let value = std::env::var("SHOAL_TEST_TIMEOUT_FACTOR");
    value.map_or(1, |times| times.parse().expect("SHOAL_TEST_TIMEOUT_FACTOR must be a number"))
}

/// Polls `probe` until its result satisfies `done`, and returns that result. Panics with the last
/// state on timeout.
pub fn until<T: Debug>(what: &str, probe: impl Fn() -> T, done: impl Fn(&T) -> bool) -> T {
    let timeout = if Switch::any_exists() { CLUSTER_TIMEOUT } else { TIMEOUT };
    until_within(timeout, what, probe, done)
}

/// Polls like [`until`], for something that takes up to `timeout`.
pub fn until_within<T: Debug>(
    timeout: Duration,
    what: &str,
    probe: impl Fn() -> T,
    done: impl Fn(&T) -> bool,
) -> T {
    let first = Instant::now();
    let deadline = first + timeout * timeout_multiplier();
    loop {
        let start = Instant::now();
        let state = probe();
        if done(&state) {
            return state;
        }
        assert!(Instant::now() < deadline, "timed out waiting for: {what}; last state: {state:#?}");
        // Back off, because most probes spawn a process that competes for CPU with the system under
        // test.
        let pause = (start.elapsed() * 2).max(first.elapsed() / 5);
        sleep(pause.clamp(Duration::from_millis(20), Duration::from_millis(300)));
    }
}
