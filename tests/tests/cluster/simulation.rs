//! Runs the control plane simulations on fixed seeds, which are split over several tests so that
//! they run in parallel. Add every seed that has found a bug, and never remove a seed that fails.
//!
//! `SHOAL_SEEDS` replaces the fixed seeds with that many from `SHOAL_FIRST_SEED` on, of which none
//! starts after `SHOAL_SECONDS`. `make sim` runs a thousand seeds in an optimized build.
//! Scenarios that random seeds rarely hit have their own tests.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::io::{Read, Seek};
use std::panic::catch_unwind;
use std::time::Instant;

use shoal_tests::sim;
use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;

const FAULT_SEEDS: [&[u64]; 4] = [&[1, 2, 3], &[4, 5, 6], &[7, 8, 9], &[10, 11, 1026]];
const VOLUME_SEEDS: [&[u64]; 2] = [&[1, 2, 3, 4, 5, 6], &[7, 8, 9, 10, 11, 12]];

#[test]
fn restored_manager_does_not_depose_leader() {
    sim::stale_disk::run();
}

#[test]
fn invariants_hold_under_random_faults_1() {
    run_seeds(sim::run, &FAULT_SEEDS, 0);
}

#[test]
fn invariants_hold_under_random_faults_2() {
    run_seeds(sim::run, &FAULT_SEEDS, 1);
}

#[test]
fn invariants_hold_under_random_faults_3() {
    run_seeds(sim::run, &FAULT_SEEDS, 2);
}

#[test]
fn invariants_hold_under_random_faults_4() {
    run_seeds(sim::run, &FAULT_SEEDS, 3);
}

#[test]
fn tasks_start_only_on_their_own_current_data_1() {
    run_seeds(sim::volumes::run, &VOLUME_SEEDS, 0);
}

#[test]
fn tasks_start_only_on_their_own_current_data_2() {
    run_seeds(sim::volumes::run, &VOLUME_SEEDS, 1);
}

/// With these seeds, the first task that mounts the path after a restore ends before it starts.
#[test]
fn host_path_stays_on_its_node_after_a_restore() {
    [731, 972].into_iter().for_each(shoal_tests::sim::volumes::run);
}

#[test]
fn seed_determines_every_log_entry() {
    let seed = env_number("SHOAL_FIRST_SEED").unwrap_or(12);
    assert!(sim::history(seed) == sim::history(seed), "two runs of seed {seed} differ");
}

#[test]
fn every_leader_loop_does_its_work() {
    sim::features::run();
}

#[test]
fn log_filter_follows_one_stack_through_the_leader() {
    // With a single subscriber, `tracing` lets the threads of other tests disable its call sites.
    let _second = Dispatch::new(NoSubscriber::new());
    let log = |filter: &str| {
        let (mut file, mut text) = (tempfile::tempfile().unwrap(), String::new());
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
        let subscriber = subscriber.with_writer(file.try_clone().unwrap()).finish();
        tracing::subscriber::with_default(subscriber, sim::features::run);
        file.rewind().unwrap();
        file.read_to_string(&mut text).unwrap();
        text
    };
    let text = log("[{stack=s0}]=debug");
    assert!(text.contains("task created") && text.contains("task assigned"), "{text}");
    assert!(text.lines().all(|line| line.contains("{stack=s0 service=s0_web0}")), "{text}");
    assert_eq!(log("[{stack=s1}]=debug"), "");
    let text = log("shoal_manager=debug");
    assert!(text.contains("step{name=control}:service{stack=s0"), "{text}");
}

fn env_number(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().expect("environment variable should be a number"))
}

/// Runs one part of the `fixed` seeds, or an equal share of those that the environment selects.
pub(crate) fn run_seeds(simulate: fn(u64), fixed: &[&[u64]], part: usize) {
    let (mut seeds, mut max_seconds) = (fixed[part].to_vec(), None);
    if let Some(count) = env_number("SHOAL_SEEDS") {
        let first = env_number("SHOAL_FIRST_SEED").unwrap_or(1);
        seeds = (first..first + count).skip(part).step_by(fixed.len()).collect();
        max_seconds = env_number("SHOAL_SECONDS");
    }
    let (start, mut failed, mut ran) = (Instant::now(), Vec::new(), 0);
    let has_time = |_: &&u64| max_seconds.is_none_or(|max| start.elapsed().as_secs() < max);
    for seed in seeds.iter().take_while(has_time) {
        ran += 1;
        if catch_unwind(|| simulate(*seed)).is_err() {
            failed.push(seed);
        }
    }
    println!("ran {ran} of {} seeds", seeds.len());
    assert!(failed.is_empty(), "failing seeds: {failed:?}");
}
