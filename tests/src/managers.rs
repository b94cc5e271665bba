//! A multi-node test cluster on a virtual switch.

use std::collections::BTreeMap;

use serde_json::Value;
use shoal_proto::v1::{ListNodesRequest, ManagerState, Node, NodeCondition, NodeState, TaskState};

use crate::api_client::{list, running_tasks};
use crate::{Agent, Switch, until};

/// A cluster of managers `m1`, `m2`, … and workers `w1`, `w2`, …. Manager N is host N on the
/// switch; workers use the following host numbers.
pub struct TestCluster {
    pub switch: Switch,
    pub managers: Vec<Agent>,
    pub workers: Vec<Agent>,
}

/// A node's state and manager status as listed by `ctl node ls`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedNode {
    pub state: String,
    pub manager: String,
}

impl TestCluster {
    /// Starts a cluster and waits until all nodes have joined and all managers are voters. Every
    /// node has the busybox image.
    #[must_use]
    pub fn start(managers: u8, workers: u8) -> Self {
        Self::start_with(managers, workers, &[])
    }

    /// Starts a cluster like [`Self::start`], passing extra flags to every agent.
    #[must_use]
    pub fn start_with(managers: u8, workers: u8, flags: &[&str]) -> Self {
        Self::start_prepared(managers, workers, flags, |_| {})
    }

    /// Starts a cluster like [`Self::start`], in which each node has its own `/srv`.
    #[must_use]
    pub fn with_separate_files(managers: u8, workers: u8) -> Self {
        Self::start_prepared(managers, workers, &[], Agent::separate_files)
    }

    /// Starts a cluster like [`Self::start_with`], calling `prepare` before each agent starts.
    #[must_use]
    pub fn start_prepared(
        managers: u8,
        workers: u8,
        flags: &[&str],
        prepare: impl Fn(&mut Agent),
    ) -> Self {
        let switch = Switch::new();
        let mut first = Agent::on(switch.host(1), &[&["--name", "m1"], flags].concat());
        prepare(&mut first);
        first.restart();
        first.import_busybox();
        let mut cluster = Self { switch, managers: vec![first], workers: Vec::new() };
        // Raft adds one member at a time, but workers can join together.
        for number in 2..=managers {
            let mut agent = cluster.joining(number, &format!("m{number}"), "manager", flags);
            prepare(&mut agent);
            agent.restart_worker();
            cluster.managers.push(agent);
        }
        for number in 1..=workers {
            let name = format!("w{number}");
            let mut agent = cluster.joining(managers + number, &name, "worker", flags);
            prepare(&mut agent);
            agent.spawn_again();
            cluster.workers.push(agent);
        }
        cluster.workers.iter().for_each(Agent::wait_until_responding);
        cluster.agents()[1..].iter().for_each(|agent| agent.import_busybox());
        cluster.wait_until_healthy();
        let inspect = || cluster.managers[0].ctl(&["cluster", "inspect"]).stdout;
        until("no WireGuard handshake is outstanding", inspect, |shown| {
            let shown = serde_json::from_str::<Value>(shown);
            shown.is_ok_and(|shown| shown[0]["encryptionBlockers"][0].is_null())
        });
        cluster
    }

    /// Returns all agents, managers first.
    #[must_use]
    pub fn agents(&self) -> Vec<&Agent> {
        self.managers.iter().chain(&self.workers).collect()
    }

    /// Prepares an agent that will join with the given role, without starting it.
    #[must_use]
    pub fn joining(&self, host: u8, name: &str, role: &str, flags: &[&str]) -> Agent {
        let token = self.managers[0].must(&["cluster", "join-token", role, "-q"]);
        let address = self.managers[0].host.address();
        let join = ["--name", name, "--join", address, "--token", token.trim()];
        Agent::on(self.switch.host(host), &[&join[..], flags].concat())
    }

    /// Waits until all nodes are ready and all managers are voters.
    pub fn wait_until_healthy(&self) {
        let (managers, workers) = (self.managers.len(), self.workers.len());
        until(
            "all nodes are ready",
            || self.nodes(&self.managers[0]),
            |nodes| {
                let count = |predicate: &dyn Fn(&ListedNode) -> bool| {
                    nodes.values().filter(|node| predicate(node)).count()
                };
                nodes.len() == managers + workers
                    && count(&|node| node.state == "READY") == managers + workers
                    && count(&|node| node.manager == "LEADER") == 1
                    && count(&|node| node.manager == "REACHABLE") == managers - 1
            },
        );
    }

    /// Lists the nodes as seen by `via`. Returns an empty map if the request fails.
    #[must_use]
    pub fn nodes(&self, via: &Agent) -> BTreeMap<String, ListedNode> {
        let last_word = |name: &str| name.rsplit('_').next().unwrap().to_owned();
        let listed = |node: Node| {
            let manager = match node.manager() {
                ManagerState::None => String::new(),
                state => last_word(state.as_str_name()),
            };
            let status = node.status.unwrap_or_default();
            let condition = status.unschedulable_reason.as_ref().map(|reason| reason.condition());
            let state = match (condition, status.state()) {
                (Some(NodeCondition::Restarting), _) => "RESTARTING".to_owned(),
                (_, NodeState::Unknown) => String::new(),
                (_, state) => last_word(state.as_str_name()),
            };
            (node.spec.unwrap_or_default().name, ListedNode { state, manager })
        };
        list(via, ListNodesRequest::default()).into_iter().map(listed).collect()
    }

    /// Returns the zero-based index of the leader as seen by `via`.
    #[must_use]
    pub fn leader(&self, via: &Agent) -> Option<usize> {
        let nodes = self.nodes(via);
        let (name, _) = nodes.iter().find(|(_, node)| node.manager == "LEADER")?;
        name.strip_prefix('m')?.parse::<usize>().ok().map(|number| number - 1)
    }

    /// Deploys a replicated busybox service that sleeps.
    pub fn deploy(&self, via: &Agent, replicas: u32) {
        let text = format!(
            "services:\n  web:\n    image: busybox\n    command: sleep 1000\n    \
             stop_grace_period: 0s\n    deploy: {{replicas: {replicas}}}\n"
        );
        let file = via.file("app.yml", &text);
        via.must(&["stack", "deploy", "-f", &file, "app", "--timeout", "60s"]);
    }

    /// Counts the running tasks of the `app` stack per node name, as seen by `via`.
    #[must_use]
    pub fn tasks_per_node(&self, via: &Agent) -> BTreeMap<String, usize> {
        let nodes = list(via, ListNodesRequest::default()).into_iter();
        let names: BTreeMap<String, String> =
            nodes.map(|node| (node.id, node.spec.unwrap_or_default().name)).collect();
        let mut counts = BTreeMap::new();
        for task in running_tasks(via, "app") {
            if task.desired_state() == TaskState::Running {
                *counts
                    .entry(names.get(&task.node_id).cloned().unwrap_or_default())
                    .or_default() += 1;
            }
        }
        counts
    }
}
