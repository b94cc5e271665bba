//! The changes to a mirror's record. The callers check the conditions.

use shoal_proto::v1::{MirrorState, NodeAvailability, VolumeMirror};

use super::pair::Pair;
use crate::clock_random::Context;
use crate::store::{Node, Volume};

/// Starts a new epoch in `state`.
pub(super) fn enter(mirror: &mut VolumeMirror, state: MirrorState, reason: impl Into<String>) {
    mirror.set_state(state);
    mirror.epoch = mirror.epoch.saturating_add(1);
    mirror.reason = reason.into();
    (mirror.excluding, mirror.demoting) = (false, false);
}

/// Returns the volume with a changed mirror.
pub(super) fn edited(pair: &Pair<'_>, edit: impl FnOnce(&mut VolumeMirror)) -> Volume {
    let mut mirror = pair.mirror.clone();
    edit(&mut mirror);
    Volume { mirror: Some(mirror), ..pair.volume.clone() }
}

/// Makes the standby's copy current, and the primary's node the standby. The new identity ends the
/// claims of the tasks on that node.
pub(super) fn exchange_roles(volume: &mut Volume, node: &Node, context: &mut Context<'_>) {
    volume.backup.history = volume.history().to_owned();
    volume.copy_id = volume.next_copy_id(node, context);
    let former_id = volume.node.replace(node.id).map(|id| id.to_string()).unwrap_or_default();
    let former_name = std::mem::replace(&mut volume.node_name, node.spec.name.clone());
    let Some(mirror) = &mut volume.mirror else { return };
    mirror.next_standby_id.clear();
    mirror.last_resort = node.spec.availability() != NodeAvailability::Active;
    if let Some(standby) = &mut mirror.standby {
        mirror.primary_attachment_id = std::mem::take(&mut standby.attachment_id);
        (standby.node_id, standby.node_name, standby.away_since) = (former_id, former_name, None);
    }
}

/// Starts to exchange the roles of a protected volume's copies. Call this for all volumes that are
/// used together. If the switch fails, the state changes and the volume stays on its node.
pub fn begin_switch(volume: &mut Volume) {
    let protected = volume.mirror.as_mut().filter(|one| one.state() == MirrorState::Protected);
    if let Some(mirror) = protected {
        enter(mirror, MirrorState::Switching, "the volume is being moved");
    }
}

/// Asks the control loop to make `node` the standby, after it has excluded the present standby.
pub fn set_standby(volume: &mut Volume, node: &Node) {
    let is_new = !volume.has_role_on(node.id);
    if let Some(mirror) = &mut volume.mirror {
        mirror.next_standby_id = if is_new { node.id.to_string() } else { String::new() };
    }
}
