//! Starts the operations that copy volumes onto mirrors, or back into plain directories.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::{VolumeOperationKind, VolumeState};

use super::{OperationError, new, start_group};
use crate::clock_random::Context;
use crate::mirror::incapability;
use crate::store::{Changes, Store, Volume};

/// Returns whether the volume's storage differs from what its record asks for, and its node
/// supports the change.
#[must_use]
pub fn needs_conversion(store: &Store, volume: &Volume) -> bool {
    let node = volume.node.and_then(|id| store.node(id));
    let can_mirror = node.is_some_and(|node| incapability(node).is_none())
        && !(volume.per_node || volume.may_be_shared() || volume.storage.backup_only);
    volume.state == VolumeState::Ready
        && match volume.mirror {
            Some(_) => volume.mirror_bytes == 0,
            None => volume.mirror_bytes > 0 && can_mirror,
        }
}

/// Stores `volumes`, which have their new `mirror_bytes`, and starts one conversion on each of their
/// nodes. Returns the operation IDs. Discard `changes` after an error.
///
/// # Errors
///
/// Fails if a volume is busy or unreachable.
pub fn start_conversion(
    store: &Store,
    volumes: Vec<Volume>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<String>, OperationError> {
    let mut by_node = BTreeMap::<_, Vec<_>>::new();
    for volume in volumes {
        let node = volume.node.ok_or_else(|| OperationError::NoData(volume.name.clone()))?;
        by_node.entry(node).or_default().push(Arc::new(volume));
    }
    let mut ids = Vec::new();
    for (node, volumes) in by_node {
        let operation = new(VolumeOperationKind::Convert, node, context);
        start_group(store, &volumes, &operation, context, changes)?;
        ids.push(operation.id);
    }
    Ok(ids)
}
