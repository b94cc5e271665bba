//! Tests for the assignment stream.

use std::time::Duration;

use shoal_proto::v1::{NodeState, TaskState};
use shoal_proto::{NodeId, TaskId};

use super::{AckedVersions, DRAIN_TIMEOUT, Session};
use crate::dispatch::catalog::{AffectedNodes, Catalog};
use crate::store::Task;
use crate::testing::{
    Agent, Cluster, attached_task, network, networked_service, node, with_address,
};

const HERE: NodeId = NodeId::from_bits(1);

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn down_node_gets_connections_only_as_last_resort() {
    let mut cluster = Cluster::default();
    let web = networked_service(1, 1, true);
    cluster.put(network(1, "net", ""));
    cluster.put(attached_task(1, &web, 1, 1, TaskState::Running));
    cluster.put(attached_task(2, &web, 1, 2, TaskState::Running));
    cluster.put(web);
    [1, 2].into_iter().for_each(|number| drop(cluster.put(with_address(node(number)))));
    let mut catalog = Catalog::from_store(&cluster.store);
    let (mut session, first) = Session::begin(&cluster.store, &catalog, HERE);
    let mut agent = Agent::default();
    agent.apply(first);
    let mut note = |cluster: &mut Cluster, number: u128, state: NodeState| {
        let mut other = with_address(node(number));
        other.status.set_state(state);
        let events = cluster.put(other);
        assert!(catalog.observe(&cluster.store, &events).contains(HERE));
        agent.apply(
            session
                .next(&cluster.store, &catalog, at(0), |_| true)
                .expect("the assignments changed"),
        );
        (
            agent.serving_count(),
            agent.endpoints.len(),
            agent
                .peers
                .values()
                .any(|peer| peer.heartbeat_expired && peer.node_id != HERE.to_string()),
        )
    };
    assert_eq!(note(&mut cluster, 2, NodeState::Down), (1, 2, true));
    // With both nodes down, use both endpoints: only the agents may have failed.
    assert_eq!(note(&mut cluster, 1, NodeState::Down), (2, 2, true));
    assert_eq!(note(&mut cluster, 2, NodeState::Ready), (1, 2, false));
    assert_eq!(note(&mut cluster, 1, NodeState::Ready), (2, 2, false));
}

#[test]
fn shutdown_waits_until_other_nodes_stop_routing() {
    for others_come_first in [true, false] {
        let mut cluster = Cluster::default();
        let web = networked_service(1, 1, false);
        cluster.put(network(1, "net", ""));
        cluster.put(attached_task(1, &web, 1, 1, TaskState::Running));
        cluster.put(attached_task(2, &web, 1, 1, TaskState::Starting));
        cluster.put(web);
        let mut catalog = Catalog::from_store(&cluster.store);
        let (mut session, first) = Session::begin(&cluster.store, &catalog, HERE);
        let mut agent = Agent::default();
        agent.apply(first);
        for number in [1, 2] {
            let events =
                cluster.put(Task { desired: TaskState::Shutdown, ..cluster.task(number).clone() });
            catalog.observe(&cluster.store, &events);
        }
        let stops = cluster.store.task(TaskId::from_bits(1)).unwrap().meta.version;
        let mut next = |now, known: u64| {
            let delta = session.next(&cluster.store, &catalog, now, |version| version <= known);
            delta.into_iter().for_each(|delta| agent.apply(delta));
            let wanted = agent.tasks.values().map(|task| task.desired_state());
            (agent.serving_count(), wanted.collect::<Vec<_>>(), session.held_until())
        };
        let (running, shutdown) = (TaskState::Running, TaskState::Shutdown);
        // The second task never accepted connections, so it stops immediately.
        let held = (0, vec![running, shutdown], Some(at(5) + DRAIN_TIMEOUT));
        assert_eq!(next(at(5), stops - 1), held);
        let (now, known) =
            if others_come_first { (at(5), stops) } else { (at(5) + DRAIN_TIMEOUT, 0) };
        assert_eq!(next(now, known), (0, vec![shutdown, shutdown], None));
    }
}

#[test]
fn tracks_acknowledged_and_irrelevant_versions() {
    let (a, b) = (NodeId::from_bits(1), NodeId::from_bits(2));
    let to = |node| AffectedNodes { all: false, nodes: [node].into() };
    let mut all = AckedVersions::default();
    all.record_commit(4, &to(b));
    assert!(all.others_acked(4, a), "there are no others");
    assert!(!all.others_acked(5, a), "the commit has not been observed yet");
    let session = all.begin(b);
    assert!(!all.others_acked(4, a), "nothing was sent to b");
    all.sent(b, session, Some(1));
    assert!(!all.others_acked(4, a), "b has not acknowledged");
    all.acknowledged(b, 1);
    assert!(all.others_acked(4, a));
    all.record_commit(5, &to(a));
    assert!(all.others_acked(5, a), "the commit does not affect b");
    all.record_commit(6, &to(b));
    all.record_commit(7, &AffectedNodes { all: true, ..AffectedNodes::default() });
    for (number, step) in ["noted", "being built", "in flight"].into_iter().enumerate() {
        assert!(all.others_acked(5, a) && !all.others_acked(6, a), "{step}");
        assert!(all.others_acked(7, b), "a node does not wait for itself");
        assert_eq!(all.applied_by(b), 5, "{step}");
        match number {
            0 => all.start_message(b, session),
            _ => all.sent(b, session, Some(2)),
        }
    }
    all.acknowledged(b, 2);
    assert_eq!(all.applied_by(b), 7);
    assert!(all.others_acked(7, a));
    // A node that never acknowledges uses bounded memory and is still waited for.
    for number in 3..1000 {
        all.record_commit(number + 5, &to(b));
        all.start_message(b, session);
        all.sent(b, session, Some(number));
    }
    all.acknowledged(b, 998);
    assert!(!all.others_acked(1004, a));
    all.acknowledged(b, 999);
    assert!(all.others_acked(1004, a));
    // A new session starts unacknowledged and is unaffected by the end of the old session.
    let again = all.begin(b);
    all.end(b, session);
    assert!(!all.others_acked(1, a));
    all.end(b, again);
    assert_eq!(all.applied_by(b), 0, "a disconnected node has applied nothing");
    assert!(all.others_acked(7, a), "a disconnected node is not waited for");
    assert_eq!(all.furthest_behind(), [None, None]);
}
