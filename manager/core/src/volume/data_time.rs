//! Determines the time of the data that replaces a volume's data. The orchestrator runs the one-shot
//! services again that have completed since.

use shoal_proto::Timestamp;
use shoal_proto::v1::{VolumeOperation, VolumeOperationKind};

use crate::store::{Node, Volume};

/// The time of data that is empty or of unknown age. It precedes every completion.
pub(crate) const UNKNOWN: Timestamp = Timestamp { seconds: 0, nanos: 0 };

/// Returns the time of the data that `operation` gives to `volume`, or `None` if the data stays the
/// same or comes with its own revision.
pub(crate) fn of_operation(volume: &Volume, operation: &VolumeOperation) -> Option<Timestamp> {
    match operation.kind() {
        VolumeOperationKind::Import => Some(UNKNOWN),
        VolumeOperationKind::Restore => operation.job(&volume.name)?.data_time,
        _ => None,
    }
}

/// Returns the time of the copy on `node`, or `None` if it continues the volume's current data.
pub(crate) fn of_copy(volume: &Volume, node: &Node) -> Option<Timestamp> {
    if volume.node == Some(node.id) {
        let copy = node.copy(&volume.name).filter(|_| !volume.is_path())?;
        (copy.copy_id != volume.copy_id).then_some(UNKNOWN)
    } else if volume.standby() == Some(node.id) {
        volume.mirror.as_ref()?.degraded_at
    } else {
        let node_id = node.id.to_string();
        let stale = volume.stale_copies.iter().find(|stale| stale.node_id == node_id);
        Some(stale.and_then(|stale| stale.superseded_at).unwrap_or(UNKNOWN))
    }
}

/// Records the time of the data that `volume` has just received, and forgets the previous rerun.
pub(crate) fn record(volume: &mut Volume, time: Option<Timestamp>) {
    volume.backup.rewound_to = time;
    volume.backup.rerun_services.clear();
}
