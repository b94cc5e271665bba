//! Adopts, rediscovers and removes the copies that are on replicated block devices.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use shoal_proto::VolumeId;
use shoal_proto::v1::MirrorVerificationResult::Different;
use shoal_proto::v1::{
    MirrorDisk, MirrorReport, MirrorState, NodeState, VolumeMirror, VolumeState,
};

use super::device::MAX_EPOCH;
use super::diverged_copy::MIN_ADOPTED_EPOCH;
use super::{VolumeError, choice, copy_id, data_time, difference, group};
use crate::clock_random::Context;
use crate::rules::lookup;
use crate::store::{Changes, Node, Store, Volume};

/// Returns whether `node` is the volume's primary or standby.
pub(super) fn is_member(volume: &Volume, node: &Node) -> bool {
    let Some(mirror) = &volume.mirror else { return false };

    // The device may have been replaced after the backup that the record comes from.
    let has_same_device = node.copy(&volume.name).is_none_or(|copy| {
        !copy_id::supersedes(&copy.copy_id, &volume.copy_id)
            || copy.mirror.as_ref().is_some_and(|device| device.id == mirror.id)
    });

    !volume.is_unwritten()
        && volume.state != VolumeState::Removed
        && volume.has_role_on(node.id)
        && has_same_device
}

/// Returns what `node` reports about the volume's mirror, if the node is ready.
fn report<'a>(volume: &Volume, node: &'a Node) -> Option<&'a MirrorReport> {
    let report = node.status.mirrors.get(&volume.mirror.as_ref()?.id);
    report.filter(|_| node.status.state() == NodeState::Ready)
}

/// Returns whether the primary's copy is in use, so that it is known to be current.
fn is_serving(store: &Store, volume: &Volume) -> bool {
    let report = volume.node.and_then(|id| report(volume, store.node(id)?));
    volume.mirror.as_ref().is_some_and(|mirror| !mirror.restored)
        && report.is_some_and(|report| {
            let has_data = report.is_up_to_date() || report.has_current_peer();
            report.mounted && !report.suspended && !report.stalled && has_data
        })
}

/// Returns whether adopting the copy on `node` only decides which of two differing copies is right.
/// Both must have all later writes, so the standby qualifies only while it is in sync.
pub(crate) fn is_choice(store: &Store, volume: &Volume, node: &Node) -> bool {
    let Some(device) = volume.mirror.as_ref().filter(|_| is_member(volume, node)) else {
        return false;
    };
    let is_paired = device.state() == MirrorState::Protected && !device.excluding;

    // The choice of the standby can be revised until the switch begins.
    let awaits_switch = is_paired
        && device.verification.as_ref().is_some_and(|last| last.result() == Different)
        && volume.standby().is_some_and(|id| id.to_string() == device.trusted_node_id);
    let is_open = difference::awaits_choice(volume) || awaits_switch;

    let is_in_sync = is_paired
        && report(volume, node).is_some_and(|report| {
            report.is_up_to_date() && report.is_connected() && !report.stalled
        });
    let has_later_writes = volume.node == Some(node.id) || is_in_sync;
    is_open && has_later_writes && is_serving(store, volume)
}

/// Returns the device of the copy on `node`. A node cannot claim the device of another volume.
fn reported_device<'a>(store: &Store, volume: &Volume, node: &'a Node) -> Option<&'a VolumeMirror> {
    let device = node.copy(&volume.name)?.mirror.as_ref()?;
    let others = store.mirrored_volumes().filter(|other| other.id != volume.id);
    let is_recorded = others.flat_map(|other| &other.mirror).any(|other| other.id == device.id);
    let is_reported = || {
        store.nodes().flat_map(|other| &other.description.volumes).any(|(name, copy)| {
            *name != volume.name
                && !name.starts_with(&format!("{}.stale-", volume.name))
                && copy.mirror.as_ref().is_some_and(|other| other.id == device.id)
        })
    };

    let is_taken = is_recorded || is_reported();
    (device.id.parse::<VolumeId>().is_ok() && !is_taken).then_some(device)
}

/// Checks that the copy on `node` can be adopted, and returns the mirror with which it then runs
/// alone. Returns `None` if the copy is not on a replicated block device.
pub(super) fn mirror_for_adoption(
    store: &Store,
    volume: &Volume,
    node: &Node,
    context: &mut Context<'_>,
) -> Result<Option<VolumeMirror>, VolumeError> {
    let recorded = volume.mirror.as_ref().filter(|_| is_member(volume, node));
    let Some(device) = recorded.or_else(|| reported_device(store, volume, node)) else {
        return Ok(None);
    };

    check_usable(volume, node, device, recorded.is_some())?;
    Ok(Some(standalone_mirror(volume, node, device, context)))
}

/// Checks that `node` can serve its copy on `device`. `is_recorded` says whether the device comes
/// from the volume's record, rather than only from the node's report.
fn check_usable(
    volume: &Volume,
    node: &Node,
    device: &VolumeMirror,
    is_recorded: bool,
) -> Result<(), VolumeError> {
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
    if report.is_some_and(|report| report.stalled) {
        return unusable("its disk has stalled");
    }
    let is_inconsistent = report.is_some_and(|report| report.disk() == MirrorDisk::Inconsistent)
        || node.copy(&volume.name).is_some_and(|copy| copy.inconsistent);
    let is_in_first_sync =
        volume.standby() == Some(node.id) && device.standby.iter().any(|standby| standby.first);
    if is_inconsistent || is_in_first_sync {
        return unusable("the copy is incomplete");
    }
    // A node attaches nothing for a restored record.
    let can_attach = report.is_some_and(|report| report.is_attached() || device.restored);
    if is_recorded && !can_attach {
        return unusable("the node cannot attach the copy");
    }
    Ok(())
}

/// Builds the mirror in which the copy on `node` is the primary and has no standby.
fn standalone_mirror(
    volume: &Volume,
    node: &Node,
    device: &VolumeMirror,
    context: &mut Context<'_>,
) -> VolumeMirror {
    let report = node.status.mirrors.get(&device.id);

    // The clock orders this epoch after those that only an absent node knows.
    let now = context.now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let known_epoch = device.epoch.max(report.map_or(0, |report| report.epoch)).min(MAX_EPOCH);

    // With a random count that no copy has seen, the next standby starts from nothing. 0 means that
    // the mirror never had a standby, so the top bit is cleared to keep increments from wrapping.
    let random_31_bits = context.bits() as u32 >> 1;
    let standby_count = random_31_bits.max(1);

    let has_failed_in_resync = volume.node == Some(node.id)
        && !choice::is_admitted(device)
        && report.is_some_and(|report| report.detached);

    VolumeMirror {
        id: device.id.clone(),
        state: MirrorState::Standalone.into(),
        epoch: (known_epoch + 1).max(u64::try_from(now).unwrap_or(0)).max(MIN_ADOPTED_EPOCH),
        size_bytes: device.size_bytes.max(report.map_or(0, |report| report.size_bytes)),
        standby_count,
        forced: true,
        primary_unreadable: has_failed_in_resync,
        degraded_at: volume.standby().map(|_| context.stamp()),
        reason: format!("an operator adopted the copy on {}", node.spec.name),
        ..VolumeMirror::default()
    }
}

/// Returns `volume` and the volumes that are used with it, unless `node` already serves them.
fn affected(store: &Store, volume: &Volume, node: &Node) -> Vec<Arc<Volume>> {
    let mut all = group::closure(store, &[Arc::new(volume.clone())]);
    all.retain(|member| {
        let is_served = || member.node == Some(node.id) && is_serving(store, member);
        is_member(member, node) && !is_served()
    });
    all
}

/// Makes `node`, which [is a member](is_member), the only primary of `volume` and of the volumes
/// that are used with it, or records the [choice](is_choice) of its copy. Returns the record of
/// `volume`.
pub(super) fn adopt(
    store: &Store,
    mut volume: Volume,
    node: &Node,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Volume, VolumeError> {
    if is_choice(store, &volume, node) {
        difference::trust(&mut volume, node);
        changes.update(context, volume.clone());
        return Ok(volume);
    }

    if volume.node != Some(node.id) && is_serving(store, &volume) {
        check_primary_may_give_way(store, &volume, node)?;
    }

    for old in affected(store, &volume, node) {
        let mut new = old.clone_without_operation(store)?;
        let mirror = mirror_for_adoption(store, &old, node, context)?;
        // A new identity supersedes the other copy, even if that has been promoted meanwhile.
        new.relocate(node, old.next_copy_id(node, context), VolumeState::Adopting);
        new.mirror = mirror;
        data_time::record(&mut new, data_time::of_copy(&old, node));
        if new.id == volume.id {
            volume = new.clone();
        }
        changes.update(context, new);
    }
    Ok(volume)
}

/// Checks that a working primary may be given up for the standby on `node`, which is not in sync.
/// That is so only if the copies differ, because the standby may then have the only intact blocks.
/// The users must have stopped, because nothing fences a primary that runs alone.
fn check_primary_may_give_way(
    store: &Store,
    volume: &Volume,
    node: &Node,
) -> Result<(), VolumeError> {
    let name = volume.name.clone();
    let node = node.shell_safe_name();
    if !difference::awaits_choice(volume) {
        return Err(VolumeError::PrimaryRuns { name, node });
    }

    let members = group::closure(store, &[Arc::new(volume.clone())]);
    if !group::users(store, &members).is_empty() {
        return Err(VolumeError::StandbyBehind { name, node });
    }
    Ok(())
}

/// Checks that adopting the copy on `node` gives up no data of a mirror, which needs the operator's
/// consent.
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

    let is_primary = volume.node == Some(node.id);
    let other = match is_primary {
        true => mirror.standby.as_ref().map(|standby| standby.node_name.as_str()),
        false => Some(volume.node_name.as_str()),
    };
    if is_choice(store, volume, node) {
        return Err(VolumeError::Loss(describe_choice(volume, node, other)));
    }

    let names: Vec<String> = match is_member(volume, node) {
        true => affected(store, volume, node).iter().map(|member| member.name.clone()).collect(),
        false => vec![volume.name.clone()],
    };
    let is_reverted = report(volume, node).is_some_and(|report| report.reverted);
    let loses_nothing = other.is_none() && !is_reverted;
    if names.is_empty() || loses_nothing {
        return Ok(());
    }

    let lack = describe_lack(volume, mirror, node, is_reverted);
    let loss = format!("the copy of {} on {} {lack}", names.join(", "), node.spec.name);
    Err(VolumeError::Loss(match other {
        Some(other) => format!(
            "{loss} that {other} has; the copy on {other} is kept as a stale copy, and must not be \
             serving clients now"
        ),
        None => loss,
    }))
}

/// Describes which writes the copy on `node` lacks, as a predicate such as "is stale".
fn describe_lack(volume: &Volume, mirror: &VolumeMirror, node: &Node, is_reverted: bool) -> String {
    if is_reverted {
        let text = "is known to be old: its disk has gone back to an earlier state, as after \
                    restoring a snapshot, and may lack writes";
        return text.to_owned();
    }
    if !is_member(volume, node) {
        return "is stale, and lacks the later writes".to_owned();
    }

    let is_primary = volume.node == Some(node.id);
    if let Some(mut since) = mirror.degraded_at
        && !is_primary
        && !mirror.restored
    {
        since.nanos = 0;
        return format!("lacks the writes since about {since}");
    }
    "may lack acknowledged writes".to_owned()
}

/// Describes what choosing the copy on `node` does to the differing copy on `other`.
fn describe_choice(volume: &Volume, node: &Node, other: Option<&str>) -> String {
    let name = &volume.name;
    let chosen = &node.spec.name;
    let other = other.unwrap_or("the standby");
    let restart = match volume.node == Some(node.id) {
        true => String::new(),
        false => format!(", and the services restart on {chosen}"),
    };
    format!(
        "the copies of {name} differ; the differing blocks on {other} are overwritten with those \
         on {chosen}{restart}"
    )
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

#[cfg(test)]
mod tests;
