//! Brings the databases of a recovery to the end of their saved log.

use shoal_proto::v1::{
    ClusterRecovery, RecoveredVolume, RecoveredVolumeState as State, RecoveryMode, SnapshotChoice,
    VolumeSnapshot,
};

use super::volumes::{SnapshotConflict, record};
use crate::backup::history::is_of_other_revision;
use crate::backup_policy;
use crate::restore::replay::{Archive, ReplayError};
use crate::store::Store;

/// Returns whether the volume's log is replayed on its chosen snapshot. It is not if the operator has
/// chosen a backup, or trusts only what the restored state has recorded.
#[must_use]
pub fn replays_log(
    store: &Store,
    recovery: &ClusterRecovery,
    entry: &RecoveredVolume,
    choice: SnapshotChoice,
) -> bool {
    let declared =
        record(store, entry).and_then(|volume| backup_policy::declared_for(store, volume));
    declared.is_some_and(|(_, policy)| policy.is_continuous())
        && entry.state() == State::Pending
        && !recovery.point_in_time
        && choice != SnapshotChoice::Recorded
}

/// Adds the log that continues the entry's snapshot. `snapshots` and `log` are the listings of the
/// volume's two repositories.
///
/// # Errors
///
/// Fails if a part of the log is missing, or no service can replay it.
pub fn choose_log(
    store: &Store,
    recovery: &ClusterRecovery,
    entry: &mut RecoveredVolume,
    (snapshots, log): (Vec<VolumeSnapshot>, &[VolumeSnapshot]),
) -> Result<Option<SnapshotConflict>, ReplayError> {
    let Some(volume) = record(store, entry) else { return Ok(None) };
    let archive = Archive::new((&volume.name, Some(volume)), store, snapshots, log);
    let latest = archive.snapshots().iter().find(|snapshot| snapshot.id == entry.snapshot_id);
    let Some(chosen) = latest.map(|latest| archive.to_end(latest)).transpose()?.flatten() else {
        return Ok(None);
    };

    let specs = store.services().map(|service| &*service.spec);
    entry.replay_service = chosen.service(specs, &volume.source)?.to_owned();
    entry.snapshot_id = chosen.base.id;
    entry.snapshot_at = chosen.base.created_at;
    entry.replay = Some(chosen.plan);

    if !is_of_other_revision(store, volume, &chosen.revisions) {
        return Ok(None);
    }
    "its log has the changes of a later deploy; repeat that deploy".clone_into(&mut entry.message);
    // Nothing depends on the result of a drill.
    Ok((recovery.mode() == RecoveryMode::Resume).then_some(SnapshotConflict::LaterDeploy))
}
