//! The changes to a mirror's record. The callers check the conditions.

use std::time::{SystemTime, UNIX_EPOCH};

use shoal_proto::v1::{MirrorReport, MirrorState, NodeAvailability, VolumeMirror};

use super::pair::Pair;
use crate::clock_random::Context;
use crate::store::{Node, Volume};
use crate::volume::choice;

/// Starts a new epoch in `state`.
pub(super) fn enter(mirror: &mut VolumeMirror, state: MirrorState, reason: impl Into<String>) {
    mirror.set_state(state);
    mirror.epoch = mirror.epoch.saturating_add(1);
    mirror.reason = reason.into();
    mirror.excluding = false;
    mirror.demoting = false;

    if let Some(standby) = &mut mirror.standby {
        standby.seal = 0;
        standby.sealing = false;
        standby.comparing = false;
        standby.primary_kib.take_if(|_| state != MirrorState::FailingOver);
        standby.unproven &= state != MirrorState::Standalone;
    }
    if let Some(verification) = &mut mirror.verification {
        verification.running = false;
        verification.suspect_blocks.clear();
    }
}

/// Lets the primary continue without its standby, and keeps the count of their traffic.
pub(super) fn exclude_standby(pair: &Pair<'_>, mirror: &mut VolumeMirror, reason: String) {
    enter(mirror, MirrorState::Standalone, reason);
    if let Some((standby, report)) = mirror.standby.as_mut().zip(pair.primary.current) {
        standby.primary_kib = choice::final_traffic(pair.mirror, report);
    }
}

/// Returns the volume with a changed mirror, which also records what the nodes have confirmed.
pub(super) fn edited(pair: &Pair<'_>, edit: impl FnOnce(&mut VolumeMirror)) -> Volume {
    let mut mirror = pair.mirror.clone();
    acknowledge(pair, &mut mirror);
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
    mirror.primary_unreadable = false;
    // The chosen copy may now lack writes.
    if mirror.trusted_node_id != node.id.to_string() {
        mirror.trusted_node_id.clear();
    }

    if let Some(standby) = &mut mirror.standby {
        std::mem::swap(&mut mirror.primary_saved_epoch, &mut standby.saved_epoch);
        mirror.primary_attachment_id = std::mem::take(&mut standby.attachment_id);
        standby.node_id = former_id;
        standby.node_name = former_name;
        standby.away_since = None;
    }
}

/// Starts to exchange the roles of a protected volume's copies. Call this for all volumes that are
/// used together. If the switch fails, the state changes and the volume stays on its node.
pub fn begin_switch(volume: &mut Volume) {
    let protected =
        volume.mirror.as_mut().filter(|mirror| mirror.state() == MirrorState::Protected);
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

/// Asks the primary to stop the volume's users, and to repair every error of its filesystem.
pub fn request_filesystem_repair(volume: &mut Volume, now: SystemTime) {
    let Some(mirror) = &mut volume.mirror else { return };
    // The record forgets finished requests, so the clock keeps their numbers apart.
    let milliseconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let next = mirror.filesystem_repair.saturating_add(1);
    mirror.filesystem_repair = next.max(u64::try_from(milliseconds).unwrap_or(0));
}

/// Records the epochs that the nodes have saved, the requests that they have carried out, and the
/// count of a primary that is behind.
fn acknowledge(pair: &Pair<'_>, mirror: &mut VolumeMirror) {
    if let Some(report) = pair.primary.current {
        mirror.primary_saved_epoch = report.epoch;
        if report.filesystem_repair == mirror.filesystem_repair {
            mirror.filesystem_repair = 0;
        }
    }

    let is_excluded = mirror.state() == MirrorState::Standalone;
    let is_separated = mirror.state() == MirrorState::FailingOver;
    let is_in_sync = |report: &MirrorReport| {
        report.is_up_to_date() && report.has_current_peer() && report.error.is_empty()
    };
    let have_saved_positions = mirror.state() == MirrorState::Protected
        && pair.primary.confirms(is_in_sync)
        && pair.standby.confirms(is_in_sync);

    let Some(standby) = &mut mirror.standby else { return };
    if let Some(report) = pair.standby.current {
        standby.saved_epoch = report.epoch;
    }
    // Protocol 11 also set this for copies that were never compared.
    standby.unproven &= is_separated;
    if have_saved_positions {
        standby.synced_epoch = mirror.epoch;
    }
    if standby.primary_kib.is_none() && pair.is_primary_behind() {
        standby.primary_kib = pair.primary.last.map(|report| report.transferred_kib);
    }
    // A node that seals later could have been restored from a snapshot of its memory meanwhile.
    let has_had_its_turn =
        !pair.standby.is_ready() || pair.standby.confirms(|report| report.error.is_empty());
    if is_excluded && has_had_its_turn {
        standby.sealing = false;
    }
}
