//! Chooses the nodes that receive restored volumes.

use std::sync::Arc;

use shoal_proto::NodeId;

use super::Fill;
use crate::store::{Node, Store, Volume};
use crate::volume_operation::{OperationError, group, reachable_node, request};

/// Returns the node for each of `fills`. Volumes that one task uses end up on the same node.
pub(super) fn targets(store: &Store, fills: &[Fill]) -> Result<Vec<NodeId>, OperationError> {
    let mut nodes: Vec<Option<NodeId>> =
        fills.iter().map(|fill| fill.node.or(reachable_node(store, &fill.volume))).collect();
    while let Some(first) = nodes.iter().position(Option::is_none) {
        let tied = tied_to(store, fills, first);
        let node = match tied.iter().find_map(|index| nodes[*index]) {
            Some(node) => node,
            None => {
                let volumes = tied.iter().map(|index| Arc::new(fills[*index].volume.clone()));
                choose(store, &volumes.collect::<Vec<_>>())?
            }
        };
        for index in tied {
            nodes[index].get_or_insert(node);
        }
    }
    Ok(nodes.into_iter().flatten().collect())
}

/// Returns `preferred`, unless the volume's users cannot run there but can on another node.
pub(super) fn suitable_node(store: &Store, volume: &Volume, preferred: &Node) -> NodeId {
    let volumes = [Arc::new(volume.clone())];
    if group::check_target(store, &volumes, preferred).is_ok() {
        return preferred.id;
    }
    choose(store, &volumes).unwrap_or(preferred.id)
}

/// Returns `first` and the indexes of the fills that must be on the same node.
fn tied_to(store: &Store, fills: &[Fill], first: usize) -> Vec<usize> {
    let mut tied = vec![first];
    let mut next = 0;
    while let Some(member) = tied.get(next).map(|index| &fills[*index].volume) {
        for (index, other) in fills.iter().enumerate() {
            if !tied.contains(&index) && group::are_tied(store, member, &other.volume) {
                tied.push(index);
            }
        }
        next += 1;
    }
    tied
}

/// Returns the node that has the other data of the volumes' users, or else the least busy node on
/// which they can run. `volumes` must not be empty.
fn choose(store: &Store, volumes: &[Arc<Volume>]) -> Result<NodeId, OperationError> {
    let is_tied = |other: &&Arc<Volume>| {
        !other.is_unwritten() && volumes.iter().any(|volume| group::are_tied(store, volume, other))
    };
    if let Some(node) =
        store.volumes().filter(is_tied).find_map(|other| reachable_node(store, other))
    {
        return Ok(node);
    }

    let mut refusal = None;
    for node in request::candidates(store, &volumes[0]) {
        match group::check_target(store, volumes, node) {
            Ok(()) => return Ok(node.id),
            Err(error) => refusal = refusal.or(Some(error)),
        }
    }
    Err(refusal.unwrap_or_else(|| OperationError::NoTarget(volumes[0].name.clone())))
}
