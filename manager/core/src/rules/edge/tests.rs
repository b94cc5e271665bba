//! Tests for the selection of edge nodes and its safeguards.

use shoal_proto::v1::{FormerNode, HostCheck, NodeRole, PortConflict, PortSpec};

use super::*;
use crate::node::{NodeError, NodeUpdate, remove, update};
use crate::rules::host_firewall::is_blocked_everywhere;
use crate::testing::{Cluster, edge_cluster, node, port, service, spec_of};

const LABELED: &str = "node.labels.edge==true";

/// Returns three managers, of which the first `count` have the label.
fn cluster(constraint: &str, count: u128) -> Cluster {
    let mut cluster = Cluster::default();
    cluster.put(edge_cluster(&[constraint]));
    for number in 1..=3 {
        let mut node = node(number);
        node.spec.set_role(NodeRole::Manager);
        node.spec.labels.insert("edge".to_owned(), (number <= count).to_string());
        cluster.put(node);
    }
    cluster
}

fn stored(cluster: &Cluster, number: u128) -> Node {
    Node::clone(cluster.store.node(node(number).id).unwrap())
}

fn edit(cluster: &mut Cluster, number: u128, edit: impl FnOnce(&mut Node)) {
    let mut node = stored(cluster, number);
    edit(&mut node);
    cluster.put(node);
}

fn check(cluster: &Cluster, text: &str) -> Result<(), EdgeError> {
    check_constraints(&cluster.store, &[text.to_owned()])
}

fn unlabel() -> NodeUpdate {
    NodeUpdate { remove_labels: vec!["edge".to_owned()], ..NodeUpdate::default() }
}

/// Updates a node or, without a request, removes it.
fn change(
    cluster: &mut Cluster,
    number: u128,
    request: Option<&NodeUpdate>,
) -> Result<Changes, NodeError> {
    let (node, mut changes) = (stored(cluster, number), Changes::default());
    cluster.with(|store, context| match request {
        Some(request) => update(store, &node, request, context, &mut changes),
        None => remove(store, &node, false, context, &mut changes),
    })?;
    Ok(changes)
}

#[test]
fn constraints_must_be_unforgeable_and_match_a_ready_node() {
    let mut cluster = cluster(LABELED, 1);
    assert_eq!(check(&cluster, LABELED), Ok(()));
    assert!(matches!(check(&cluster, "edge"), Err(EdgeError::Syntax(_))));
    assert_eq!(check(&cluster, "node.labels.a!=\n"), Err(EdgeError::TooLarge));
    for subject in ["node.hostname", "node.ip", "node.platform.os", "engine.labels.edge"] {
        let text = format!("{subject} exists");
        assert_eq!(check(&cluster, &text), Err(EdgeError::SelfReported(text)));
    }
    assert!(matches!(check(&cluster, "node.labels.typo==true"), Err(EdgeError::NoMatch(_))));
    edit(&mut cluster, 1, |node| node.status.set_state(NodeState::Down));
    edit(&mut cluster, 2, |node| node.description.labels = [("edge".into(), "true".into())].into());
    assert!(matches!(check(&cluster, LABELED), Err(EdgeError::NoMatch(_))));
}

#[test]
fn last_ready_edge_node_cannot_be_relabeled_demoted_or_removed() {
    let mut cluster = cluster(LABELED, 2);
    cluster.put(edge_cluster(&[LABELED, "node.role==manager"]));
    let demote = NodeUpdate { role: Some(NodeRole::Worker), ..NodeUpdate::default() };
    let requests = [Some(unlabel()), Some(demote)];
    for request in &requests {
        assert!(change(&mut cluster, 1, request.as_ref()).is_ok(), "{request:?}");
    }
    // A further manager keeps the quorum.
    let mut fourth = node(4);
    fourth.spec.set_role(NodeRole::Manager);
    cluster.put(fourth);
    edit(&mut cluster, 2, |node| node.status.set_state(NodeState::Down));
    for request in &requests {
        let result = change(&mut cluster, 1, request.as_ref());
        assert!(matches!(result, Err(NodeError::Edge(_))), "{request:?}");
        assert!(change(&mut cluster, 2, request.as_ref()).is_ok(), "{request:?}");
    }
    assert!(matches!(change(&mut cluster, 1, None), Err(NodeError::Edge(_))));
    let last = stored(&cluster, 1);
    cluster.commit(|store, context, changes| remove(store, &last, true, context, changes)).unwrap();
}

#[test]
fn successor_of_a_private_node_is_private() {
    let mut cluster = cluster("node.labels.private!=true", 0);
    let labels = [("private".to_owned(), "true".to_owned())].into();
    let former = FormerNode { labels, ..FormerNode::default() };
    edit(&mut cluster, 2, |node| node.spec.stands_in_for.push(former));
    assert_eq!(summary(&cluster.store).unwrap().names, ["node-1", "node-3"]);
}

#[test]
fn concurrent_changes_cannot_remove_both_edge_nodes() {
    let mut cluster = cluster(LABELED, 2);
    let [first, second] =
        [1, 2].map(|number| change(&mut cluster, number, Some(&unlabel())).unwrap().into_vec());
    cluster.apply(first);
    let index = cluster.store.version() + 1;
    assert!(cluster.store.apply(index, second).is_err());
}

#[test]
fn successor_of_a_lost_edge_node_is_an_edge_node() {
    let mut cluster = cluster(LABELED, 0);
    let labels = [("edge".to_owned(), "true".to_owned())].into();
    let former = FormerNode { name: "lost".to_owned(), labels, ..FormerNode::default() };
    edit(&mut cluster, 2, |node| node.spec.stands_in_for.push(former));
    assert_eq!(summary(&cluster.store).unwrap().names, ["node-2"]);
    let request = NodeUpdate { remove_stand_ins: vec!["lost".to_owned()], ..NodeUpdate::default() };
    assert!(matches!(change(&mut cluster, 2, Some(&request)), Err(NodeError::Edge(_))));
}

#[test]
fn route_is_blocked_if_all_edge_nodes_block_it() {
    let mut cluster = cluster(LABELED, 1);
    let mut finding = HostCheck::Firewall.warning("closed", "open it");
    finding.blocked_ports.push("443/tcp".to_owned());
    edit(&mut cluster, 1, |node| {
        node.status.warnings.get_or_insert_default().findings.push(finding)
    });
    assert!(is_blocked_everywhere(&cluster.store, "443/tcp"));
}

#[test]
fn port_on_the_address_of_a_private_node_gets_a_warning() {
    let (mut cluster, mut web) = (cluster(LABELED, 1), service(1, "web", 1));
    let address = "192.0.2.7".to_owned();
    spec_of(&mut web).ports.push(PortSpec { host_ip: address.clone(), ..port(80) });
    cluster.put(web);
    for (number, count) in [(2, 1), (1, 0)] {
        edit(&mut cluster, number, |node| node.status.host_addresses.push(address.clone()));
        assert_eq!(port_warnings(&cluster.store, cluster.store.services()).len(), count);
    }
}

#[test]
fn node_whose_port_is_taken_cannot_become_the_only_edge_node() {
    let (mut cluster, mut web) = (cluster(LABELED, 2), service(1, "web", 1));
    web.ports.push(port(80));
    let conflict = PortConflict { port: 80, service_id: web.id.to_string(), ..Default::default() };
    cluster.put(web);
    edit(&mut cluster, 2, |node| node.status.port_conflicts.push(conflict.clone()));
    let error = EdgeError::Unserved("port 80/tcp of web".to_owned());
    assert_eq!(check(&cluster, &format!("node.id=={}", node(2).id)), Err(error.clone()));
    assert_eq!(change(&mut cluster, 1, Some(&unlabel())).err(), Some(error.into()));

    edit(&mut cluster, 1, |node| node.status.port_conflicts.push(conflict));
    assert_eq!(unserved(&cluster.store, nodes(&cluster.store)).len(), 1);
    assert!(change(&mut cluster, 1, Some(&unlabel())).is_ok(), "the port is already lost");
}
