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
    let primaries = store.node_volumes(node.id).filter(|volume| volume.node == Some(node.id));
    primaries.filter(|volume| can_leave(store, volume)).map(|volume| volume.name.clone()).collect()
}

/// Returns whether the volume is switching to its standby, or could do so together with the volumes
/// that are used with it.
fn can_leave(store: &Store, volume: &Arc<Volume>) -> bool {
    let Some(standby) = volume.standby().and_then(|id| store.node(id)) else { return false };
    if has_state(volume, MirrorState::Switching) {
        return true;
    }

    let mut members = group::closure(store, slice::from_ref(volume));
    members.retain(|member| !member.is_unwritten() && !member.storage.shared);

    let can_switch = |member: &Arc<Volume>| {
        member.standby() == Some(standby.id) && mirror::can_switch(store, member)
    };
    members.iter().all(can_switch)
        && mirror::standby_refusal(store, &members, standby).is_none()
        && mirror::failover_refusal(store, &members, standby).is_none()
}

/// Describes the volumes that cannot switch away from `node`, or whose standby on it is catching up.
pub(super) fn drain_risks(store: &Store, node: &Node) -> Vec<String> {
    let switching = switching(store, node);

    let mut risks = Vec::new();
    for volume in store.node_volumes(node.id) {
        let Some(standby) = volume.standby() else { continue };
        if standby == node.id {
            risks.extend(standby_drain_risk(volume));
        } else if volume.node == Some(node.id) && !switching.contains(&volume.name) {
            risks.extend(primary_drain_risk(store, volume));
        }
    }
    risks
}

/// Describes what draining the standby's node would interrupt.
fn standby_drain_risk(volume: &Volume) -> Option<String> {
    if mirror::awaits_choice(volume) {
        return Some(format!(
            "the copies of {volume} differ, and choosing the standby's after it has disconnected \
             loses the later writes (\"ctl status\" has the details)"
        ));
    }

    has_state(volume, MirrorState::Syncing).then(|| {
        format!(
            "the standby of {volume} is catching up (wait until the list of volumes (\"ctl volume \
             ls\") shows it as protected)"
        )
    })
}

/// Describes why the volume stays on its primary's node.
fn primary_drain_risk(store: &Store, volume: &Volume) -> Option<String> {
    let status = mirror::status(store, volume)?;
    Some(match status.message.as_str() {
        "" => format!("{volume} cannot switch to its standby now"),
        reason => format!("{volume} cannot switch to its standby ({reason})"),
    })
}

/// Describes the volumes that need their standby on `node`. An excluded standby of a working
/// primary protects nothing.
pub(super) fn removal_risks(store: &Store, node: &Node) -> Vec<String> {
    let needed = standbys(store, node).filter(|volume| {
        let primary = volume.node.and_then(|id| store.node(id));
        let is_excluded = has_state(volume, MirrorState::Standalone);
        let has_working_primary = primary.is_some_and(|primary| primary.is_connected());
        !is_excluded || mirror::awaits_choice(volume) || !has_working_primary
    });
    needed.map(|volume| format!("{volume} loses its second copy")).collect()
}

/// Describes the volumes that could no longer fail over without the manager `node`.
pub(super) fn demotion_risk(store: &Store, node: &Node) -> Option<String> {
    let managers = store.nodes().filter(|other| other.spec.role() == NodeRole::Manager).count();
    let is_needed = node.spec.role() == NodeRole::Manager && managers == MIN_MANAGERS;

    let paired = store.mirrored_volumes().filter(|volume| volume.standby().is_some());
    let names: Vec<&str> = paired.map(|volume| volume.name.as_str()).take(MAX_NAMES).collect();
    if !is_needed || names.is_empty() {
        return None;
    }

    Some(format!(
        "with fewer than {MIN_MANAGERS} managers, mirrored volumes such as {} are unprotected, \
         and losing a manager can freeze their writes; promote another node first",
        names.join(", ")
    ))
}
