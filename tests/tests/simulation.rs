//! The control plane over as many seeds as begin within `SHOAL_SECONDS`, from `SHOAL_FIRST_SEED` on, and `SHOAL_SEEDS` at
//! the most; `make sim` has it optimised, and goes through a thousand. Each failure says its seed;
//! `SHOAL_FIRST_SEED=SEED SHOAL_SEEDS=1` has it again. Beside it, what seeds find too seldom.

#![allow(clippy::unwrap_used)]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const SEEDS: u64 = 200;
const SECONDS: u64 = 20;

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("it is a number"))
}

#[test]
fn a_manager_that_comes_back_costs_no_leader_its_part() {
    shoal_tests::sim::stale_disk::run();
}

#[test]
fn whatever_goes_wrong_the_cluster_keeps_its_word() {
    let first = number("SHOAL_FIRST_SEED", 1);
    let last = first + number("SHOAL_SEEDS", SEEDS);
    let end = Instant::now() + Duration::from_secs(number("SHOAL_SECONDS", SECONDS));
    let next = AtomicU64::new(first);
    let failed = std::sync::Mutex::new(Vec::new());
    let work = || {
        loop {
            if Instant::now() >= end {
                return;
            }
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= last {
                return;
            }
            if catch_unwind(AssertUnwindSafe(|| shoal_tests::sim::run(seed))).is_err() {
                failed.lock().unwrap().push(seed);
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
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "seeds that fail: {failed:?}");
}
