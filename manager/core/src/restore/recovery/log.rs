//! Brings the databases of a recovery to the end of their saved log.

use shoal_proto::v1::{
    ClusterRecovery, RecoveredVolume, RecoveredVolumeState as State, RecoveryMode, SnapshotChoice,
    VolumeSnapshot, WalSigner,
};

use super::trust::add_message;
use super::volumes::{SnapshotConflict, record};
use crate::backup::history::is_of_other_revision;
use crate::backup::record::wal_signers;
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

/// The listings of a volume's two repositories.
#[derive(Debug, Clone, Copy)]
pub struct Listings<'a> {
    /// The location of the volume's own repository.
    pub location: &'a str,
    /// The volume's snapshots with their marks, oldest first.
    pub snapshots: &'a [VolumeSnapshot],
    /// The snapshots of its log.
    pub log: &'a [VolumeSnapshot],
}

/// Adds the log that continues the entry's snapshot. The restored state lacks the keys that the
/// volume's nodes have used since its backup, so their log is added only if `choice` says so.
///
/// # Errors
///
/// Fails if a part of the log is missing, or no service can replay it.
pub fn choose_log(
    store: &Store,
    recovery: &ClusterRecovery,
    entry: &mut RecoveredVolume,
    Listings { location, snapshots, log }: Listings<'_>,
    choice: SnapshotChoice,
) -> Result<Option<SnapshotConflict>, ReplayError> {
    let Some(volume) = record(store, entry) else { return Ok(None) };
    let Some(latest) = snapshots.iter().find(|snapshot| snapshot.id == entry.snapshot_id) else {
        return Ok(None);
    };
    let replay_with = |signers: &[WalSigner]| {
        let named = (volume.name.as_str(), Some(&**volume));
        Archive::new(named, store, snapshots.to_vec(), (log, signers)).to_end(latest)
    };

    let newest = replay_with(&[]);
    let newest_end = newest.iter().flatten().next().map(|replay| replay.plan.end);
    let has_gap = newest.is_err();
    let chosen = match choice {
        SnapshotChoice::Newest => newest?,
        _ => replay_with(&wal_signers(store, location, snapshots))?,
    };
    if has_gap {
        add_message(entry, "later log is left out, because it has a gap and an unknown signer");
    }
    let omits_log = chosen.as_ref().map(|replay| replay.plan.end) < newest_end;
    if omits_log {
        add_message(entry, "the end of its log needs \"--snapshots newest\"");
    }
    let omission = omits_log.then_some(SnapshotConflict::Unrecorded);
    let Some(chosen) = chosen else { return Ok(omission) };

    let specs = store.services().map(|service| &*service.spec);
    entry.replay_service = chosen.service(specs, &volume.source)?.to_owned();
    entry.snapshot_id = chosen.base.id;
    entry.snapshot_at = chosen.base.created_at;
    entry.replay = Some(chosen.plan);

    if !is_of_other_revision(store, volume, &chosen.revisions) {
        return Ok(omission);
    }
    add_message(entry, "its log has the changes of a later deploy; repeat that deploy");
    // Nothing depends on the result of a drill.
    let is_resume = recovery.mode() == RecoveryMode::Resume;
    Ok(omission.or(is_resume.then_some(SnapshotConflict::LaterDeploy)))
}
