//! Marks the snapshots of a listing that must not be chosen by default.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{BackupSummary, SnapshotDoubt, VolumeSnapshot};

use super::{ID_DIGITS, recorded_id};
use crate::store::{SnapshotRecord, Store};

/// How far a snapshot's date may be ahead of the reader's clock.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(15 * 60);

pub(super) fn time_of(date: Option<Timestamp>) -> SystemTime {
    system_time(&date.unwrap_or_default())
}

pub(super) fn is_future(date: Option<Timestamp>, now: SystemTime) -> bool {
    time_of(date) > now + MAX_CLOCK_SKEW
}

/// Returns the record that applies to the repository at `location`, which has the snapshots `listed`.
///
/// A location without a record may hold a copy of a recorded repository with the same name. That is
/// assumed if they share a snapshot, or if the cluster has been restored since the record was written.
pub(super) fn applicable_record<'a>(
    store: &'a Store,
    location: &str,
    listed: &BTreeSet<&str>,
) -> Option<&'a SnapshotRecord> {
    // The signers of a log are recorded before the first listing.
    let is_listed =
        |own: &&Arc<SnapshotRecord>| !own.state.outdated || !own.state.snapshots.is_empty();
    if let Some(own) = store.snapshot_record(location).filter(is_listed) {
        return (!own.state.outdated).then_some(&**own);
    }

    let directory = location.rsplit('/').next();
    let is_original = |record: &&SnapshotRecord| {
        let has_same_name = record.location.rsplit('/').next() == directory;
        let predates_restore = record.state.instance != store.instance();
        let mut ids = record.state.snapshots.iter().map(|entry| entry.id.as_str());
        has_same_name
            && !record.state.outdated
            && (predates_restore || ids.any(|id| listed.contains(id)))
    };
    let records = store.snapshot_records().map(|record| &**record);
    records.filter(is_original).max_by_key(|record| record.meta.version)
}

/// Returns the recorded IDs of the snapshots from which this cluster was restored.
pub(super) fn restored_ids(store: &Store) -> BTreeSet<&str> {
    let Some(recovery) = store.recovery() else { return BTreeSet::new() };
    let volumes = recovery.volumes.iter().map(|volume| &volume.snapshot_id);
    let ids = recovery.state_snapshots.iter().chain(volumes);
    ids.filter(|id| id.len() >= ID_DIGITS).map(|id| recorded_id(id)).collect()
}

/// Decides which snapshots of one repository are trusted.
pub(super) struct Judge<'a> {
    /// Without a record, only the dates count.
    record: Option<&'a SnapshotRecord>,
    /// The recorded dates, by recorded ID.
    dates: BTreeMap<&'a str, Option<Timestamp>>,
    restored: BTreeSet<&'a str>,
    now: SystemTime,
}

impl<'a> Judge<'a> {
    pub(super) fn new(
        store: &'a Store,
        record: Option<&'a SnapshotRecord>,
        now: SystemTime,
    ) -> Self {
        let entries = record.into_iter().flat_map(|record| &record.state.snapshots);
        let dates = entries.map(|entry| (entry.id.as_str(), entry.created_at)).collect();
        Self { record, dates, restored: restored_ids(store), now }
    }

    /// Returns the doubt about a snapshot, and replaces its `date` with the recorded date.
    fn judge(&self, id: &str, date: &mut Option<Timestamp>) -> SnapshotDoubt {
        let id = recorded_id(id);
        let recorded = self.dates.get(id);
        *date = recorded.copied().unwrap_or(*date);

        let is_known = recorded.is_some() || self.restored.contains(id);
        if is_future(*date, self.now) {
            SnapshotDoubt::Future
        } else if is_known || self.record.is_none_or(|record| predates(record, *date)) {
            SnapshotDoubt::Unspecified
        } else {
            SnapshotDoubt::Unrecorded
        }
    }

    /// Marks the snapshots, and sorts them by their corrected dates.
    pub(super) fn mark(&self, snapshots: &mut [VolumeSnapshot]) {
        for snapshot in snapshots.iter_mut() {
            let doubt = self.judge(&snapshot.id, &mut snapshot.created_at);
            snapshot.set_doubt(doubt);
        }
        snapshots.sort_by_key(|snapshot| time_of(snapshot.created_at));
    }
}

/// Returns whether a snapshot of this date is too old to be in the record.
pub(super) fn predates(record: &SnapshotRecord, date: Option<Timestamp>) -> bool {
    record.state.dropped_until.is_some_and(|limit| time_of(date) <= system_time(&limit))
}

/// Marks the untrusted snapshots of the repository at `location`, and sorts all by age. Returns
/// whether the cluster has a record of the repository. Otherwise only future snapshots are marked.
pub fn mark_snapshots(
    store: &Store,
    location: &str,
    snapshots: &mut [VolumeSnapshot],
    now: SystemTime,
) -> bool {
    let listed: BTreeSet<&str> =
        snapshots.iter().map(|snapshot| recorded_id(&snapshot.id)).collect();
    let record = applicable_record(store, location, &listed);
    Judge::new(store, record, now).mark(snapshots);
    record.is_some()
}

/// Returns whether an untrusted snapshot claims to come from the operation or run `attempt`, and that
/// is still in progress. The record gets a snapshot only after its upload.
#[must_use]
pub fn awaits_record(store: &Store, doubt: SnapshotDoubt, attempt: &str) -> bool {
    let is_run = || store.backup_run(attempt).is_some_and(|record| !record.has_ended());
    let is_operation = || {
        let mut running = store.busy_volumes().filter_map(|volume| volume.running_operation());
        running.any(|operation| operation.is_backup() && operation.id == attempt)
    };
    doubt == SnapshotDoubt::Unrecorded && (is_run() || is_operation())
}

/// Removes the backups from `listed` that a replaced recovery key has made since the first backup of
/// the current key, whose backups are `own`. Only someone who has stolen that key creates those.
pub fn drop_late_backups_of_replaced_keys(listed: &mut Vec<BackupSummary>, own: &[BackupSummary]) {
    let Some(replaced_at) = own.iter().map(|backup| time_of(backup.created_at)).min() else {
        return;
    };
    let own_ids: BTreeSet<&str> = own.iter().map(|backup| backup.snapshot_id.as_str()).collect();
    listed.retain(|backup| {
        own_ids.contains(backup.snapshot_id.as_str()) || time_of(backup.created_at) < replaced_at
    });
}

/// Returns the backups in the repository at `location` with their marks, oldest first. Of several
/// snapshots that claim to be the same backup, the last trusted snapshot counts.
#[must_use]
pub fn mark_backups(
    store: &Store,
    location: &str,
    mut backups: Vec<BackupSummary>,
    now: SystemTime,
) -> Vec<BackupSummary> {
    let listed: BTreeSet<&str> =
        backups.iter().map(|backup| recorded_id(&backup.snapshot_id)).collect();
    let judge = Judge::new(store, applicable_record(store, location, &listed), now);
    for backup in &mut backups {
        let doubt = judge.judge(&backup.snapshot_id, &mut backup.created_at);
        backup.set_doubt(doubt);
    }

    // A later entry replaces an earlier entry with the same ID.
    backups.sort_by_key(|backup| (backup.is_trusted(), time_of(backup.created_at)));
    let by_id: BTreeMap<String, BackupSummary> =
        backups.into_iter().map(|backup| (backup.id.clone(), backup)).collect();

    let mut backups: Vec<BackupSummary> = by_id.into_values().collect();
    backups.sort_by_key(|backup| time_of(backup.created_at));
    backups
}
