//! Compares service rollouts on three nodes with Docker Swarm: create one replica, scale to 30 and
//! 60, replace all tasks at once, and scale back to one.

use std::collections::BTreeSet;

use serde_json::Value;
use shoal_tests::Agent;
use shoal_tests::bench_stats::{Report, seconds, wait};

use crate::swarm::Swarm;
use crate::{PEER_RUNS, Shoal};

const FEW: usize = 30;
const MANY: usize = 60;
const NAME: &str = "roll";

/// Service operations implemented for both Shoal and Docker Swarm.
pub(crate) trait Rollout {
    fn create(&self);
    fn scale(&self, replicas: usize);
    /// Replaces all tasks at once by changing an environment variable.
    fn update(&self, number: usize);
    fn remove(&self);
    /// Returns the IDs of tasks whose current and desired states are both running.
    fn running(&self) -> BTreeSet<String>;

    fn wait_for_replicas(&self, replicas: usize) {
        wait("the expected number of replicas is running", || self.running().len() == replicas);
    }
}

#[derive(Default)]
struct Times {
    create: Vec<f64>,
    up: Vec<f64>,
    update: Vec<f64>,
    down: Vec<f64>,
}

pub(crate) fn measure(report: &mut Report, shoal: &Shoal, peer: Option<&Swarm>) {
    let (mut own, mut peers) = (Times::default(), Times::default());
    for run in 0..report.runs {
        run_once(shoal, run, &mut own);
        if let Some(peer) = peer.filter(|_| run < PEER_RUNS) {
            run_once(peer, run, &mut peers);
        }
    }
    let mut add = |name: &str, own, peers, target| {
        report.add(name, own, peer.map(|_| peers), target);
    };
    add("three nodes: create -> 1 running, s", own.create, peers.create, "<= 0.2 x");
    add("three nodes: 1 -> 30 running, s", own.up, peers.up, "<= 0.1 x");
    add("three nodes: 60 replaced at once, s", own.update, peers.update, "<= 0.15 x");
    add("three nodes: 60 -> 1, s", own.down, peers.down, "");
}

fn run_once(cluster: &impl Rollout, run: usize, times: &mut Times) {
    times.create.push(seconds(|| {
        cluster.create();
        cluster.wait_for_replicas(1);
    }));
    times.up.push(seconds(|| {
        cluster.scale(FEW);
        cluster.wait_for_replicas(FEW);
    }));
    cluster.scale(MANY);
    cluster.wait_for_replicas(MANY);
    let before = cluster.running();
    times.update.push(seconds(|| {
        cluster.update(run);
        wait("all tasks are replaced", || {
            let now = cluster.running();
            now.len() == MANY && now.is_disjoint(&before)
        });
    }));
    times.down.push(seconds(|| {
        cluster.scale(1);
        cluster.wait_for_replicas(1);
    }));
    cluster.remove();
    wait("no tasks remain", || cluster.running().is_empty());
}

impl Shoal {
    fn first_manager(&self) -> &Agent {
        &self.cluster.managers[0]
    }
}

impl Rollout for Shoal {
    fn create(&self) {
        self.first_manager().must(&[
            "service",
            "create",
            "-d",
            "--name",
            NAME,
            "--stop-grace-period",
            "0s",
            "--update-parallelism",
            "0",
            "busybox",
            "sleep",
            "1000",
        ]);
    }

    fn scale(&self, replicas: usize) {
        self.first_manager().must(&["service", "scale", "-d", &format!("{NAME}={replicas}")]);
    }

    fn update(&self, number: usize) {
        self.first_manager().must(&[
            "service",
            "update",
            "-d",
            "--env",
            &format!("N={number}"),
            NAME,
        ]);
    }

    fn remove(&self) {
        self.first_manager().must(&["service", "rm", NAME]);
        wait("the service is removed", || {
            self.first_manager().ctl(&["service", "inspect", "--format", "api", NAME]).code != 0
        });
    }

    fn running(&self) -> BTreeSet<String> {
        let text = self.first_manager().ctl(&["service", "ps", NAME, "--format", "api"]).stdout;
        let tasks: Value = serde_json::from_str(&text).unwrap_or_default();
        let running = tasks.as_array().into_iter().flatten().filter(|task| {
            task["status"]["state"] == "TASK_STATE_RUNNING"
                && task["desiredState"] == "TASK_STATE_RUNNING"
        });
        running.map(|task| task["id"].to_string()).collect()
    }
}

impl Rollout for Swarm {
    fn create(&self) {
        // The network may exist from a previous run.
        let _ = self.docker(0, &["network", "create", "-d", "overlay", NAME]);
        self.must(
            0,
            &[
                "service",
                "create",
                "-d",
                "--name",
                NAME,
                "--network",
                NAME,
                "--endpoint-mode",
                "dnsrr",
                "--stop-grace-period",
                "0s",
                "--update-parallelism",
                "0",
                crate::swarm::IMAGE,
            ],
        );
    }

    fn scale(&self, replicas: usize) {
        self.must(0, &["service", "scale", "-d", &format!("{NAME}={replicas}")]);
    }

    fn update(&self, number: usize) {
        self.must(0, &["service", "update", "-d", "--env-add", &format!("N={number}"), NAME]);
    }

    fn remove(&self) {
        self.must(0, &["service", "rm", NAME]);
    }

    fn running(&self) -> BTreeSet<String> {
        let format = "{{.ID}} {{.CurrentState}}";
        let args = ["service", "ps", NAME, "--filter", "desired-state=running", "--format", format];
        let text = self.docker(0, &args).unwrap_or_default();
        let running = text.lines().filter(|line| line.contains(" Running"));
        running.filter_map(|line| line.split(' ').next().map(str::to_owned)).collect()
    }
}
