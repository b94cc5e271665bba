//! Moves mirrored volumes by exchanging the roles of their copies.
//!
//! The target catches up as the standby (online), the users stop (stopping), and [`crate::mirror`]
//! exchanges the roles (offline). The operation has succeeded as soon as the target is the primary.

use std::sync::Arc;

use shoal_proto::v1::{MirrorState, VolumeOperation, VolumeOperationKind, VolumePhase};

use super::{OperationError, mirrored};
use crate::mirror;
use crate::store::{Node, Store, Volume};
use crate::volume::device::is_failing_over;

/// Returns the records with which a switch to `target` starts, or `None` if the files must be copied.
pub(super) fn prepare(
    store: &Store,
    volumes: &[Arc<Volume>],
    target: &Node,
    force: bool,
) -> Result<Option<Vec<Arc<Volume>>>, OperationError> {
    if let Some(volume) = volumes.iter().find(|volume| mirror::awaits_choice(volume)) {
        return Err(mirrored::not_ready(store, volume));
    }

    let must_copy =
        |volume: &Arc<Volume>| volume.mirror.is_none() || mirrored::cannot_replicate(store, volume);
    if volumes.iter().any(must_copy) {
        return Ok(None);
    }

    if volumes.iter().all(|volume| volume.standby() == Some(target.id)) {
        check_standby(store, volumes, target)?;
        return Ok(Some(volumes.to_vec()));
    }

    let node = target.spec.name.clone();
    let paired = volumes.iter().find(|volume| volume.standby().is_some());
    match (paired, mirror::standby_refusal(store, volumes, target)) {
        (Some(volume), Some(reason)) => {
            return Err(OperationError::MirrorTarget { name: volume.name.clone(), node, reason });
        }
        (None, refusal) if refusal.is_some() || mirror::obstacle(store).is_some() => {
            return Ok(None);
        }
        _ => {}
    }

    if let Some(volume) =
        volumes.iter().find(|volume| !force && mirror::is_protected(store, volume))
    {
        let standby = volume.standby().and_then(|id| store.node(id));
        let standby = standby.map(|node| node.shell_safe_name()).unwrap_or_default();
        return Err(OperationError::ProtectionLapses { name: volume.name.clone(), node, standby });
    }

    let prepared = volumes.iter().map(|volume| {
        let mut volume = (**volume).clone();
        mirror::set_standby(&mut volume, target);
        Arc::new(volume)
    });
    Ok(Some(prepared.collect()))
}

/// Checks that `target`, the standby of all volumes, works and is prepared to run their users.
fn check_standby(
    store: &Store,
    volumes: &[Arc<Volume>],
    target: &Node,
) -> Result<(), OperationError> {
    if let Some((volume, reason)) = volumes.first().zip(mirror::unprepared(volumes, target)) {
        let name = volume.name.clone();
        let node = target.spec.name.clone();
        return Err(OperationError::MirrorTarget { name, node, reason });
    }

    match volumes.iter().find(|volume| !mirrored::has_working_standby(store, volume)) {
        Some(volume) => Err(mirrored::not_ready(store, volume)),
        None => Ok(()),
    }
}

/// Returns whether `operation` is a switch whose target has become the primary, even by a failover.
pub(super) fn has_arrived(volumes: &[Arc<Volume>], operation: &VolumeOperation) -> bool {
    operation.kind() == VolumeOperationKind::Switch
        && volumes.iter().all(|volume| volume.node == operation.target_node_id.parse().ok())
}

/// Returns whether `operation` is a switch whose volumes are exchanging their roles.
pub(super) fn is_exchanging(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
) -> bool {
    operation.kind() == VolumeOperationKind::Switch
        && volumes.iter().any(|volume| {
            mirrored::state(volume) == MirrorState::Switching || is_failing_over(store, volume)
        })
}

/// Returns whether `target` can take over all volumes, or why the switch must be abandoned. The
/// roles must not [be changing](is_exchanging).
pub(super) fn is_ready(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
    target: &Node,
) -> Result<bool, OperationError> {
    let mut is_ready = true;
    for volume in volumes {
        let is_standby = volume.standby() == Some(target.id);
        let can_switch = is_standby && mirror::can_switch(store, volume);
        let may_continue = match operation.phase() {
            VolumePhase::Online if is_standby => mirrored::has_working_standby(store, volume),
            VolumePhase::Online => volume
                .mirror
                .iter()
                .any(|mirror| mirror.next_standby_id == operation.target_node_id),
            // The users must not stay stopped during a resync.
            VolumePhase::Stopping => can_switch,
            _ => false,
        };
        let is_separated = mirrored::state(volume) == MirrorState::FailingOver;
        if !may_continue || is_separated || mirror::awaits_choice(volume) {
            return Err(mirrored::not_ready(store, volume));
        }
        is_ready &= can_switch;
    }
    Ok(is_ready)
}
