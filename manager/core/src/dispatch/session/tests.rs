//! What an agent is told over time.

use std::time::Duration;

use shoal_proto::v1::{NodeState, TaskState};
use shoal_proto::{NodeId, TaskId};

use super::{InForce, PATIENCE, Session};
use crate::dispatch::catalog::{Audience, Catalog};
use crate::store::Task;
use crate::testing::{Agent, Cluster, at_work, found, network, node, reachable};

const HERE: NodeId = NodeId::from_bits(1);

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn a_node_that_is_silent_gets_no_connections_while_others_can_take_them() {
    let mut cluster = Cluster::default();
    let web = reachable(1, 1, true);
    cluster.put(network(1, "net", ""));
    cluster.put(at_work(1, &web, 1, 1, TaskState::Running));
    cluster.put(at_work(2, &web, 1, 2, TaskState::Running));
    cluster.put(web);
    [1, 2].into_iter().for_each(|number| drop(cluster.put(found(node(number)))));
    let mut catalog = Catalog::of(&cluster.store);
    let (mut session, first) = Session::begin(&cluster.store, &catalog, HERE);
    let mut agent = Agent::default();
    agent.take(first);
    let mut note = |cluster: &mut Cluster, number: u128, state: NodeState| {
        let mut other = found(node(number));
        other.status.set_state(state);
        let events = cluster.put(other);
        assert!(catalog.observe(&cluster.store, &events).has(HERE));
        agent.take(session.next(&cluster.store, &catalog, at(0), |_| true).expect("it is news"));
        (agent.answering(), agent.endpoints.len(), agent.peers.values().any(|peer| peer.silent))
    };
    assert_eq!(note(&mut cluster, 2, NodeState::Down), (1, 2, true));
    // Both may be there, and only their agents away.
    assert_eq!(note(&mut cluster, 1, NodeState::Down), (2, 2, true));
    assert_eq!(note(&mut cluster, 2, NodeState::Ready), (1, 2, false));
    assert_eq!(note(&mut cluster, 1, NodeState::Ready), (2, 2, false));
}

#[test]
fn a_task_that_takes_connections_is_told_to_stop_when_the_others_know() {
    for others_come_first in [true, false] {
        let mut cluster = Cluster::default();
        let web = reachable(1, 1, false);
        cluster.put(network(1, "net", ""));
        cluster.put(at_work(1, &web, 1, 1, TaskState::Running));
        cluster.put(at_work(2, &web, 1, 1, TaskState::Starting));
        cluster.put(web);
        let mut catalog = Catalog::of(&cluster.store);
        let (mut session, first) = Session::begin(&cluster.store, &catalog, HERE);
        let mut agent = Agent::default();
        agent.take(first);
        for number in [1, 2] {
            let events =
                cluster.put(Task { desired: TaskState::Shutdown, ..cluster.task(number).clone() });
            catalog.observe(&cluster.store, &events);
        }
        let stops = cluster.store.task(TaskId::from_bits(1)).unwrap().meta.version;
        let mut next = |now, known: u64| {
            let told = session.next(&cluster.store, &catalog, now, |version| version <= known);
            told.into_iter().for_each(|told| agent.take(told));
            let wanted = agent.tasks.values().map(|task| task.desired_state());
            (agent.answering(), wanted.collect::<Vec<_>>(), session.held_until())
        };
        let (running, shutdown) = (TaskState::Running, TaskState::Shutdown);
        // The other took no connections.
        let held = (0, vec![running, shutdown], Some(at(5) + PATIENCE));
        assert_eq!(next(at(5), stops - 1), held);
        let (now, known) = if others_come_first { (at(5), stops) } else { (at(5) + PATIENCE, 0) };
        assert_eq!(next(now, known), (0, vec![shutdown, shutdown], None));
    }
}

#[test]
fn a_node_knows_what_it_has_acknowledged_and_what_did_not_concern_it() {
    let (a, b) = (NodeId::from_bits(1), NodeId::from_bits(2));
    let to = |node| Audience { everyone: false, nodes: [node].into() };
    let mut all = InForce::default();
    all.note(4, &to(b));
    assert!(all.others_know(4, a), "there are no others");
    assert!(!all.others_know(5, a), "nobody has looked at that commit yet");
    let session = all.begin(b);
    assert!(!all.others_know(4, a), "it has not been told");
    all.sent(b, session, Some(1));
    assert!(!all.others_know(4, a), "it has not said so");
    all.acknowledged(b, 1);
    assert!(all.others_know(4, a));
    all.note(5, &to(a));
    assert!(all.others_know(5, a), "that was nothing to it");
    all.note(6, &to(b));
    all.note(7, &Audience { everyone: true, ..Audience::default() });
    for (number, step) in ["noted", "in the making", "under way"].into_iter().enumerate() {
        assert!(all.others_know(5, a) && !all.others_know(6, a), "{step}");
        assert!(all.others_know(7, b), "itself is not asked");
        match number {
            0 => all.make(b, session),
            _ => all.sent(b, session, Some(2)),
        }
    }
    all.acknowledged(b, 2);
    assert!(all.others_know(7, a));
    // One that acknowledges nothing takes no more and more memory, and is waited for all the same.
    for number in 3..1000 {
        all.note(number + 5, &to(b));
        all.make(b, session);
        all.sent(b, session, Some(number));
    }
    all.acknowledged(b, 998);
    assert!(!all.others_know(1004, a));
    all.acknowledged(b, 999);
    assert!(all.others_know(1004, a));
    // A new session begins with nothing; the end of the old one changes nothing in it.
    let again = all.begin(b);
    all.end(b, session);
    assert!(!all.others_know(1, a));
    all.end(b, again);
    assert!(all.others_know(7, a), "one that is gone holds nobody up");
    assert_eq!(all.last(), [None, None]);
}
