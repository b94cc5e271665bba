//! Builds the membership information that is sent to each agent.

use std::num::NonZeroU64;
use std::sync::Arc;

use shoal_core::dispatch::catalog::AffectedNodes;
use shoal_core::rules::settings::Settings;
use shoal_core::store::{Event, Node, Object, Store};
use shoal_proto::NodeId;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{NodeMembership, NodeRole};

use crate::ca::{ClusterCa, ca_digests};

/// Returns the node's membership information, or `None` if it was removed from the cluster.
pub(super) fn for_node(store: &Store, node: NodeId) -> Option<NodeMembership> {
    let node = store.node(node)?;
    let managers = store.nodes().filter(|node| is_manager(node));
    let mut managers: Vec<String> = managers
        .map(|node| node.status.address.clone())
        .filter(|address| !address.is_empty())
        .collect();
    managers.sort();
    let manager_ids = store.nodes().filter(|node| is_manager(node));
    let ca = store.cluster().and_then(|cluster| ClusterCa::from_state(&cluster.state).ok());
    let removed = store.cluster().into_iter().flat_map(|cluster| &cluster.state.removed);
    Some(NodeMembership {
        role: node.effective_role().into(),
        raft_id: node.raft_id.map_or(0, |id| id.get()),
        managers,
        trusted_roots: ca.map(|ca| ca_digests(ca.roots_pem())).unwrap_or_default(),
        lease: Some(proto_duration(Settings::from_store(store).fencing_lease)),
        manager_ids: manager_ids.map(|node| node.id.to_string()).collect(),
        cluster_protocol: shoal_core::rules::version::cluster_protocol(store),
        restarting: node.has_announced_stop(),
        removed_ids: removed.map(|node| node.id.clone()).collect(),
    })
}

/// Returns the nodes whose membership information may be changed by `events`.
pub(super) fn touched_by(events: &[Event]) -> AffectedNodes {
    let mut touched = AffectedNodes::default();
    for event in events {
        let (old, new) = match event {
            Event::Put { old, new } => (old.as_ref(), Some(new)),
            Event::Deleted(old) => (Some(old), None),
        };
        touched.all |= matches!(new, Some(Object::Cluster(_)));
        let [old, new] = [old, new].map(|object| match object {
            Some(Object::Node(node)) => Some(node),
            _ => None,
        });
        let was_restarting = old.is_some_and(|node| node.has_announced_stop());
        let announced = new.filter(|node| node.has_announced_stop() != was_restarting);
        touched.nodes.extend(announced.map(|node| node.id));
        if old.map(membership_fields) != new.map(membership_fields) {
            let nodes = || old.into_iter().chain(new);
            // Every node receives the manager addresses.
            touched.all |= nodes().any(|node| is_manager(node));
            touched.nodes.extend(nodes().map(|node| node.id));
        }
    }
    touched
}

/// Returns the node fields that membership information depends on.
fn membership_fields(node: &Arc<Node>) -> (NodeRole, Option<NonZeroU64>, &str) {
    (node.spec.role(), node.raft_id, &node.status.address)
}

fn is_manager(node: &Node) -> bool {
    node.spec.role() == NodeRole::Manager
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::NodeSpec;

    use super::*;
    use crate::bootstrap::joined;

    fn touched(old: &Node, change: impl FnOnce(&mut Node)) -> (bool, bool) {
        let mut new = old.clone();
        change(&mut new);
        let event = Event::Put { old: Some(old.clone().into()), new: new.into() };
        let touched = touched_by(&[event]);
        (touched.all, touched.contains(old.id))
    }

    #[test]
    fn only_role_and_address_changes_update_membership() {
        let node = |role: NodeRole, raft_id| {
            let spec = NodeSpec { role: role.into(), ..NodeSpec::default() };
            joined(NodeId::from_bits(1), spec, NonZeroU64::new(raft_id), "192.0.2.1:2377")
        };
        let (manager, worker) = (node(NodeRole::Manager, 1), node(NodeRole::Worker, 0));
        for node in [&manager, &worker] {
            let affected = touched(node, |node| {
                node.description.volumes = [("data".to_owned(), Default::default())].into()
            });
            assert_eq!(affected, (false, false));
        }
        let moves = |node: &mut Node| node.status.address = "192.0.2.9:2377".to_owned();
        assert_eq!(touched(&manager, moves), (true, true));
        assert_eq!(touched(&worker, moves), (false, true));
        let promoted = |node: &mut Node| node.spec.set_role(NodeRole::Manager);
        assert_eq!(touched(&worker, promoted), (true, true));
    }
}
