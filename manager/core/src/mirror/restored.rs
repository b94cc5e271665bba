//! Recovers the roles of a mirror whose record comes from a cluster backup.
//!
//! Each node saves the roles before it acts on them, and a third node gets data only from a primary
//! that has done so. Following the newest roles until both of their nodes know of none newer
//! therefore finds the last record that had any effect.

use shoal_proto::v1::{MirrorRoles, MirrorState, VolumeMirror, VolumeState};

use super::pair::Pair;
use super::ports::Ports;
use super::transition::{edited, enter};
use crate::clock_random::Context;
use crate::store::{Store, Volume};
use crate::volume::copy_id;
use crate::volume::device::incapability;

/// Skips the epochs that the lost managers committed, but that no node acted on.
const EPOCH_GAP: u64 = 1000;

/// Returns the next record, or `None` while a node has not reported.
pub(super) fn recover(
    store: &Store,
    volume: &Volume,
    ports: &mut Ports,
    context: &mut Context<'_>,
) -> Option<Volume> {
    let pair = Pair::new(store, volume)?;
    let sides = [pair.primary, pair.standby].into_iter().filter(|side| side.is_ready());
    let known: Vec<&MirrorRoles> = sides.filter_map(|side| side.last?.roles.as_ref()).collect();
    let newest = known.iter().max_by_key(|roles| roles.epoch)?;
    if newest.epoch > pair.mirror.epoch {
        return follow(store, &pair, newest, ports, context);
    }

    let expected_reports = if pair.mirror.standby.is_some() { 2 } else { 1 };
    if known.len() < expected_reports {
        return None;
    }

    // The word of one node gives another no role: the primary must know the device, unless that is
    // new, and the two must remember each other.
    if known[0].epoch == 0 && !volume.is_unwritten() {
        return None;
    }
    let is_mutual = known.iter().all(|roles| {
        let named = [&roles.primary_id, &roles.standby_id].map(|id| Some(store.host(id)?.id));
        named.contains(&volume.node) && named.contains(&volume.standby())
    });

    let mut new = edited(&pair, |mirror| resume(&pair, mirror, is_mutual));

    let mirror = new.mirror.as_ref()?;
    if new.mirror_bytes > 0 {
        new.mirror_bytes = new.mirror_bytes.max(mirror.size_bytes);
    }

    // Failovers since the backup have given the copy a newer identity.
    let copy = pair.primary.node?.copy(&volume.name);
    let copy = copy.filter(|copy| copy.mirror.as_ref().is_some_and(|own| own.id == mirror.id));
    if let Some(copy) = copy.filter(|copy| copy_id::supersedes(&copy.copy_id, &volume.copy_id)) {
        new.backup.history = volume.history().to_owned();
        new.copy_id.clone_from(&copy.copy_id);
    }
    Some(new)
}

/// Starts the first epoch after a restore. The standby stays only if the two nodes remember each
/// other, which `is_mutual` says.
fn resume(pair: &Pair<'_>, mirror: &mut VolumeMirror, is_mutual: bool) {
    if !is_mutual {
        mirror.standby = None;
    }

    // The standby must prove again that it is up to date.
    let is_alone = mirror.state() == MirrorState::Standalone;
    let state = if is_alone { MirrorState::Standalone } else { MirrorState::Syncing };
    if let Some(standby) = &mut mirror.standby {
        standby.synced_epoch = mirror.epoch;
    }
    mirror.epoch += EPOCH_GAP;
    enter(mirror, state, "the cluster was restored");
    mirror.restored = false;
    mirror.forced = false;
    mirror.primary_attachment_id.clear();
    mirror.checks_copies = true;
    if let Some(standby) = &mut mirror.standby {
        standby.attachment_id.clear();
    }

    // The roles may have changed any number of times since the backup.
    mirror.trusted_node_id.clear();
    mirror.filesystem_repair = 0;
    // A verification since the backup may have found a difference.
    if let Some(verification) = &mut mirror.verification {
        verification.requested = true;
    }
    mirror.next_standby_id.clear();

    // Either copy may have grown first, and DRBD refuses a connection that would shrink a copy.
    let standby_report = if is_mutual { pair.standby.last } else { None };
    let reports = [pair.primary.last, standby_report];
    let sizes = reports.into_iter().flatten().map(|report| report.size_bytes);
    mirror.size_bytes = sizes.fold(mirror.size_bytes, u64::max);
}

/// Returns the record with newer roles, which their nodes have yet to confirm.
fn follow(
    store: &Store,
    pair: &Pair<'_>,
    roles: &MirrorRoles,
    ports: &mut Ports,
    context: &mut Context<'_>,
) -> Option<Volume> {
    let primary = store.host(&roles.primary_id).filter(|node| incapability(node).is_none())?;
    let mut new = pair.volume.clone();
    if new.node != Some(primary.id) {
        // A new identity ends the claims of the tasks on the former primary.
        new.backup.history = new.history().to_owned();
        new.copy_id = new.next_copy_id(primary, context);
        new.node = Some(primary.id);
        new.node_name.clone_from(&primary.spec.name);
    }

    // Only a volume that is ready gets a second epoch.
    if new.is_unwritten() {
        new.state = VolumeState::Ready;
    }

    let mut standby = None;
    if !roles.standby_id.is_empty() {
        let node = store.host(&roles.standby_id).filter(|node| node.id != primary.id)?;
        standby = Some(ports.new_standby(store, &new, node, context)?);
    }

    let mirror = new.mirror.as_mut()?;
    mirror.set_state(if roles.standalone { MirrorState::Standalone } else { MirrorState::Syncing });
    mirror.epoch = roles.epoch;
    mirror.standby_count = roles.standby_count;
    mirror.standby = standby;
    mirror.primary_saved_epoch = 0;

    let members = [new.node, new.standby()];
    new.stale_copies.retain(|stale| !members.contains(&stale.node_id.parse().ok()));
    Some(new)
}
