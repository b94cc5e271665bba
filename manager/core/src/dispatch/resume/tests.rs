//! Tests for session resumption. The catalog's tests also resume after random changes.

use shoal_proto::v1::{self, TaskState};
use shoal_proto::{NodeId, TaskId};

use super::*;
use crate::dispatch::catalog::Catalog;
use crate::dispatch::session::Session;
use crate::store::{self, Store};
use crate::testing::{Cluster, attached_task, network, networked_service, node, with_address};

const HERE: NodeId = NodeId::from_bits(1);

fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    let web = networked_service(1, 1, true);
    cluster.put(network(1, "net", ""));
    for number in 1..=2 {
        cluster.put(with_address(node(number)));
        cluster.put(attached_task(number, &web, 1, number, TaskState::Starting));
    }
    cluster.put(web);
    cluster
}

/// Returns the first message from a leader that has never seen the node.
fn first_message(store: &Store, known: Option<&KnownAssignments>) -> Assignments {
    Session::resume(store, &Catalog::from_store(store), HERE, known).1
}

fn reconnect(store: &Store, received: &mut Received) -> Vec<Change> {
    let message = received.record(first_message(store, received.known().as_ref())).unwrap();
    message.changes.into_iter().filter_map(|change| change.change).collect()
}

#[test]
fn new_leader_sends_only_what_changed() {
    let (mut cluster, mut received) = (cluster(), Received::default());
    assert!(reconnect(&cluster.store, &mut received).len() >= 7);
    assert_eq!(reconnect(&cluster.store, &mut received), []);
    let status = v1::TaskStatus { state: TaskState::Running.into(), ..Default::default() };
    let report = store::Change::Report { task: TaskId::from_bits(1), status };
    cluster.store.apply(cluster.store.version() + 1, vec![report]).unwrap();
    let changes = reconnect(&cluster.store, &mut received);
    assert!(matches!(changes[..], [Change::Endpoint(_)]), "{changes:?}");
}

#[test]
fn another_history_with_the_same_index_is_detected() {
    let (mut original, mut other) = (cluster(), cluster());
    let mut received = Received::default();
    original.put(with_address(node(3)));
    other.put(with_address(node(4)));
    reconnect(&original.store, &mut received);
    let changes = reconnect(&other.store, &mut received);
    assert!(matches!(changes[..], [Change::Peer(_), Change::RemovePeer(_)]), "{changes:?}");
}

#[test]
fn another_epoch_or_an_invalid_list_gets_a_full_snapshot() {
    let store = cluster().store;
    for (epoch, length) in [(7, DIGEST_LEN), (0, 5), (0, (MAX_DIGESTS + 1) * DIGEST_LEN)] {
        let known = KnownAssignments { epoch, digests: vec![0; length] };
        assert_eq!(first_message(&store, Some(&known)), first_message(&store, None));
    }
}

#[test]
fn withdrawn_settings_steps_and_keys_are_reset() {
    let (store, mut received) = (cluster().store, Received::default());
    let mut first = first_message(&store, None);
    let withdrawn = [
        Change::VolumeSteps(v1::VolumeSteps { steps: vec![Default::default()], wal: Vec::new() }),
        Change::IngressSettings(Default::default()),
        Change::Certificate(v1::ProxyCertificate { id: "a".to_owned(), ..Default::default() }),
    ];
    first.changes.extend(withdrawn.map(|change| AssignmentChange { change: Some(change) }));
    received.record(first).unwrap();
    let changes = reconnect(&store, &mut received);
    assert!(changes.contains(&Change::VolumeSteps(Default::default())));
    assert!(changes.contains(&Change::IngressSettings(Default::default())));
    assert!(changes.contains(&Change::RemoveCertificate("a".to_owned())));
    assert_eq!(reconnect(&store, &mut received), []);
}

#[test]
fn full_snapshot_from_an_older_manager_replaces_the_record() {
    let (mut before, now, mut received) = (cluster(), cluster(), Received::default());
    before.put(with_address(node(3)));
    reconnect(&before.store, &mut received);
    received.record(first_message(&now.store, None)).unwrap();
    assert_eq!(reconnect(&now.store, &mut received), []);
}

#[test]
fn unlisted_objects_are_removed_unless_they_are_sent_again() {
    let entry = |number| ((Kind::Endpoint, format!("{number:06}").into()), Digest([0; DIGEST_LEN]));
    let digests = (0..=MAX_DIGESTS).map(entry).collect();
    let mut received = Received { epoch: Some(0), digests };
    assert_eq!(received.known().unwrap().digests.len(), MAX_DIGESTS * DIGEST_LEN);
    let delta = received.record(Assignments { sequence: 1, ..Default::default() }).unwrap();
    let change = Some(Change::RemoveEndpoint(MAX_DIGESTS.to_string()));
    assert_eq!(delta.changes, [AssignmentChange { change }]);
}
