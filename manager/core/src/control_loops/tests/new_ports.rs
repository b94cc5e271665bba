//! Tests that a rollout with a new ingress port waits for the nodes to try it.

use shoal_proto::NodeId;
use shoal_proto::v1::{NodeAvailability, PortConflict, RolloutState};

use super::*;
use crate::orchestrator::rollout::{RolloutTarget, Tracker};

const SLOW_NODE: NodeId = NodeId::from_bits(2);

/// An update that only adds port 8080, and that one of two nodes has not applied.
struct SlowUpdate {
    leader: Leader,
    tracker: Tracker,
    /// The last store version that the slow node has applied.
    applied: u64,
}

impl SlowUpdate {
    fn start() -> Self {
        let mut leader = Leader::new(2);
        let spec = stack_spec("app", &["web"]);
        leader.deploy(&spec);
        leader.settle();
        Self::add_port(leader, spec)
    }

    fn add_port(mut leader: Leader, mut spec: StackSpec) -> Self {
        declared(&mut spec, "web").ports = vec![port(8080)];
        leader.deploy(&spec);

        let web = leader.cluster.store.services().next().unwrap();
        let target = RolloutTarget::running(web, leader.cluster.now);
        // The node has seen the spec, but gets the port only with the allocator's commit.
        let applied = leader.cluster.store.version();
        Self { leader, tracker: Tracker::new(vec![target], Duration::ZERO), applied }
    }

    fn change_slow_node(&mut self, change: impl FnOnce(&mut store::Node)) {
        let mut node = (**self.leader.cluster.store.node(SLOW_NODE).unwrap()).clone();
        change(&mut node);
        self.leader.cluster.put(node);
    }

    /// Runs the leader once a second, and returns the state of the rollout afterwards.
    fn state_after(&mut self, seconds: u64) -> RolloutState {
        let mut state = RolloutState::InProgress;
        for _ in 0..seconds {
            self.leader.cluster.now += Duration::from_secs(1);
            let applied = self.applied;
            let tried = |node: &store::Node| if node.id == SLOW_NODE { applied } else { u64::MAX };
            self.leader.pass_with_reports(tried);

            let Cluster { store, now, .. } = &self.leader.cluster;
            let uptime = now.duration_since(SystemTime::UNIX_EPOCH).unwrap();
            state = self.tracker.poll(store, *now, uptime).state();
        }
        state
    }
}

#[test]
fn slow_node_decides_the_rollout() {
    type Action = fn(&mut SlowUpdate);
    let cases: [(&str, Action, u64, RolloutState); 5] = [
        ("opens the port", |update| update.applied = u64::MAX, 1, RolloutState::Done),
        (
            "finds the port held",
            |update| {
                let web = update.leader.cluster.store.services().next().unwrap();
                let service_id = web.id.to_string();
                let conflict = PortConflict { port: 8080, service_id, ..PortConflict::default() };
                update.change_slow_node(|node| node.status.port_conflicts = vec![conflict]);
                update.applied = u64::MAX;
            },
            13,
            RolloutState::Failed,
        ),
        (
            "is drained",
            |update| {
                update.change_slow_node(|node| node.spec.set_availability(NodeAvailability::Drain));
            },
            1,
            RolloutState::Done,
        ),
        ("stays behind", |_| {}, 10, RolloutState::InProgress),
        ("hangs", |_| {}, 25, RolloutState::Done),
    ];
    for (case, action, seconds, expected) in cases {
        let mut update = SlowUpdate::start();
        assert_eq!(update.state_after(10), RolloutState::InProgress, "{case}");

        action(&mut update);

        assert_eq!(update.state_after(seconds), expected, "the node {case}");
    }
}

#[test]
fn outdated_task_on_a_paused_node_does_not_end_the_wait() {
    let mut leader = Leader::new(3);
    let mut spec = stack_spec("app", &["web"]);
    declared(&mut spec, "web").mode = Some(ServiceMode { mode: Some(Mode::Global(GlobalMode {})) });
    leader.deploy(&spec);
    leader.settle();
    let mut paused = node(3);
    paused.spec.set_availability(NodeAvailability::Pause);
    leader.cluster.put(paused);
    declared(&mut spec, "web").task.get_or_insert_default().force_update = 1;
    leader.deploy(&spec);
    leader.settle();

    let mut update = SlowUpdate::add_port(leader, spec);

    assert_eq!(update.state_after(10), RolloutState::InProgress);
    update.applied = u64::MAX;
    assert_eq!(update.state_after(1), RolloutState::Done);
}

#[test]
fn skipped_service_waits_for_no_node() {
    let mut update = SlowUpdate::start();
    let mut web = (**update.leader.cluster.store.services().next().unwrap()).clone();
    web.job.skipped = true;
    update.leader.cluster.put(web);

    assert_eq!(update.state_after(1), RolloutState::Done);
}
