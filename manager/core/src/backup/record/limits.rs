//! Bounds the size and the number of the records.

use std::sync::Arc;

use shoal_proto::v1::SnapshotRecordState;
use shoal_proto::volume::snapshot::CLUSTER_REPOSITORY;

use super::trust::time_of;
use crate::rules::lookup;
use crate::store::{Changes, Object, SnapshotRecord, Store};

/// Maximum number of snapshots in a record. Each takes 50 to 80 bytes, and a base 45 more.
pub(super) const MAX_SNAPSHOTS: usize = 1000;
/// Approximate size of a full record in the Raft log.
pub const MAX_RECORD_BYTES: usize = 80 * MAX_SNAPSHOTS;
/// Maximum number of keys of a log in a record. Each takes 120 bytes, and a start of the agent adds one.
pub(super) const MAX_SIGNERS: usize = 128;
/// Maximum number of leftovers, and of unrecorded snapshots, that a record names.
pub(super) const MAX_STRANGERS: usize = 16;
/// Maximum number of locations that are recorded for one volume, or for the cluster state.
pub(super) const MAX_LOCATIONS: usize = 8;
/// Maximum number of records whose volumes have been deleted.
const MAX_ABANDONED: usize = 256;

/// Sorts the snapshots by age, and drops those beyond [`MAX_SNAPSHOTS`].
pub(super) fn drop_oldest_snapshots(state: &mut SnapshotRecordState) {
    state.snapshots.sort_by_key(|entry| time_of(entry.created_at));

    let excess = state.snapshots.len().saturating_sub(MAX_SNAPSHOTS);
    let newest_dropped = state.snapshots.drain(..excess).next_back();
    if let Some(dropped) = newest_dropped
        && time_of(dropped.created_at) >= time_of(state.dropped_until)
    {
        state.dropped_until = dropped.created_at;
    }
}

/// Deletes old records before one is added for the volume `name`. Records with a loss go last.
pub(super) fn make_room(store: &Store, name: &str, changes: &mut Changes) {
    let (same_name, mut abandoned): (Vec<_>, Vec<_>) =
        store.snapshot_records().partition(|record| record.state.name == name);
    abandoned.retain(|record| {
        let name = &record.state.name;
        name != CLUSTER_REPOSITORY && lookup::volume(store, name).is_err()
    });

    keep_newest(same_name, MAX_LOCATIONS - 1, changes);
    keep_newest(abandoned, MAX_ABANDONED, changes);
}

fn keep_newest(mut records: Vec<&Arc<SnapshotRecord>>, count: usize, changes: &mut Changes) {
    records.sort_by_key(|record| (record.state.lost > 0, record.meta.version));
    for record in records.into_iter().rev().skip(count) {
        changes.delete(&Object::SnapshotRecord(Arc::clone(record)));
    }
}
