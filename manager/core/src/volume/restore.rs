//! What a cluster that was restored from a backup must not assume about its volumes.

use shoal_proto::v1::{NodeDescription, NodeState};

use crate::store::{Changes, Node, Observation, Store};

/// Marks the volume lists in a restored store as outdated. No volume is created until each node has
/// reported again or has been removed, because it may have been created after the backup.
pub fn mark_restored(store: &Store, changes: &mut Changes) {
    for node in store.nodes() {
        let description = NodeDescription { volumes_outdated: true, ..node.description.clone() };
        changes.observe(node.id, Observation::Description(Box::new(description)));
    }
}

/// Returns whether `node` is disconnected and may have volumes for a rejoining host to reclaim.
#[must_use]
pub fn awaits_host(store: &Store, node: &Node) -> bool {
    let has_volumes = store.node_volumes(node.id).next().is_some();
    node.description.volumes_outdated || (node.status.state() == NodeState::Down && has_volumes)
}
