//! The cluster's record of each backup repository, which outranks what the repository says
//! (docs/internals/backups.md#the-record-of-a-repository).
//!
//! A client that can write to a repository can delete snapshots, and with its password also add some of
//! any date. The record therefore names the snapshots that the cluster has created. Every backup and
//! every check compares it with a listing, and a snapshot is released before Shoal deletes it.

mod audit;
mod compare;
mod limits;
mod save;
mod signers;
mod trust;

use std::collections::BTreeSet;

use shoal_proto::NodeId;
use shoal_proto::v1::{RecordedSnapshotState as State, VolumeSnapshot};

pub(crate) use audit::is_in_use;
pub use audit::{Audit, audit, can_audit, is_keyed, pending_audits};
pub use limits::MAX_RECORD_BYTES;
pub use save::{Expiry, RecordError, record_state_snapshot, record_volume_snapshot};
pub(super) use signers::Signers;
pub use signers::wal_signers;
pub use trust::{awaits_record, drop_late_backups_of_replaced_keys, mark_backups, mark_snapshots};

use crate::clock_random::Context;
use crate::rules::lookup;
use crate::store::{Changes, SnapshotRecord, Store};

/// Number of digits of a snapshot's ID that are recorded. Nobody can find a second file whose hash
/// has the same 128 bits.
const ID_DIGITS: usize = 32;

/// The snapshots that one node has found in a repository.
#[derive(Debug, Clone, Copy)]
pub struct Listing<'a> {
    /// The name of the repository's volume, or `_cluster`.
    pub name: &'a str,
    /// Location of the restic repository.
    pub location: &'a str,
    /// The node that has read the repository.
    pub node: NodeId,
    /// Oldest first. Empty if the repository is gone.
    pub snapshots: &'a [VolumeSnapshot],
}

/// Returns the part of a snapshot's ID that is recorded.
fn recorded_id(id: &str) -> &str {
    id.get(..ID_DIGITS).unwrap_or(id)
}

/// Returns the name under which the repositories of the volume `name` are recorded.
fn unique_name(store: &Store, name: &str) -> String {
    lookup::volume(store, name).map_or_else(|_| name.to_owned(), |volume| volume.unique_name())
}

/// Stores `record` if it has changed.
fn write(store: &Store, record: SnapshotRecord, context: &Context<'_>, changes: &mut Changes) {
    let stored = store.snapshot_record(&record.location);
    if stored.is_some_and(|stored| stored.state == record.state) {
        return;
    }

    if stored.is_none() {
        limits::make_room(store, &record.state.name, changes);
    }
    changes.put(context, record);
}

/// Records that the snapshots `ids` at `location` are about to be deleted on purpose.
pub fn release(
    store: &Store,
    location: &str,
    ids: &[String],
    context: &Context<'_>,
    changes: &mut Changes,
) {
    if let Some(stored) = store.snapshot_record(location) {
        let mut record = SnapshotRecord::clone(stored);
        release_in(&mut record, ids);
        write(store, record, context, changes);
    }
}

fn release_in(record: &mut SnapshotRecord, ids: &[String]) {
    let ids = BTreeSet::from_iter(ids.iter().map(|id| recorded_id(id)));
    for entry in &mut record.state.snapshots {
        if ids.contains(entry.id.as_str()) {
            entry.set_state(State::Released);
        }
    }
    record.state.unrecorded.retain(|id| !ids.contains(id.as_str()));
}

/// Returns whether the snapshot `id` has vanished from the repository at `location`.
pub(crate) fn is_lost(store: &Store, location: &str, id: &str) -> bool {
    let mut entries =
        store.snapshot_record(location).into_iter().flat_map(|record| &record.state.snapshots);
    entries.any(|entry| entry.id == recorded_id(id) && entry.state() == State::Lost)
}

/// Describes the loss in a repository, unless there is none or it has been acknowledged.
pub(crate) fn describe_loss(record: &SnapshotRecord) -> Option<String> {
    let location = &record.location;
    let snapshots = match record.state.lost {
        0 => return None,
        1 => "1 snapshot".to_owned(),
        count => format!("{count} snapshots"),
    };
    Some(match record.state.replaced {
        true => {
            format!("the repository {location} was emptied or replaced, and {snapshots} vanished")
        }
        false => format!("{snapshots} vanished from {location}"),
    })
}

/// Describes the unacknowledged losses in the repositories of the volume `name`, or of `_cluster`.
#[must_use]
pub fn losses(store: &Store, name: &str) -> Vec<String> {
    records_of(store, name).into_iter().filter_map(describe_loss).collect()
}

/// Ends the alert about the losses of the volume `name`, or of `_cluster`. Returns whether there
/// were any.
pub fn acknowledge_loss(
    store: &Store,
    name: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> bool {
    let mut records = records_of(store, name);
    records.retain(|record| record.state.lost > 0);

    for &stored in &records {
        let mut record = stored.clone();
        record.state.lost = 0;
        record.state.replaced = false;
        changes.update(context, record);
    }
    !records.is_empty()
}

fn records_of<'a>(store: &'a Store, name: &str) -> Vec<&'a SnapshotRecord> {
    let unique = unique_name(store, name);
    let records = store.snapshot_records().map(|record| &**record);
    records.filter(|record| record.state.name == name || record.state.name == unique).collect()
}

#[cfg(test)]
mod tests;
