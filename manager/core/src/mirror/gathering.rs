//! Finds the volumes that have to switch because a [reunion](super::reunion) or a cluster restore
//! has left the other volumes of their services on the standby's node.

use std::sync::Arc;

use super::control::Group;
use super::placement::standby_refusal;
use crate::store::{Node, Store, Volume};
use crate::volume::{anonymous, group};

/// Returns the volume on `standby` without which the group's services cannot start.
pub(super) fn missing_part<'a>(group: &Group<'a>, standby: &Node) -> Option<&'a Arc<Volume>> {
    let Group { store, volumes, .. } = *group;
    let other = store.node_volumes(standby.id).find(|other| {
        let is_fixed = !other.per_node && !other.storage.backup_only && Group::is_member(other);
        // A task on another node creates an empty anonymous volume again.
        let is_needed = || !other.is_anonymous() || anonymous::has_data(store, other);
        other.node == Some(standby.id)
            && is_fixed
            && volumes.iter().any(|volume| group::are_tied(store, volume, other))
            && is_needed()
    })?;
    // A running task proves that it does not need the other volume.
    group::users(store, volumes).is_empty().then_some(other)
}

/// Returns the volume on `standby` that the group can join there now.
pub(super) fn awaited<'a>(group: &Group<'a>, standby: &Node) -> Option<&'a Arc<Volume>> {
    let Group { store, volumes, .. } = *group;
    let other = missing_part(group, standby).filter(|_| can_switch_to(store, volumes, standby))?;

    // If both parts can move, only one of them does.
    let primary = group.pairs.first()?.primary.node?;
    let other_comes =
        primary.id < standby.id && can_switch_to(store, &Group::members(store, other), primary);
    (!other_comes).then_some(other)
}

fn can_switch_to(store: &Store, volumes: &[Arc<Volume>], node: &Node) -> bool {
    volumes.iter().all(|volume| volume.standby() == Some(node.id))
        && standby_refusal(store, volumes, node).is_none()
}
