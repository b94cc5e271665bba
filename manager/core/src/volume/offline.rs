//! Recognizes the mirrors whose primary cannot run DRBD, but can still read its copy.
//!
//! Such a node has no device, and reports the disk state and the position from the copy's metadata.
//! A standby that can take over does so. Otherwise the leader chooses the newer copy as after any
//! interruption, once both nodes have reported.

use shoal_proto::v1::{MirrorDisk, MirrorReport, MirrorState, NodeState};

use crate::store::{Store, Volume};

/// The state of a primary's copy that can be read only without DRBD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OfflineCopy {
    /// The copy has every acknowledged write, so its files may replace the mirror.
    Current,
    /// The standby may have later writes. The copy is good for a backup, which gives up no data.
    Unconfirmed,
}

/// Returns whether `report` describes a stored copy that has no device.
pub(crate) fn is_offline(report: &MirrorReport) -> bool {
    report.is_attached() && report.attachment_id.is_empty() && !report.error.is_empty()
}

/// Describes the copy of the volume's primary, if it is offline and not known to be unusable.
pub(crate) fn primary_copy(store: &Store, volume: &Volume) -> Option<OfflineCopy> {
    let mirror = volume.mirror.as_ref().filter(|mirror| !mirror.restored)?;
    let node = store.node(volume.node?).filter(|node| node.status.state() == NodeState::Ready)?;
    let report = node.status.mirrors.get(&mirror.id).filter(|report| is_offline(report))?;

    match mirror.state() {
        _ if report.reverted || report.disk() == MirrorDisk::Inconsistent => None,
        MirrorState::Standalone => Some(OfflineCopy::Current),
        MirrorState::Syncing | MirrorState::Protected => Some(OfflineCopy::Unconfirmed),
        MirrorState::FailingOver | MirrorState::Switching | MirrorState::Unspecified => None,
    }
}

/// Lists the commands that work on an offline primary, as a further choice in a sentence.
pub(super) fn choices(store: &Store, volume: &Volume) -> Option<String> {
    let name = &volume.name;
    let save = format!(
        "download the files (\"ctl volume export {name}\") or back them up (\"ctl volume backup \
         {name}\")"
    );

    Some(match primary_copy(store, volume)? {
        OfflineCopy::Unconfirmed => save,
        OfflineCopy::Current => format!(
            "{save}, or run without a mirror by deleting x-shoal-mirror and accepting that when \
             you deploy (--remove-mirrors)"
        ),
    })
}
