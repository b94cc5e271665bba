//! Tests for the assignment of floating addresses.

use std::num::NonZeroU64;
use std::time::Duration;

use shoal_proto::v1::{
    ClusterRecovery, FloatingAddressUpdate, NodeAvailability, NodeCondition, NodeRole, NodeState,
    RecoveryMode, UnschedulableReason,
};

use super::*;
use crate::clock_random::Context;
use crate::rules::raft_membership;
use crate::store::Key;
use crate::testing::{Cluster, edge_cluster, network, node};

const ADDRESS: &str = "192.0.2.100";

/// Returns three edge nodes, of which the first has the address.
fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.put(edge_cluster(&["node.labels.private!=true"]));
    add(&mut cluster, ADDRESS).unwrap();
    for number in 1..=3 {
        let mut node = node(number);
        node.status.floating_addresses = [ADDRESS, "192.0.2.101"]
            .map(|address| AddressReport {
                address: address.to_owned(),
                state: AddressState::Standby.into(),
                ..AddressReport::default()
            })
            .to_vec();
        cluster.put(node);
    }
    assert_eq!(step(&mut cluster, 0), "node-1");
    cluster
}

fn add(cluster: &mut Cluster, address: &str) -> Result<(), AddressError> {
    let request = FloatingAddressUpdate { add: vec![address.to_owned()], ..Default::default() };
    cluster.commit(|store, context, changes| update(store, &request, context, changes))
}

fn edit(cluster: &mut Cluster, number: u128, edit: impl FnOnce(&mut Node)) {
    let mut node = Node::clone(cluster.store.node(node(number).id).unwrap());
    edit(&mut node);
    cluster.put(node);
}

fn set_state(cluster: &mut Cluster, number: u128, state: AddressState) {
    let generation = all(&cluster.store)[0].generation;
    edit(cluster, number, |node| {
        node.status.floating_addresses[0].set_state(state);
        node.status.floating_addresses[0].generation = generation;
    });
}

fn announce(node: &mut Node, condition: NodeCondition) {
    node.status.unschedulable_reason =
        Some(UnschedulableReason { condition: condition.into(), message: String::new() });
}

/// Reconciles after the first node has been silent for some seconds, and returns the holder.
fn step(cluster: &mut Cluster, seconds: u64) -> String {
    let contact = |id: shoal_proto::NodeId| {
        let silence = Duration::from_secs(if id == node(1).id { seconds } else { 0 });
        Some(Contact { silence, has_session: true })
    };
    cluster.commit(|store, context, changes| reconcile(store, &contact, context, changes));
    statuses(&cluster.store).remove(0).node
}

#[test]
fn address_leaves_an_impaired_node_for_a_healthier_one_and_does_not_return() {
    let faults: [fn(&mut Node); 7] = [
        |node| node.status.set_state(NodeState::Down),
        |node| node.spec.set_availability(NodeAvailability::Drain),
        |node| announce(node, NodeCondition::HostShutdown),
        |node| node.status.warnings.get_or_insert_default().ingress.push_str("port 80 is used"),
        |node| node.status.floating_addresses[0].proxy_unresponsive = true,
        |node| node.status.floating_addresses[0].set_state(AddressState::Unavailable),
        |node| drop(node.spec.labels.insert("private".to_owned(), "true".to_owned())),
    ];
    for fault in faults {
        let mut cluster = cluster();
        let healthy = Node::clone(cluster.store.node(node(1).id).unwrap());
        edit(&mut cluster, 1, fault);
        edit(&mut cluster, 2, fault);
        assert_eq!(step(&mut cluster, 0), "node-3");
        cluster.put(healthy);
        assert_eq!(step(&mut cluster, 0), "node-3", "no failback");
        edit(&mut cluster, 1, fault);
        edit(&mut cluster, 3, fault);
        assert_eq!(step(&mut cluster, 0), "node-3", "no other node is better");
    }
}

#[test]
fn address_has_no_standby_if_the_quorum_depends_on_its_holder() {
    let cases: [(&[u64], Option<u128>, &[&str]); 6] = [
        (&[1], None, &[]),
        (&[2], None, &["node-2", "node-3"]),
        (&[1, 2], None, &[]),
        (&[2, 3], None, &["node-2", "node-3"]),
        (&[1, 2, 3], None, &["node-2", "node-3"]),
        (&[1, 2, 3], Some(3), &[]),
    ];
    for (managers, down, expected) in cases {
        let mut cluster = cluster();
        for &number in managers {
            edit(&mut cluster, number.into(), |node| {
                node.spec.set_role(NodeRole::Manager);
                node.raft_id = NonZeroU64::new(number);
            });
        }
        if let Some(number) = down {
            edit(&mut cluster, number, |node| node.status.set_state(NodeState::Down));
        }

        let store = &cluster.store;
        assert_eq!(statuses(store)[0].standby_nodes, expected, "{managers:?}, down: {down:?}");
        assert_eq!(status_notes(store).len(), usize::from(expected.is_empty()));
        assert_eq!(raft_membership::status_notes(store).len(), usize::from(managers.len() == 2));
    }
}

#[test]
fn silence_moves_the_address_unless_the_agent_restarts() {
    let mut cluster = cluster();
    assert_eq!(step(&mut cluster, 2), "node-1");
    edit(&mut cluster, 1, |node| announce(node, NodeCondition::Restarting));
    assert_eq!(step(&mut cluster, 20), "node-1");
    edit(&mut cluster, 1, |node| {
        node.status.unschedulable_reason = None;
        node.status.floating_addresses.clear();
    });
    assert_eq!(step(&mut cluster, 0), "node-1", "the new agent has not reported yet");
    assert_eq!(step(&mut cluster, 3), "node-2");
    cluster.delete(Key::Node(node(2).id));
    assert_eq!(step(&mut cluster, 0), "node-3", "a node without a report is no candidate");
}

#[test]
fn addresses_are_spread_and_a_displaced_one_is_assigned_again() {
    let mut cluster = cluster();
    add(&mut cluster, "192.0.2.101").unwrap();
    step(&mut cluster, 0);
    assert_eq!(statuses(&cluster.store)[1].node, "node-2");
    let before = all(&cluster.store)[0].generation;
    set_state(&mut cluster, 1, AddressState::Displaced);
    step(&mut cluster, 0);
    assert!(all(&cluster.store)[0].generation > before);
}

#[test]
fn unusable_addresses_are_refused() {
    let mut cluster = cluster();
    edit(&mut cluster, 2, |node| node.status.host_addresses = vec!["2001:db8::2".to_owned()]);
    let mut app = network(1, "app", "10.1.0.0/16");
    app.subnet = "10.1.0.0/16".parse().ok();
    cluster.put(app);
    for text in
        ["", "192.0.2.5/24", "0.0.0.0", "::ffff:127.0.0.1", "ff02::1", "fe80::1", "169.254.1.1"]
    {
        assert_eq!(add(&mut cluster, text), Err(AddressError::Invalid(text.to_owned())));
    }
    for (text, owner) in [("2001:DB8:0::2", "node node-2"), ("10.1.2.3", "network app")] {
        assert!(add(&mut cluster, text).unwrap_err().to_string().contains(owner));
    }
}

#[test]
fn webhook_is_due_until_it_confirms_the_latest_move() {
    let mut cluster = cluster();
    let webhook = Some(AddressWebhook { url: "http://hook".to_owned(), token: "t".to_owned() });
    let request = FloatingAddressUpdate { webhook, ..Default::default() };
    cluster.commit(|store, context, changes| update(store, &request, context, changes)).unwrap();
    assert!(webhook_calls(&cluster.store).is_empty(), "the node does not hold the address yet");
    set_state(&mut cluster, 1, AddressState::Held);
    let first = webhook_calls(&cluster.store).remove(0);
    cluster.commit(|store, context, changes| first.finish(store, Some("503"), context, changes));
    assert!(statuses(&cluster.store)[0].error.contains("503"));
    step(&mut cluster, 3);
    set_state(&mut cluster, 2, AddressState::Held);
    cluster.commit(|store, context, changes| first.finish(store, None, context, changes));
    assert!(!statuses(&cluster.store)[0].active);
    let second = webhook_calls(&cluster.store).remove(0);
    cluster.commit(|store, context, changes| second.finish(store, None, context, changes));
    assert!(statuses(&cluster.store)[0].active && webhook_calls(&cluster.store).is_empty());
}

#[test]
fn restored_cluster_takes_no_address() {
    let mut cluster = cluster();
    let origin = ClusterRecovery { mode: RecoveryMode::Unconfirmed.into(), ..Default::default() };
    let mut context = Context { now: std::time::UNIX_EPOCH, random: &mut || 7 };
    crate::restore::recovery::begin(&mut cluster.store, origin, |_| {}, &mut context).unwrap();
    assert_eq!(step(&mut cluster, 0), "");
    assert_eq!(add(&mut cluster, ADDRESS), Err(AddressError::Paused));
    let mut resumed = crate::store::Cluster::clone(cluster.store.cluster().unwrap());
    resumed.state.recovery = None;
    cluster.put(resumed);
    assert_eq!(step(&mut cluster, 0), "");
    set_state(&mut cluster, 3, AddressState::Held);
    add(&mut cluster, ADDRESS).unwrap();
    assert_eq!(step(&mut cluster, 0), "node-3", "a surviving holder keeps the address");
}
