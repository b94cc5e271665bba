//! The rules that all operations follow for mirrored volumes
//! (docs/internals/mirrors.md#operations).
//!
//! A new copy is staged on a new device, and the old device keeps serving until the commit. A
//! failover or switch never waits for an operation, but ends it.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::{
    MirrorReport, MirrorState, MirrorStatus, NodeState, VolumeMirror, VolumeOperation,
    VolumeOperationKind as Kind, VolumePhase, VolumeProtection,
};

use super::machine::reads_volume;
use super::{OperationError, group, reachable_node};
use crate::clock_random::Context;
use crate::mirror;
use crate::store::{Node, Store, Volume};
use crate::volume::offline::{self, OfflineCopy};

pub(super) fn state(volume: &Volume) -> MirrorState {
    volume.mirror.as_ref().map_or(MirrorState::Unspecified, VolumeMirror::state)
}

/// Returns the devices on which `target` stages the new copies, by volume name. If a volume's
/// primary is lost, any node may receive it.
pub(super) fn new_devices(
    store: &Store,
    volumes: &[Arc<Volume>],
    (kind, target): (Kind, &Node),
    context: &mut Context<'_>,
) -> Result<BTreeMap<String, VolumeMirror>, OperationError> {
    let mut devices = BTreeMap::new();
    if matches!(kind, Kind::Backup | Kind::OfflineBackup | Kind::Switch) {
        return Ok(devices);
    }

    for volume in volumes {
        let mut wanted = (**volume).clone();
        if kind != Kind::Convert {
            wanted.mirror_bytes =
                volume.mirror_bytes.max(store.declared_mirror_bytes(&volume.source));
        }
        if let Some(missing) = mirror::incapability(target)
            && wanted.mirror_bytes > 0
            && volume.standby().is_some()
            && reachable_node(store, volume).is_some()
        {
            let name = wanted.name;
            let node = target.spec.name.clone();
            let reason = format!("cannot hold a mirror: {missing}");
            return Err(OperationError::MirrorTarget { name, node, reason });
        }

        if let Some(device) = mirror::new_device(&wanted, target, context) {
            devices.insert(wanted.name, device);
        }
    }
    Ok(devices)
}

/// Makes the staged device the mirror of a volume whose new copy has just become current.
pub(super) fn commit_device(volume: &mut Volume, operation: &VolumeOperation) {
    if let Some(device) = operation.mirrors.get(&volume.name) {
        volume.mirror_bytes = volume.mirror_bytes.max(device.size_bytes);
        volume.mirror = Some(device.clone());
    }
}

/// Checks that the mirrors are still on the operation's source, and usable if it reads them.
pub(super) fn check_sources(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
) -> Result<(), OperationError> {
    for volume in volumes.iter().filter(|volume| volume.mirror.is_some()) {
        if reachable_node(store, volume)
            .is_some_and(|id| id.to_string() != operation.source_node_id)
        {
            let name = volume.name.clone();
            let node = volume.node_name.clone();
            return Err(OperationError::NewPrimary { name, node });
        }
    }

    let originals =
        operation.originals.values().filter_map(|original| store.volume_by_name(&original.name));
    let read_volumes: &[Arc<Volume>] = if reads_volume(operation.kind()) { volumes } else { &[] };
    for volume in read_volumes.iter().chain(originals) {
        use VolumeProtection::{FailingOver, Switching, Waiting};
        let is_out_of_service = mirror::status(store, volume)
            .is_some_and(|status| matches!(status.protection(), FailingOver | Switching | Waiting));
        if is_out_of_service && !can_read_offline(store, volume, operation.kind()) {
            return Err(not_ready(store, volume));
        }
    }
    Ok(())
}

/// Returns whether an operation of this kind may use the copy of a primary that cannot run DRBD.
fn can_read_offline(store: &Store, volume: &Volume, kind: Kind) -> bool {
    let copy = offline::primary_copy(store, volume);
    match kind {
        Kind::Backup | Kind::OfflineBackup | Kind::Copy => copy.is_some(),
        Kind::Convert | Kind::Move => copy == Some(OfflineCopy::Current),
        Kind::Switch | Kind::Import | Kind::Restore | Kind::Unspecified => false,
    }
}

/// Returns whether the primary can provide its files, but cannot bring a standby up to date.
pub(super) fn cannot_replicate(store: &Store, volume: &Volume) -> bool {
    volume.mirror.as_ref().is_some_and(|mirror| mirror.primary_unreadable)
        || offline::primary_copy(store, volume) == Some(OfflineCopy::Current)
}

pub(super) fn not_ready(store: &Store, volume: &Volume) -> OperationError {
    let message = mirror::status(store, volume).map(|status| status.message);
    let last_change = || volume.mirror.iter().map(|mirror| mirror.reason.as_str()).collect();
    let reason = message.filter(|text| !text.is_empty()).unwrap_or_else(last_change);
    OperationError::MirrorNotReady { name: volume.name.clone(), reason }
}

/// Returns whether the volume has a standby that is up to date or can be expected to catch up.
pub(super) fn has_working_standby(store: &Store, volume: &Volume) -> bool {
    let node = volume.standby().and_then(|id| store.node(id));
    let node =
        node.filter(|node| node.status.state() == NodeState::Ready && !node.is_shutting_down());
    let Some((node, mirror)) = node.zip(volume.mirror.as_ref()) else { return false };

    let report = node.status.mirrors.get(&mirror.id);
    let lacks_storage = mirror.state() == MirrorState::Standalone
        && report.is_some_and(|report| !report.error.is_empty());
    let has_failed = mirror.standby.as_ref().is_some_and(|standby| standby.failures > 0);
    report.is_some_and(MirrorReport::is_connected) || !(lacks_storage || has_failed)
}

/// Returns whether a new device is not protected yet, but can be expected to become so.
pub(super) fn expects_protection(store: &Store, volume: &Arc<Volume>) -> bool {
    if !matches!(state(volume), MirrorState::Standalone | MirrorState::Syncing) {
        return false;
    }
    if volume.standby().is_some() {
        return has_working_standby(store, volume);
    }
    let members = group::closure(store, std::slice::from_ref(volume));
    mirror::obstacle(store).is_none()
        && store.nodes().any(|node| mirror::standby_refusal(store, &members, node).is_none())
}

/// Describes the least advanced mirror, if the operation is waiting for a standby.
pub(super) fn awaited_status(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
) -> Option<MirrorStatus> {
    let is_awaited = |volume: &&Arc<Volume>| match (operation.phase(), operation.kind()) {
        (VolumePhase::Online, Kind::Switch) => {
            !mirror::is_protected(store, volume)
                || volume.standby() != operation.target_node_id.parse().ok()
        }
        (VolumePhase::Committed, _) => {
            operation.awaits_protection
                && operation.step_done
                && !mirror::is_protected(store, volume)
        }
        _ => false,
    };
    let all = volumes.iter().filter(is_awaited).filter_map(|volume| mirror::status(store, volume));
    all.min_by_key(|status| status.resync_percent)
}
