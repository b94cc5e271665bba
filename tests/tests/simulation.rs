//! Runs the control plane simulation on up to `SHOAL_SEEDS` seeds, starting at `SHOAL_FIRST_SEED`,
//! until `SHOAL_SECONDS` have elapsed. `make sim` runs a thousand seeds in an optimized build.
//!
//! Reproduce a reported seed with `SHOAL_FIRST_SEED=SEED SHOAL_SEEDS=1`. Scenarios that random
//! seeds rarely hit have their own tests.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const SEEDS: u64 = 200;
const VOLUME_SEEDS: u64 = 40;
const SECONDS: u64 = 20;

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name)
        .map_or(default, |text| text.parse().expect("environment variable should be a number"))
}

#[test]
fn restored_manager_does_not_depose_leader() {
    shoal_tests::sim::stale_disk::run();
}

#[test]
fn invariants_hold_under_random_faults() {
    run_seeds(shoal_tests::sim::run, SEEDS);
}

#[test]
fn tasks_start_only_on_their_own_current_data() {
    run_seeds(shoal_tests::sim::volumes::run, VOLUME_SEEDS);
}

/// With these seeds, the first task that mounts the path after a restore ends before it starts.
#[test]
fn host_path_stays_on_its_node_after_a_restore() {
    [731, 972].into_iter().for_each(shoal_tests::sim::volumes::run);
}

fn run_seeds(simulate: fn(u64), seeds: u64) {
    let first = env_number("SHOAL_FIRST_SEED", 1);
    let last = first + env_number("SHOAL_SEEDS", seeds);
    let end = Instant::now() + Duration::from_secs(env_number("SHOAL_SECONDS", SECONDS));
    let next = AtomicU64::new(first);
    let failed = parking_lot::Mutex::new(Vec::new());
    let work = || {
        loop {
            if Instant::now() >= end {
                return;
            }
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= last {
                return;
            }
            if catch_unwind(AssertUnwindSafe(|| simulate(seed))).is_err() {
                failed.lock().push(seed);
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    println!("seeds {first} to {}", next.into_inner().min(last) - 1);
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "failing seeds: {failed:?}");
}
