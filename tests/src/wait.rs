//! Waits for conditions, never for time.

use std::fmt::Debug;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// So many times as long as on a real machine: `SHOAL_TEST_PATIENCE`.
#[must_use]
pub fn patience() -> u32 {
    let given = std::env::var("SHOAL_TEST_PATIENCE");
    given.map_or(1, |times| times.parse().expect("SHOAL_TEST_PATIENCE is a number"))
}

/// Polls until the state is as wanted, and returns it. Fails with the last state seen.
pub fn until<T: Debug>(what: &str, look: impl Fn() -> T, done: impl Fn(&T) -> bool) -> T {
    let deadline = Instant::now() + Duration::from_secs(20) * patience();
    loop {
        let begun = Instant::now();
        let state = look();
        if done(&state) {
            return state;
        }
        assert!(Instant::now() < deadline, "not in time: {what}; last seen: {state:#?}");
        // Most looks start a program, and take the cores from what is waited for.
        sleep((begun.elapsed() * 2).clamp(Duration::from_millis(20), Duration::from_millis(250)));
    }
}
