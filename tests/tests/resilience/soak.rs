//! The soak test (`make soak`): PostgreSQL and a web application behind the ingress, on five
//! encrypted nodes, under a seeded schedule of operator commands and faults.
//!
//! [`step`] generates the schedule. [`operator`] runs the commands and updates the [`model`], to
//! which [`Soak::run`] compares the cluster after every step. The seed fixes the schedule, but not
//! the timing inside the cluster.

#![allow(clippy::print_stderr)] // The schedule is printed as it runs.

mod alerts;
mod convergence;
mod data;
mod fault;
mod journal;
mod lab;
mod model;
mod operator;
mod resources;
mod step;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use shoal_fuzz::env_number;
use shoal_tests::{images_missing, serial_guard, skip};

use lab::Lab;
use model::Model;
use resources::Limits;
use step::Step;

/// Node names. The node with index N is host N + 1 on the switch.
const NODES: [&str; 5] = ["m1", "m2", "m3", "w1", "w2"];
/// The nodes whose agents run for the whole test. A restart would hide their leaks.
const NEVER_KILLED: [usize; 2] = [2, 3];
/// A run of this length completes the first round of the schedule, however slow the machine is.
const FULL_RUN_MINUTES: u64 = 30;

struct Soak {
    lab: Lab,
    model: Model,
    /// The fault that strikes during the operator's next main command.
    fault: Option<fault::Fault>,
    is_deployer: bool,
}

#[test]
#[ignore = "make soak"]
fn cluster_does_what_the_operator_asks() {
    let _turn = serial_guard();
    if skip() || images_missing(["postgres", "python"]) {
        return;
    }
    let seed = env_number("SHOAL_SOAK_SEED", 1);
    // Dropped last, so that it prints below the agents' logs.
    let mut report = Report { seed, steps: Vec::new(), failures: Vec::new() };
    let minutes = env_number("SHOAL_SOAK_MINUTES", FULL_RUN_MINUTES);
    let named = std::env::var("SHOAL_SOAK_STEPS").unwrap_or_default();
    let named: Vec<Step> = named.split_whitespace().map(Step::parse).collect();
    let mut rounds = step::rounds(seed);
    let (first, required, minutes) = if named.is_empty() {
        let first = rounds.next().unwrap();
        let required = if minutes < FULL_RUN_MINUTES { 0 } else { first.len() };
        (first, required, minutes)
    } else {
        (named.clone(), named.len(), 0)
    };
    eprintln!("seed {seed}");

    let mut soak =
        Soak { lab: Lab::start(), model: Model::default(), fault: None, is_deployer: false };
    soak.set_backup_policy();
    // Some objects appear with a node's first task, and stay.
    soak.create_stack();
    soak.remove_stack();
    let mut limits = Limits::measure(&soak.lab);
    soak.create_stack();
    soak.go_live();

    let (started, duration) = (Instant::now(), Duration::from_secs(60 * minutes));
    for (index, step) in first.into_iter().chain(rounds.flatten()).enumerate() {
        if index >= required && started.elapsed() >= duration {
            break;
        }
        eprintln!("{:>4} s: {step}", started.elapsed().as_secs());
        report.steps.push(step.to_string());
        report.attempt(&mut soak, |soak| soak.run(&step, &mut limits));
    }
    report.attempt(&mut soak, |soak| {
        soak.remove_stack();
        limits.assert_idle(&soak.lab);
    });
    assert!(report.failures.is_empty(), "the soak test failed");
    eprintln!("passed: {} steps, {}", report.steps.len(), soak.lab.journal.summary());
}

impl Soak {
    /// Runs a step and checks every invariant.
    fn run(&mut self, step: &Step, limits: &mut Limits) {
        let (started, was_stopped) = (journal::now(), self.model.is_stopped);
        let promise = self.perform(step);
        self.converge();
        let converged = journal::now();
        self.assert_no_write_is_lost();
        self.assert_backup_restores();
        limits.assert_no_leak(&self.lab, &self.model);
        alerts::wait_until_resolved(&self.lab, &self.model);

        if !self.model.is_stopped {
            let is_seamless = promise.fails_no_request && step.fault.is_none() && !was_stopped;
            let since = if is_seamless { started } else { converged };
            self.lab.journal.assert_no_failure(since, promise.absent_node);
            if !was_stopped {
                alerts::assert_outages_have_alerts(&self.lab, started);
            }
        }
        if step.fault.is_none() {
            alerts::assert_none_since(&self.lab, started, promise.alerts);
        }
        for agent in self.lab.cluster.agents() {
            assert!(!agent.log().contains("panicked"), "an agent has panicked");
        }
    }
}

/// Prints the seed and the steps so far if the test fails.
struct Report {
    seed: u64,
    steps: Vec<String>,
    failures: Vec<String>,
}

impl Report {
    /// Runs `work`. If it panics, describes the cluster, and then ends the test or pauses.
    fn attempt(&mut self, soak: &mut Soak, work: impl FnOnce(&mut Soak)) {
        let Err(panic) = catch_unwind(AssertUnwindSafe(|| work(soak))) else { return };
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        let summary = message.lines().next().unwrap_or_default();
        self.failures.push(format!("step {}: {summary}", self.steps.len()));
        soak.lab.describe();
        let pause = || {
            eprintln!("paused; press Enter to continue, or Ctrl-D to end the test");
            std::io::stdin().lines().next().is_some()
        };
        assert!(env_number("SHOAL_SOAK_PAUSE", 0) != 0 && pause(), "the soak test failed");
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("\nseed {} failed\n{}", self.seed, self.failures.join("\n"));
            eprintln!("to repeat the steps so far: make soak STEPS='{}'", self.steps.join(" "));
        }
    }
}
