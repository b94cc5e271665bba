//! Cluster benchmarks. The first three use three managers and compare with Docker Swarm.
//!
//! - `leader`: time from losing the leader until writes succeed and its tasks are rescheduled, and
//!   from its return until its stale containers are removed.
//! - `rollout`: creating, scaling and updating a service.
//! - `application`: deploying, changing and rebooting Django and PostgreSQL, and their idle cost.
//! - `pulls`: 20 agents pulling the same image concurrently.
//! - `ingress`: the HTTP ingress, compared with nginx, Caddy and Traefik.
//! - `hostile`: the HTTP ingress under 1,000 hostile connections.
//! - `retry`: how long requests through the HTTP ingress stall when a node is lost.
//! - `address`: the failover of a floating address, compared with keepalived.
//! - `dashboard`: each view with 1,000 tasks, idle requests, 200,000 log lines, and 500 nodes.
//! - `git`: a deploy through a webhook, a preview, a promotion, and the polling of 100 unchanged stacks.
//! - `move`: moving a 512 MB volume, compared with rsync.
//! - `mirror`: the failover of a mirrored volume, and pgbench compared with plain DRBD. Emulated.
//! - `migrate`: the downtime of moving a project with a 1 GB volume from Docker.
//! - `backup`: the stall of a database during its backup, and an unchanged backup compared with restic.
//! - `wal`: the cost of a continuous backup, and a replay compared with PostgreSQL's own recovery.
//! - `agents`: 50 real agents with 1,000 containers.
//!
//! Runs are interleaved and medians are reported. A missed target does not fail the run. Run all
//! with `make bench`, or one with `make bench ONLY=cluster/NAME`.

#![allow(missing_docs, clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)] // Benchmark code.

mod agents;
mod application;
mod concurrent_pulls;
mod continuous_backup;
mod dashboard;
mod floating_address;
mod git;
mod ingress;
mod ingress_failover;
mod migration;
mod mirror;
mod rollout;
mod swarm;
mod volume_backup;
mod volume_move;

use std::time::{Duration, Instant};

use shoal_tests::bench_stats::{Report, wait};
use shoal_tests::{Agent, Registry, TestCluster};
use swarm::Swarm;

/// Default number of runs per measurement. Override with `SHOAL_BENCH_RUNS`.
const RUNS: usize = 5;
/// Default number of runs of the parts in which one takes about a minute or more.
const SLOW_RUNS: usize = 3;
/// Default number of runs of the slow scenarios whose result is the sum of fixed timeouts.
const TIMEOUT_RUNS: usize = 1;
const TASKS: usize = 6;

fn main() {
    if shoal_tests::skip() {
        return;
    }
    let runs = std::env::var("SHOAL_BENCH_RUNS").ok().and_then(|text| text.parse().ok());
    let slow_runs = runs.unwrap_or(SLOW_RUNS);
    let timeout_runs = runs.unwrap_or(TIMEOUT_RUNS);
    let runs = runs.unwrap_or(RUNS);
    if is_selected("leader") || is_selected("rollout") {
        compare_with_swarm(runs, slow_runs, timeout_runs);
    }
    if is_selected("application") {
        application::measure(slow_runs);
    }
    if is_selected("pulls") {
        concurrent_pulls::measure();
    }
    if is_selected("ingress") {
        ingress::measure(slow_runs);
    }
    if is_selected("hostile") {
        ingress::measure_attack(slow_runs);
    }
    if is_selected("retry") {
        ingress_failover::measure(timeout_runs);
    }
    if is_selected("address") {
        floating_address::measure(timeout_runs);
    }
    if is_selected("dashboard") {
        dashboard::measure();
    }
    if is_selected("git") {
        git::measure(slow_runs);
    }
    if is_selected("move") {
        volume_move::measure(slow_runs);
    }
    if is_selected("mirror") {
        mirror::measure();
    }
    if is_selected("migrate") {
        migration::measure(slow_runs);
    }
    if is_selected("backup") {
        volume_backup::measure(slow_runs);
    }
    if is_selected("wal") {
        continuous_backup::measure(runs);
    }
    if is_selected("agents") {
        agents::measure();
    }
}

fn compare_with_swarm(runs: usize, failovers: usize, peer_failovers: usize) {
    let mut report = Report::with_peer(runs, "Docker Swarm");
    let shoal = Shoal::start();
    let mut registry = Registry::new();
    let peer = Swarm::start(&mut registry);
    let (mut own, mut peers) = (FailoverTimes::default(), FailoverTimes::default());
    for run in 0..if is_selected("leader") { failovers } else { 0 } {
        shoal.lose_leader(&mut own);
        if let Some(peer) = &peer
            && run < peer_failovers
        {
            peer.lose_leader(&mut peers);
        }
    }
    let mut add = |name: &str, own: Vec<f64>, peers: Vec<f64>, target: &str| {
        report.add(name, own, peer.as_ref().map(|_| peers), target);
    };
    if is_selected("leader") {
        add("leader partitioned -> next write, s", own.first_write, peers.first_write, "<= 2");
        add(
            "leader partitioned -> tasks rescheduled, s",
            own.rescheduled,
            peers.rescheduled,
            "<= 6",
        );
        add(
            "partition healed -> stale containers removed, s",
            own.cleaned_up,
            peers.cleaned_up,
            "<= 2",
        );
    }
    if is_selected("rollout") {
        rollout::measure(&mut report, &shoal, peer.as_ref());
    }
    drop((shoal, peer));
    report.print();
}

/// Returns whether `part` was named after `--`, or no benchmark was named.
fn is_selected(part: &str) -> bool {
    let named: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    named.is_empty() || named.iter().any(|name| name == part)
}

#[derive(Default)]
pub(crate) struct FailoverTimes {
    pub(crate) first_write: Vec<f64>,
    pub(crate) rescheduled: Vec<f64>,
    pub(crate) cleaned_up: Vec<f64>,
}

pub(crate) struct Shoal {
    cluster: TestCluster,
}

impl Shoal {
    fn start() -> Self {
        let cluster = TestCluster::start(3, 0);
        cluster.deploy(&cluster.managers[0], TASKS as u32);
        Self { cluster }
    }

    fn lose_leader(&self, times: &mut FailoverTimes) {
        let cluster = &self.cluster;
        let mut leader = None;
        wait("a leader is elected", || {
            leader = cluster.leader(&cluster.managers[0]);
            leader.is_some()
        });
        let leader = leader.unwrap();
        let other: &Agent = &cluster.managers[(leader + 1) % 3];
        let host = u8::try_from(leader).unwrap() + 1;
        // Ensure that the leader runs some of the tasks.
        let name = format!("m{}", leader + 1);
        if !cluster.tasks_per_node(other).contains_key(&name) {
            other.must(&["service", "scale", "app_web=0"]);
            wait("no tasks are running", || cluster.tasks_per_node(other).is_empty());
            other.must(&["service", "scale", &format!("app_web={TASKS}")]);
        }
        wait("all tasks are running", || {
            cluster.tasks_per_node(other).values().sum::<usize>() == TASKS
        });
        // A flapping node receives no tasks for a while.
        let has_tasks = cluster.tasks_per_node(other).contains_key(&name);
        cluster.switch.plug(host, false);
        let cut = Instant::now();
        while other.ctl(&["node", "update", "--label-add", "key=value", &name]).code != 0 {
            assert!(cut.elapsed() < Duration::from_secs(60));
        }
        times.first_write.push(cut.elapsed().as_secs_f64());
        // Remove the label so that the next run's write is not a no-op.
        other.must(&["node", "update", "--label-rm", "key", &name]);
        wait("the old leader's tasks are rescheduled", || {
            let placements = cluster.tasks_per_node(other);
            placements.values().sum::<usize>() == TASKS && !placements.contains_key(&name)
        });
        if has_tasks {
            times.rescheduled.push(cut.elapsed().as_secs_f64());
        }
        cluster.switch.plug(host, true);
        let healed = Instant::now();
        let lost = &cluster.managers[leader];
        wait("the old leader's containers are removed", || lost.must(&["ps", "-q"]).is_empty());
        if has_tasks {
            times.cleaned_up.push(healed.elapsed().as_secs_f64());
        }
        cluster.wait_until_healthy();
    }
}

impl Drop for Shoal {
    fn drop(&mut self) {
        let _ = self.cluster.managers[0].ctl(&["stack", "rm", "app"]);
    }
}
