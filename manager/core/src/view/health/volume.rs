//! Judges a volume.

use shoal_proto::v1::{
    HealthLevel, HealthState, HealthVerdict, MirrorStatus, NodeState, VolumePhase,
    VolumeProtection, VolumeState,
};

use super::verdict;
use crate::store::{Store, Volume};

pub(in crate::view) fn judge(
    store: &Store,
    volume: &Volume,
    mirror: Option<&MirrorStatus>,
) -> HealthVerdict {
    let running = volume.running_operation();
    let remark = running.map(|operation| format!("{} in progress", operation.kind()));
    match (state(store, volume, mirror), remark) {
        (HealthState::Ready | HealthState::BackupFailed, Some(label)) => {
            HealthVerdict { label, ..verdict(HealthState::Busy) }
        }
        // Unlike a pending task, a volume that has no data yet is no problem.
        (HealthState::Pending, remark) => {
            let level =
                if remark.is_some() { HealthLevel::Changing } else { HealthLevel::Inactive };
            let remark = remark.unwrap_or_default();
            HealthVerdict { level: level.into(), remark, ..verdict(HealthState::Pending) }
        }
        (state, remark) => HealthVerdict { remark: remark.unwrap_or_default(), ..verdict(state) },
    }
}

fn state(store: &Store, volume: &Volume, mirror: Option<&MirrorStatus>) -> HealthState {
    let node = volume.node.and_then(|id| store.node(id)).map(|node| node.status.state());
    // Shared storage does not depend on the node that has used it last.
    let needs_node = !volume.storage.shared;
    let has_failed =
        volume.operation.as_ref().is_some_and(|last| last.phase() == VolumePhase::Failed);
    let is_waiting = mirror.is_some_and(|mirror| mirror.protection() == VolumeProtection::Waiting);
    let is_damaged = mirror.is_some_and(|mirror| !mirror.filesystem_problem.is_empty());

    match volume.state {
        VolumeState::Removed => HealthState::Deleted,
        VolumeState::New if node.is_none() && has_failed => HealthState::Failed,
        VolumeState::New | VolumeState::Reset | VolumeState::Adopting => HealthState::Pending,
        VolumeState::Ready if needs_node && node.is_none() => HealthState::NodeRemoved,
        VolumeState::Ready if needs_node && node != Some(NodeState::Ready) => {
            HealthState::Unreachable
        }
        VolumeState::Ready if is_waiting => HealthState::Unavailable,
        VolumeState::Ready if is_damaged => HealthState::FilesystemProblem,
        VolumeState::Ready if !volume.backup.error.is_empty() => HealthState::BackupFailed,
        VolumeState::Ready => HealthState::Ready,
    }
}
