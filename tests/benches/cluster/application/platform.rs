//! The steps of the application benchmark that differ between Shoal and Docker Swarm.

use std::path::Path;
use std::thread;

use shoal_tests::bench_docker::REGISTRY;
use shoal_tests::bench_stats::{processes, wait};
use shoal_tests::{Agent, Host, Registry, TestCluster};

use super::timeline::Timeline;
use crate::swarm::Swarm;

pub(super) const NODES: usize = 3;

/// Three managers on hosts 1 to 3 of a switch. Nodes are numbered from 0.
pub(super) trait Platform {
    const NAME: &'static str;

    /// Runs the CLI against a node, asserts that it succeeds and returns its stdout.
    fn cli(&self, node: usize, args: &[&str]) -> String;
    /// Returns a host on the switch that is not a node.
    fn client(&self) -> &Host;
    fn daemon_pid(&self, node: usize) -> u32;
    /// Returns the PIDs of the daemons, shims and proxies of all nodes.
    fn processes(&self) -> Vec<u32>;
    /// Returns the name of the project's image.
    fn image(&self) -> String;

    /// Builds the project on the first node and submits it as the stack `shop`, without waiting.
    fn deploy(&self, project: &Path, timeline: &mut Timeline);
    /// Waits until the platform regards the last deploy as complete.
    fn wait_for_rollout(&self, project: &Path);
    /// Stops all nodes as a host's shutdown does, and gives them new network namespaces.
    fn shut_down(&mut self);
    /// Starts all daemons without waiting.
    fn boot(&mut self);
}

pub(super) struct Shoal {
    registry_host: Host,
    cluster: TestCluster,
}

impl Shoal {
    /// Starts an empty cluster, and serves `registry` on its switch.
    pub(super) fn start(registry: &mut Registry) -> Self {
        let config = format!("[registries.\"{REGISTRY}\"]\nhttp = true\n");
        let cluster = TestCluster::start_prepared(3, 0, &[], |agent| agent.write_config(&config));
        cluster.managers[0].must(&["node", "update", "--label-add", "database=true", "m2"]);

        let registry_host = cluster.switch.host(4);
        assert_eq!(registry.serve_external(&registry_host), REGISTRY);
        Self { registry_host, cluster }
    }

    fn stack_deploy(&self, project: &Path, option: &str) {
        let [base, own] = ["compose.yaml", "compose.override.yaml"].map(|name| file(project, name));
        self.cli(0, &["stack", "deploy", option, "-f", &base, "-f", &own, "shop"]);
    }
}

fn file(project: &Path, name: &str) -> String {
    project.join(name).display().to_string()
}

impl Platform for Shoal {
    const NAME: &'static str = "Shoal";

    fn cli(&self, node: usize, args: &[&str]) -> String {
        self.cluster.managers[node].must(args)
    }

    fn client(&self) -> &Host {
        &self.registry_host
    }

    fn daemon_pid(&self, node: usize) -> u32 {
        self.cluster.managers[node].pid()
    }

    fn processes(&self) -> Vec<u32> {
        let mut pids = Vec::new();
        for agent in &self.cluster.managers {
            pids.extend(processes(&[&agent.dir().to_string_lossy()]));
            pids.extend(agent.wireguard_go());
        }
        pids
    }

    fn image(&self) -> String {
        "shop".to_owned()
    }

    fn deploy(&self, project: &Path, timeline: &mut Timeline) {
        timeline.add_command("build", || self.stack_deploy(project, "--detach"));
    }

    fn wait_for_rollout(&self, project: &Path) {
        // A deploy that changes nothing waits for the previous one.
        self.stack_deploy(project, "--quiet");
    }

    fn shut_down(&mut self) {
        thread::scope(|scope| {
            for agent in &mut self.cluster.managers {
                scope.spawn(move || agent.kill("-PWR"));
            }
        });
        for (agent, number) in self.cluster.managers.iter_mut().zip(1..) {
            agent.halt();
            agent.host = self.cluster.switch.host(number);
        }
    }

    fn boot(&mut self) {
        self.cluster.managers.iter_mut().for_each(Agent::spawn_again);
    }
}

impl Platform for Swarm {
    const NAME: &'static str = super::PEER;

    fn cli(&self, node: usize, args: &[&str]) -> String {
        self.must(node, args)
    }

    fn client(&self) -> &Host {
        &self.registry_host
    }

    fn daemon_pid(&self, node: usize) -> u32 {
        self.daemons[node].pid()
    }

    fn processes(&self) -> Vec<u32> {
        self.daemons.iter().flat_map(|daemon| daemon.processes("")).collect()
    }

    fn image(&self) -> String {
        format!("{REGISTRY}/shop")
    }

    fn deploy(&self, project: &Path, timeline: &mut Timeline) {
        let (image, context) = (self.image(), project.display().to_string());
        let [base, own] = ["compose.yaml", "swarm.yaml"].map(|name| file(project, name));

        timeline.add_command("build", || self.must(0, &["build", "-q", "-t", &image, &context]));
        timeline.add_command("push", || self.must(0, &["push", "-q", &image]));
        let submit = ["stack", "deploy", "--detach", "-c", &base, "-c", &own, "shop"];
        timeline.add_command("submit", || self.must(0, &submit));
    }

    fn wait_for_rollout(&self, _project: &Path) {
        let replicas = ["service", "ls", "--filter=name=shop_web", "--format={{.Replicas}}"];
        wait("all web tasks are healthy", || self.must(0, &replicas).trim() == "3/3");

        let format = "--format={{with .UpdateStatus}}{{.State}}{{end}}";
        let state = || self.must(0, &["service", "inspect", format, "shop_web"]);
        wait("the update has ended", || state().trim() != "updating");
    }

    fn shut_down(&mut self) {
        thread::scope(|scope| {
            for daemon in &mut self.daemons {
                scope.spawn(move || daemon.shut_down());
            }
        });
        self.hosts.clear();
        self.hosts = (1..=3).map(|number| self.switch.host(number)).collect();
    }

    fn boot(&mut self) {
        for (daemon, host) in self.daemons.iter_mut().zip(&self.hosts) {
            daemon.spawn(host);
        }
    }
}
