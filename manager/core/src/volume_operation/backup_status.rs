//! Updates the backup status in a volume's record when an operation commits or ends.

use shoal_proto::v1::{
    BackupJob, BackupRepository, BackupSkip, BackupStatus, RecordedSnapshotState, VolumeOperation,
    VolumeOperationKind as Kind, VolumeState,
};

use crate::clock_random::Context;
use crate::store::{Node, Store, Volume};

/// Number of repositories of manual backups that a volume's record remembers.
const MAX_MANUAL_REPOSITORIES: usize = 3;

pub(crate) fn repository(job: &BackupJob) -> Option<&BackupRepository> {
    job.policy.as_ref()?.repository.as_ref()
}

/// Makes the copy current that an operation has created on `target`. Only a move or a conversion
/// continues the history of the previous copy.
pub(crate) fn commit_copy(
    volume: &mut Volume,
    target: &Node,
    kind: Kind,
    context: &mut Context<'_>,
) {
    let (history, restored) = match kind {
        Kind::Move | Kind::Convert => (volume.history().to_owned(), volume.backup.restored),
        _ => (String::new(), kind == Kind::Restore),
    };
    volume.record_replacement(kind, target, context);
    volume.relocate(target, volume.next_copy_id(target, context), VolumeState::Ready);
    volume.backup.history = history;
    volume.backup.restored = restored;
}

/// Gives a record without a backup the last snapshot of the repository that `operation` restores it
/// from. A volume that was deleted has lost its record, but not its snapshots.
pub(crate) fn recall_last_backup(store: &Store, volume: &mut Volume, operation: &VolumeOperation) {
    if volume.backup.succeeded_at.is_some() {
        return;
    }
    let source = operation.job(&volume.name).and_then(repository);
    let record = source.and_then(|source| store.snapshot_record(&source.location));
    let Some(record) = record.filter(|record| record.state.name == volume.unique_name()) else {
        return;
    };

    let mut snapshots = record.state.snapshots.iter();
    if let Some(last) = snapshots.rfind(|entry| entry.state() == RecordedSnapshotState::Unspecified)
    {
        volume.backup.succeeded_at = last.created_at;
        volume.backup.snapshot_id.clone_from(&last.id);
    }
}

/// Updates a volume's backup status if `operation` is a backup that has just ended.
pub(crate) fn record_result(
    volume: &mut Volume,
    operation: &VolumeOperation,
    context: &Context<'_>,
) {
    if !operation.is_backup() || operation.is_running() {
        return;
    }
    let status = &mut volume.backup;
    // An operation that failed may have saved some of its volumes.
    let Some(result) = operation.result(&volume.name) else {
        return record_attempt(status, operation.error.clone(), context);
    };

    record_attempt(status, String::new(), context);
    status.too_large = result.skip() == BackupSkip::TooLarge;
    if result.skip() != BackupSkip::Unspecified {
        return;
    }

    status.succeeded_at = operation.started_at;
    status.snapshot_id.clone_from(&result.snapshot_id);
    status.warning = result.warnings.join("; ");

    status.result = Some(result);
    let job = operation.job(&volume.name);
    if let Some(manual) = job.filter(|job| job.manual).and_then(repository) {
        // Remember the location as the user gave it, without the volume's name.
        let parent = manual.location.rsplit_once('/').map(|(parent, _)| parent);
        let location = parent.filter(|parent| !parent.is_empty()).unwrap_or("/").to_owned();
        let known = &mut status.manual_repositories;
        known.retain(|other| other.location != location);
        known.insert(0, BackupRepository { location, ..manual.clone() });
        known.truncate(MAX_MANUAL_REPOSITORIES);
    }
}

/// Makes a volume's schedule disregard the times since the last backup that has ended by itself.
pub(crate) fn make_due_again(status: &mut BackupStatus) {
    let previous = status.attempted_at.unwrap_or_default();
    status.scheduled_at = status.scheduled_at.map(|_| previous);
}

pub(crate) fn record_attempt(status: &mut BackupStatus, error: String, context: &Context<'_>) {
    status.attempted_at = Some(context.stamp());
    status.error = error;
    status.warning.clear();
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::testing::{Cluster, node};

    #[test]
    fn record_tells_what_has_replaced_each_copy() {
        Cluster::default().commit(|_, context, _| {
            let mut volume = Volume::new("data", context);
            commit_copy(&mut volume, &node(1), Kind::Import, context);
            let first = volume.copy_id.clone();
            commit_copy(&mut volume, &node(2), Kind::Move, context);

            let [replacement] = &volume.replacements[..] else { panic!("{volume:?}") };
            assert_eq!((&replacement.copy_id, replacement.operation()), (&first, Kind::Move));
            assert_eq!(replacement.node_name, "node-2");
            assert_eq!(replacement.replaced_at, Some(context.stamp()));
        });
    }

    #[test]
    fn only_a_move_continues_a_history() {
        let mut cluster = Cluster::default();
        cluster.commit(|_, context, _| {
            let mut volume = Volume::new("data", context);
            for (kind, restored) in [
                (Kind::Move, false),
                (Kind::Import, false),
                (Kind::Restore, true),
                (Kind::Move, true),
                (Kind::Move, true),
            ] {
                let before = volume.history().to_owned();
                commit_copy(&mut volume, &node(1), kind, context);
                assert_eq!(volume.history() == before, kind == Kind::Move);
                assert_eq!(volume.backup.restored, restored);
            }
            volume.detach(VolumeState::Reset, context);
            assert!(volume.history() == volume.copy_id && !volume.backup.restored);
        });
    }
}
