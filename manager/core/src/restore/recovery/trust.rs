//! Keeps a recovery to the snapshots that the restored state has recorded, unless the operator
//! chooses the newer ones. Any node of the original cluster could have forged those.

use std::time::SystemTime;

use shoal_proto::v1::{
    ClusterRecovery, RecoveredVolume, RecoveredVolumeState as State, SnapshotChoice, SnapshotDoubt,
    VolumeSnapshot,
};

use super::volumes::{SnapshotConflict, choose_snapshot, is_known};
use crate::backup::record;
use crate::store::Store;

/// Marks the untrusted snapshots in a volume's repository at `location`. A state that has no record
/// of the repository knows only the volume's last snapshot.
pub fn mark_snapshots(
    store: &Store,
    entry: &RecoveredVolume,
    location: &str,
    snapshots: &mut [VolumeSnapshot],
    now: SystemTime,
) {
    let has_record = record::mark_snapshots(store, location, snapshots, now);
    for snapshot in snapshots {
        if is_known(entry, snapshot) {
            snapshot.set_doubt(SnapshotDoubt::Unspecified);
        } else if !has_record && snapshot.is_trusted() {
            snapshot.set_doubt(SnapshotDoubt::Unrecorded);
        }
    }
}

/// Works like [`choose_snapshot`], but takes an unrecorded snapshot only if `choice` says so, and
/// never a future snapshot.
pub fn choose_trusted_snapshot(
    store: &Store,
    recovery: &ClusterRecovery,
    entry: &mut RecoveredVolume,
    mut snapshots: Vec<VolumeSnapshot>,
    choice: SnapshotChoice,
) -> Option<SnapshotConflict> {
    snapshots.retain(|snapshot| snapshot.doubt() != SnapshotDoubt::Future);
    let mut newest = entry.clone();
    let conflict = choose_snapshot(store, recovery, &mut newest, &snapshots);

    let is_unrecorded = snapshots
        .iter()
        .any(|snapshot| snapshot.id == newest.snapshot_id && !snapshot.is_trusted());
    if !is_unrecorded || choice == SnapshotChoice::Newest {
        *entry = newest;
        return conflict;
    }

    snapshots.retain(VolumeSnapshot::is_trusted);
    let recorded_conflict = choose_snapshot(store, recovery, entry, &snapshots);
    if newest.state() != State::Pending {
        return recorded_conflict;
    }

    let id = &newest.snapshot_id;
    add_message(entry, &format!("the unrecorded snapshot {id:.8} needs \"--snapshots newest\""));
    match choice {
        SnapshotChoice::Unspecified => Some(SnapshotConflict::Unrecorded),
        _ => recorded_conflict.or(conflict.filter(|found| *found == SnapshotConflict::NewerBackup)),
    }
}

/// Appends `text` to the message of `entry`.
pub(super) fn add_message(entry: &mut RecoveredVolume, text: &str) {
    if !entry.message.is_empty() {
        entry.message.push_str("; ");
    }
    entry.message.push_str(text);
}
