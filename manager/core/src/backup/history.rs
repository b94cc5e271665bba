//! Tracks whose data a volume's snapshots hold.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_proto::v1::BackupJob;
use shoal_proto::volume::copy_id;

use super::continuous::base_mark;
use crate::backup_policy;
use crate::store::{Store, Volume};
use crate::volume_operation::backup_status::repository;

/// Returns when the data of `history` became the volume's. Log that earlier data has gained since then
/// comes from a node that had not learned of it, and belongs to no restorable time.
pub(crate) fn start_of(history: &str) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(copy_id::generation(history))
}

/// Adds to a job whose data its snapshots hold.
pub(super) fn stamp_owner(store: &Store, volume: &Volume, job: &mut BackupJob) {
    store.instance().clone_into(&mut job.instance);
    volume.history().clone_into(&mut job.history);
    job.restored = volume.backup.restored;
    job.revisions = revisions(store, volume);
}

/// Adds the owner and the purpose of the snapshot to a job that already has its policy.
pub(crate) fn stamp(store: &Store, volume: &Volume, job: &mut BackupJob) {
    stamp_owner(store, volume, job);
    job.wal_base = job.policy.as_ref().and_then(|policy| base_mark(store, volume, policy));
    super::run::stamp(store, job);

    let usual =
        backup_policy::effective(store, volume, None).ok().and_then(|policy| policy.repository);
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

/// Returns whether a deploy lies between `store` and a snapshot that is tagged with `tagged`
/// revisions. It may have migrated the data.
pub(crate) fn is_of_other_revision(store: &Store, volume: &Volume, tagged: &str) -> bool {
    !tagged.is_empty() && tagged != revisions(store, volume)
}
