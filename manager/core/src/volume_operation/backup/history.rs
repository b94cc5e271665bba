//! Tracks whose data a volume's snapshots hold, and records the results of its backups.

use std::collections::BTreeSet;

use shoal_proto::v1::{
    BackupJob, BackupRepository, BackupSkip, VolumeOperation, VolumeOperationKind as Kind,
    VolumeSnapshot, VolumeState,
};

use super::{policy, record_attempt};
use crate::clock_random::Context;
use crate::store::{Node, Store, Volume};

/// Number of repositories of manual backups that a volume's record remembers.
const MAX_MANUAL_REPOSITORIES: usize = 3;

/// Adds the owner of the snapshot to a job that already has its policy.
pub(crate) fn stamp(store: &Store, volume: &Volume, job: &mut BackupJob) {
    store.instance().clone_into(&mut job.instance);
    volume.history().clone_into(&mut job.history);
    job.restored = volume.backup.restored;
    job.revisions = revisions(store, volume);
    super::run::stamp(store, job);

    let usual = policy::effective(store, volume, None).ok().and_then(|policy| policy.repository);
    job.manual =
        repository(job).map(|used| &used.location) != usual.as_ref().map(|usual| &usual.location);
}

fn revisions(store: &Store, volume: &Volume) -> String {
    let stacks =
        volume.services().filter_map(|name| store.stack(store.service_by_name(name)?.stack?));
    let all: BTreeSet<_> =
        stacks.map(|stack| format!("{}:{}", stack.spec.name, stack.revision)).collect();
    Vec::from_iter(all).join(" ")
}

/// Returns whether a deploy lies between `store` and `snapshot`. It may have migrated the data.
pub(crate) fn is_of_other_revision(
    store: &Store,
    volume: &Volume,
    snapshot: &VolumeSnapshot,
) -> bool {
    !snapshot.revisions.is_empty() && snapshot.revisions != revisions(store, volume)
}

fn repository(job: &BackupJob) -> Option<&BackupRepository> {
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
    volume.relocate(target, volume.next_copy_id(target, context), VolumeState::Ready);
    volume.backup.history = history;
    volume.backup.restored = restored;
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

#[cfg(test)]
mod tests {

    use super::*;
    use crate::testing::{Cluster, node};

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
