//! Describes what draining, demoting or removing a node does to mirrored volumes.

use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;

use shoal_proto::v1::{MirrorState, NodeRole};

use crate::mirror::{self, MIN_MANAGERS};
use crate::store::{Node, Store, Volume};
use crate::volume::group;

/// Maximum number of volumes that a message names.
const MAX_NAMES: usize = 5;

fn has_state(volume: &Volume, state: MirrorState) -> bool {
    volume.mirror.as_ref().is_some_and(|mirror| mirror.state() == state)
}

/// Returns the volumes whose standby is on `node`.
pub(super) fn standbys<'a>(
    store: &'a Store,
    node: &'a Node,
) -> impl Iterator<Item = &'a Arc<Volume>> {
    store.node_volumes(node.id).filter(|volume| volume.standby() == Some(node.id))
}

/// Returns the names of the volumes that a drain of `node` switches to their standbys.
pub(super) fn switching(store: &Store, node: &Node) -> BTreeSet<String> {
    let can_leave = |volume: &&Arc<Volume>| {
        let Some(standby) = volume.standby().and_then(|id| store.node(id)) else { return false };
        let mut members = group::closure(store, slice::from_ref(*volume));
        members.retain(|member| !member.is_unwritten() && !member.storage.shared);
        let can_switch =
            |one: &Arc<Volume>| one.standby() == Some(standby.id) && mirror::can_switch(store, one);
        has_state(volume, MirrorState::Switching)
            || (members.iter().all(can_switch)
                && mirror::standby_refusal(store, &members, standby).is_none()
                && mirror::failover_refusal(store, &members, standby).is_none())
    };
    let own = store.node_volumes(node.id).filter(|volume| volume.node == Some(node.id));
    own.filter(can_leave).map(|volume| volume.name.clone()).collect()
}

/// Describes the volumes that cannot switch away from `node`, or whose standby on it is catching up.
pub(super) fn drain_risks(store: &Store, node: &Node) -> Vec<String> {
    let switching = switching(store, node);
    let risks = store.node_volumes(node.id).filter_map(|volume| {
        if volume.standby()? == node.id && mirror::awaits_choice(volume) {
            return Some(format!(
                "the copies of {volume} differ, and the standby's cannot be chosen after it has \
                 disconnected (see \"ctl status\")"
            ));
        }
        if volume.standby()? == node.id {
            return has_state(volume, MirrorState::Syncing).then(|| {
                format!("the standby of {volume} is catching up (wait until \"ctl volume ls\" shows it as protected)")
            });
        }
        let stays = volume.node == Some(node.id) && !switching.contains(&volume.name);
        let status = mirror::status(store, volume).filter(|_| stays)?;
        Some(match status.message.as_str() {
            "" => format!("{volume} cannot switch to its standby now"),
            reason => format!("{volume} cannot switch to its standby ({reason})"),
        })
    });
    risks.collect()
}

/// Describes the volumes that need their standby on `node`. An excluded standby of a working
/// primary protects nothing.
pub(super) fn removal_risks(store: &Store, node: &Node) -> Vec<String> {
    let needed = standbys(store, node).filter(|volume| {
        let primary = volume.node.and_then(|id| store.node(id));
        !has_state(volume, MirrorState::Standalone)
            || mirror::awaits_choice(volume)
            || !primary.is_some_and(|one| one.is_connected())
    });
    needed.map(|volume| format!("{volume} loses its second copy")).collect()
}

/// Describes the volumes that could no longer fail over without the manager `node`.
pub(super) fn demotion_risk(store: &Store, node: &Node) -> Option<String> {
    let managers = store.nodes().filter(|one| one.spec.role() == NodeRole::Manager).count();
    let paired = store.mirrored_volumes().filter(|volume| volume.standby().is_some());
    let names: Vec<&str> = paired.map(|volume| volume.name.as_str()).take(MAX_NAMES).collect();
    (node.spec.role() == NodeRole::Manager && managers == MIN_MANAGERS && !names.is_empty()).then(|| {
        format!(
            "with fewer than {MIN_MANAGERS} managers, mirrored volumes such as {} are unprotected, \
             and losing a manager can freeze their writes; promote another node first",
            names.join(", ")
        )
    })
}
