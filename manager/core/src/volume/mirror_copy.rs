//! Adopts, rediscovers and removes the copies that are on replicated block devices.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use shoal_proto::VolumeId;
use shoal_proto::v1::{
    MirrorDisk, MirrorReport, MirrorState, NodeState, VolumeMirror, VolumeState,
};

use super::device::MAX_EPOCH;
use super::diverged_copy::MIN_ADOPTED_EPOCH;
use super::{VolumeError, copy_id, group};
use crate::clock_random::Context;
use crate::lookup;
use crate::store::{Changes, Node, Store, Volume};

/// Returns whether `node` is the volume's primary or standby.
pub(super) fn is_member(volume: &Volume, node: &Node) -> bool {
    volume.mirror.is_some()
        && !volume.is_unwritten()
        && volume.state != VolumeState::Removed
        && volume.has_role_on(node.id)
        // The device may have been replaced after the backup that the record comes from.
        && node.copy(&volume.name).is_none_or(|copy| {
            !copy_id::supersedes(&copy.copy_id, &volume.copy_id) || copy.mirror.as_ref().map(|own| &own.id) == volume.mirror.as_ref().map(|own| &own.id)
        })
}

fn report<'a>(volume: &Volume, node: &'a Node) -> Option<&'a MirrorReport> {
    let report = node.status.mirrors.get(&volume.mirror.as_ref()?.id);
    report.filter(|_| node.status.state() == NodeState::Ready)
}

/// Returns whether the primary's copy is in use, so that it is known to be current.
fn is_serving(store: &Store, volume: &Volume) -> bool {
    let report = volume.node.and_then(|id| report(volume, store.node(id)?));
    volume.mirror.as_ref().is_some_and(|mirror| !mirror.restored)
        && report.is_some_and(|one| {
            one.mounted && !one.suspended && (one.is_up_to_date() || one.has_current_peer())
        })
}

/// Returns the device of the copy on `node`. A node cannot claim the device of another volume.
fn reported_device<'a>(store: &Store, volume: &Volume, node: &'a Node) -> Option<&'a VolumeMirror> {
    let device = node.copy(&volume.name)?.mirror.as_ref()?;
    let others = store.mirrored_volumes().filter(|other| other.id != volume.id);
    let is_taken = others.flat_map(|other| &other.mirror).any(|other| other.id == device.id)
        || store.nodes().flat_map(|other| &other.description.volumes).any(|(name, copy)| {
            *name != volume.name
                && !name.starts_with(&format!("{}.stale-", volume.name))
                && copy.mirror.as_ref().is_some_and(|other| other.id == device.id)
        });
    (device.id.parse::<VolumeId>().is_ok() && !is_taken).then_some(device)
}

/// Returns the mirror with which the copy on `node` runs alone, if that copy is on a device.
pub(super) fn adopted(
    store: &Store,
    volume: &Volume,
    node: &Node,
    context: &mut Context<'_>,
) -> Result<Option<VolumeMirror>, VolumeError> {
    let own = volume.mirror.as_ref().filter(|_| is_member(volume, node));
    let Some(device) = own.or_else(|| reported_device(store, volume, node)) else {
        return Ok(None);
    };
    let report = node.status.mirrors.get(&device.id);
    let unusable = |reason| {
        Err(VolumeError::Unusable {
            name: volume.name.clone(),
            node: node.spec.name.clone(),
            reason,
        })
    };
    if node.status.state() != NodeState::Ready {
        return unusable("the node is down");
    }
    if report.is_some_and(|report| report.disk() == MirrorDisk::Inconsistent)
        || node.copy(&volume.name).is_some_and(|copy| copy.inconsistent)
        || (volume.standby() == Some(node.id) && device.standby.iter().any(|one| one.first))
    {
        return unusable("the copy is incomplete");
    }
    // A node attaches nothing for a restored record.
    if own.is_some() && !report.is_some_and(|report| report.is_attached() || device.restored) {
        return unusable("the node cannot attach the copy");
    }
    // The clock orders this epoch after those that only an absent node knows.
    let now = context.now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let known = device.epoch.max(report.map_or(0, |report| report.epoch)).min(MAX_EPOCH);
    Ok(Some(VolumeMirror {
        id: device.id.clone(),
        state: MirrorState::Standalone.into(),
        epoch: (known + 1).max(u64::try_from(now).unwrap_or(0)).max(MIN_ADOPTED_EPOCH),
        size_bytes: device.size_bytes.max(report.map_or(0, |report| report.size_bytes)),
        // With a count that no copy has seen, the next standby starts from nothing.
        standby_count: (context.bits() as u32 >> 1).max(1),
        forced: true,
        degraded_at: volume.standby().map(|_| context.stamp()),
        reason: format!("an operator adopted the copy on {}", node.spec.name),
        ..VolumeMirror::default()
    }))
}

/// Returns `volume` and the volumes that are used with it, unless `node` already serves them.
fn affected(store: &Store, volume: &Volume, node: &Node) -> Vec<Arc<Volume>> {
    let mut all = group::closure(store, &[Arc::new(volume.clone())]);
    all.retain(|one| {
        is_member(one, node) && !(one.node == Some(node.id) && is_serving(store, one))
    });
    all
}

/// Makes `node`, which [is a member](is_member), the only primary of `volume` and of the volumes
/// that are used with it. Returns the record of `volume`.
pub(super) fn adopt(
    store: &Store,
    mut volume: Volume,
    node: &Node,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Volume, VolumeError> {
    if volume.node != Some(node.id) && is_serving(store, &volume) {
        return Err(VolumeError::PrimaryRuns { name: volume.name, node: node.shell_safe_name() });
    }
    for old in affected(store, &volume, node) {
        let mut new = old.idle(store)?;
        let mirror = adopted(store, &old, node, context)?;
        // A new identity supersedes the other copy, even if that has been promoted meanwhile.
        new.relocate(node, old.next_copy_id(node, context), VolumeState::Adopting);
        new.mirror = mirror;
        if new.id == volume.id {
            volume = new.clone();
        }
        changes.update(context, new);
    }
    Ok(volume)
}

/// Checks that adopting the copy on `node` gives up no mirror, which needs the operator's consent.
///
/// # Errors
///
/// Returns [`VolumeError::Loss`] with what may be lost.
pub fn check_adoption(store: &Store, text: &str, node: &Node) -> Result<(), VolumeError> {
    let Ok(volume) = lookup::volume(store, text) else { return Ok(()) };
    let has_data = !volume.is_unwritten() && volume.state != VolumeState::Removed;
    let Some(mirror) = volume.mirror.as_ref().filter(|_| has_data) else {
        return Ok(());
    };
    let names: Vec<String> = match is_member(volume, node) {
        true => affected(store, volume, node).iter().map(|one| one.name.clone()).collect(),
        false => vec![volume.name.clone()],
    };
    let is_primary = volume.node == Some(node.id);
    let other = match &mirror.standby {
        _ if names.is_empty() => return Ok(()),
        _ if !is_primary => &volume.node_name,
        Some(standby) => &standby.node_name,
        None => return Ok(()),
    };
    let lack = match mirror.degraded_at.filter(|_| !is_primary && !mirror.restored) {
        _ if !is_member(volume, node) => "is stale, and lacks the later writes".to_owned(),
        Some(mut at) => {
            at.nanos = 0;
            format!("lacks the writes since about {at}")
        }
        None => "may lack acknowledged writes".to_owned(),
    };
    Err(VolumeError::Loss(format!(
        "the copy of {} on {} {lack} that {other} has; the copy on {other} is kept as a stale \
         copy, and must not be serving clients now",
        names.join(", "),
        node.spec.name
    )))
}

/// Drops the mirror of a deleted volume once the standby has deleted its copy too. Adds the mirror
/// to a record that was created for an existing copy, as after a cluster restore.
pub(super) fn observe(store: &Store, volume: &mut Volume) {
    if volume.state == VolumeState::Removed {
        if volume.standby().and_then(|id| report(volume, store.node(id)?)).is_none() {
            volume.retire_mirror();
        }
        return;
    }
    let Some(node) = volume.node.and_then(|id| store.node(id)) else { return };
    // A node's report alone must not start the replication of a plain volume.
    if volume.state == VolumeState::Adopting && volume.mirror_bytes > 0 && volume.mirror.is_none() {
        volume.mirror = reported_device(store, volume, node).map(|device| VolumeMirror {
            id: device.id.clone(),
            state: MirrorState::Standalone.into(),
            size_bytes: device.size_bytes,
            // Only the nodes know which copy is current.
            restored: true,
            ..VolumeMirror::default()
        });
    }
}
