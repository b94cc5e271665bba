//! Compares service rollouts on three nodes with Docker Swarm: create one replica, scale to 30,
//! replace all tasks at once, and remove them. Both CLIs detach and are polled, so neither side's
//! stability wait counts.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use shoal_tests::Agent;
use shoal_tests::bench_stats::{Report, rss_megabytes, seconds, wait};

use crate::Shoal;
use crate::swarm::Swarm;

const REPLICAS: usize = 30;
const NAME: &str = "roll";
const LIST_CONTAINERS: [&str; 4] = ["ps", "-q", "--filter", "name=roll"];
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Service operations implemented for both Shoal and Docker Swarm.
pub(crate) trait Rollout {
    fn create(&self);
    fn scale(&self, replicas: usize);
    /// Replaces all tasks at once by changing an environment variable.
    fn update(&self, number: usize);
    fn remove(&self);
    /// Returns whether a container of the service runs on the node.
    fn has_containers(&self, node: usize) -> bool;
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
    let network = ["network", "create", "-d", "overlay", NAME];
    shoal.first_manager().must(&network);
    if let Some(peer) = peer {
        peer.must(0, &network);
    }
    shoal.cluster.managers.iter().for_each(Agent::import_hello);
    let (mut own, mut peers) = (Times::default(), Times::default());
    for run in 0..report.runs {
        run_once(shoal, run, &mut own);
        if let Some(peer) = peer {
            run_once(peer, run, &mut peers);
        }
    }
    let mut add = |name: &str, own, peers| report.add(name, own, peer.map(|_| peers), "");
    add("deploy one replica, s", own.create, peers.create);
    add("scale from 1 to 30 replicas, s", own.up, peers.up);
    add("update 30 tasks at once, s", own.update, peers.update);
    add("remove 30 tasks, s", own.down, peers.down);
    let agent = shoal.first_manager();
    let [dockerd, containerd] =
        peer.map(|peer| peer.daemons[0].daemon_megabytes()).unwrap_or_default();
    add(
        "daemon RSS after these rollouts, MB; vs. dockerd alone",
        vec![rss_megabytes(&[agent.pid()])],
        vec![dockerd],
    );
    let with_proxy = rss_megabytes(&[vec![agent.pid()], agent.proxies()].concat());
    let daemons = vec![dockerd + containerd];
    add("daemon and DNS proxy RSS after these rollouts, MB", vec![with_proxy], daemons);
}

fn run_once(cluster: &impl Rollout, run: usize, times: &mut Times) {
    times.create.push(seconds(|| {
        cluster.create();
        cluster.wait_for_replicas(1);
    }));
    times.up.push(seconds(|| {
        cluster.scale(REPLICAS);
        cluster.wait_for_replicas(REPLICAS);
    }));
    let before = cluster.running();
    times.update.push(seconds(|| {
        cluster.update(run);
        wait("all tasks are replaced", || {
            let now = cluster.running();
            now.len() == REPLICAS && now.is_disjoint(&before)
        });
    }));
    times.down.push(seconds(|| {
        cluster.remove();
        for node in 0..3 {
            wait("no container runs", || !cluster.has_containers(node));
        }
    }));
    // Keep the remaining cleanup out of the next measurement.
    std::thread::sleep(SETTLE_TIME);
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
            "--network",
            NAME,
            "shoal-hello",
            "/hello",
            "counter",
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
        self.first_manager().must(&["service", "rm", "--detach", NAME]);
    }

    fn has_containers(&self, node: usize) -> bool {
        !self.cluster.managers[node].must(&LIST_CONTAINERS).is_empty()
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

    fn has_containers(&self, node: usize) -> bool {
        self.docker(node, &LIST_CONTAINERS).is_none_or(|ids| !ids.is_empty())
    }

    fn running(&self) -> BTreeSet<String> {
        let format = "{{.ID}} {{.CurrentState}}";
        let args = ["service", "ps", NAME, "--filter", "desired-state=running", "--format", format];
        let text = self.docker(0, &args).unwrap_or_default();
        let running = text.lines().filter(|line| line.contains(" Running"));
        running.filter_map(|line| line.split(' ').next().map(str::to_owned)).collect()
    }
}
