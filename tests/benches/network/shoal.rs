//! Shoal setup for the benchmarks: a manager and two workers on a switch, an external client,
//! standalone containers on one network, and a service pinned to the last worker. The containers
//! only sleep; load threads enter their namespaces.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use serde_json::Value;
use shoal_tests::{Agent, Host, TestCluster};

use crate::namespace::{Endpoint, Namespace, Pair};

const NETWORK: &str = "app";
/// Port published by a standalone container on the manager.
pub(crate) const PORT: u16 = 8080;
pub(crate) const SERVICE: &str = "web";
/// Port published by the service on every node.
pub(crate) const SERVICE_PORT: u16 = 8081;
/// Container port that all servers listen on.
pub(crate) const TARGET: u16 = 80;
/// Container names that every container can resolve.
pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];

/// Host number of the external client on the switch.
const CLIENT: u8 = 9;
pub(crate) const RESOLVER: u8 = 8;

pub(crate) struct Shoal {
    pub(crate) cluster: TestCluster,
    client: Host,
}

impl Shoal {
    pub(crate) fn start() -> Self {
        let cluster = TestCluster::start(1, 2);
        let client = cluster.switch.host(CLIENT);
        let shoal = Self { cluster, client };
        // The peers use plain VXLAN.
        shoal.manager().must(&["cluster", "update", "--encryption", "off"]);
        shoal.manager().must(&["network", "create", NETWORK]);
        run(shoal.manager(), "a", &[]);
        run(shoal.manager(), "b", &[]);
        run(shoal.manager(), "published", &["-p", &format!("{PORT}:{TARGET}")]);
        run(&shoal.cluster.workers[0], "c", &[]);
        shoal
    }

    pub(crate) fn manager(&self) -> &Agent {
        &self.cluster.managers[0]
    }

    /// Returns the addresses of all nodes.
    pub(crate) fn nodes(&self) -> Vec<Ipv4Addr> {
        let agents = self.cluster.managers.iter().chain(&self.cluster.workers);
        agents.map(|agent| agent.host.address().parse().unwrap()).collect()
    }

    pub(crate) fn client(&self) -> Namespace {
        Namespace::of_host(&self.client)
    }

    /// Returns two containers on the manager.
    pub(crate) fn same_host(&self) -> Pair {
        Pair { from: endpoint(self.manager(), "a"), to: endpoint(self.manager(), "b") }
    }

    /// Returns a container on the manager and a container on a worker.
    pub(crate) fn cross_host(&self) -> Pair {
        Pair { from: endpoint(self.manager(), "a"), to: endpoint(&self.cluster.workers[0], "c") }
    }

    /// Creates the service with one task, which becomes healthy after [`mark_healthy`] is called.
    pub(crate) fn create_service(&self) {
        self.manager().must(&["node", "update", "--label-add", "web=yes", "w2"]);
        let publish = format!("{SERVICE_PORT}:{TARGET}");
        self.manager().must(&[
            "service",
            "create",
            "-d",
            "--name",
            SERVICE,
            "--network",
            NETWORK,
            "--publish",
            &publish,
            "--constraint",
            "node.labels.web==yes",
            "--health-cmd",
            "test -e /go && mkdir -p /healthy",
            "--health-start-period",
            "2m",
            "--health-start-interval",
            "200ms",
            "--stop-grace-period",
            "0s",
            "--update-monitor",
            "0s",
            "busybox",
            "sleep",
            "10000",
        ]);
    }

    /// Returns the service's container IDs. Its node runs no other containers.
    pub(crate) fn service_containers(&self) -> BTreeSet<String> {
        let listed = self.cluster.workers[1].must(&["ps", "-q", "--no-trunc"]);
        listed.lines().map(str::to_owned).collect()
    }

    /// Returns the PID of a service container, or `None` if it is not running.
    pub(crate) fn service_pid(&self, container: &str) -> Option<u64> {
        pid(&self.cluster.workers[1], container)
    }
}

/// Lets the container's health check succeed. The check records the time of its first success.
pub(crate) fn mark_healthy(pid: u64) {
    fs::write(format!("/proc/{pid}/root/go"), "").unwrap();
}

/// Returns the path of the directory that the first successful health check creates.
pub(crate) fn healthy_mark(pid: u64) -> String {
    format!("/proc/{pid}/root/healthy")
}

fn run(agent: &Agent, name: &str, flags: &[&str]) {
    let begin = ["run", "-d", "--name", name, "--network", NETWORK];
    agent.must(&[&begin[..], flags, &["busybox", "sleep", "10000"]].concat());
}

fn inspect(agent: &Agent, container: &str) -> Value {
    serde_json::from_str(&agent.ctl(&["inspect", "--format", "api", container]).stdout)
        .unwrap_or_default()
}

fn pid(agent: &Agent, container: &str) -> Option<u64> {
    inspect(agent, container)[0]["summary"]["state"]["pid"].as_u64().filter(|pid| *pid > 0)
}

/// Returns the namespace and address of a running container.
pub(crate) fn endpoint(agent: &Agent, container: &str) -> Endpoint {
    let pid = pid(agent, container).expect("container should be running");
    let shown = inspect(agent, container);
    let address = shown[0]["networks"][0]["address"].as_str().unwrap();
    let address = address.split('/').next().unwrap().parse().unwrap();
    Endpoint { namespace: Namespace::of_process(pid), address }
}

/// Returns the DNS server from the container's resolv.conf.
pub(crate) fn resolver(agent: &Agent, container: &str) -> Ipv4Addr {
    let pid = pid(agent, container).expect("container should be running");
    let text = fs::read_to_string(format!("/proc/{pid}/root/etc/resolv.conf")).unwrap();
    let mut servers = text.lines().filter_map(|line| line.strip_prefix("nameserver "));
    servers.next().expect("resolv.conf should list a nameserver").trim().parse().unwrap()
}

impl Drop for Shoal {
    fn drop(&mut self) {
        let _ = self.manager().ctl(&["service", "rm", SERVICE]);
        // Remove the containers while the managers are still up to release their addresses.
        for name in NAMES.iter().chain(&["published"]) {
            for agent in self.cluster.managers.iter().chain(&self.cluster.workers) {
                let _ = agent.ctl(&["rm", "-f", name]);
            }
        }
    }
}
