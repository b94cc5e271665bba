//! Records a new snapshot, and releases the snapshots that it makes expire.

use std::collections::BTreeSet;

use shoal_proto::NodeId;
use shoal_proto::v1::{BackupPolicy, ReportVolumeStepRequest, VolumeSnapshot, WalStatus};
use shoal_proto::volume::snapshot::CLUSTER_REPOSITORY;

use super::compare::compare;
use super::trust::Judge;
use super::{Listing, recorded_id, release_in, write};
use crate::backup::retention;
use crate::clock_random::Context;
use crate::store::{Changes, SnapshotRecord, Store};
use crate::volume::wal::Window;

/// Why a new snapshot is not recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum RecordError {
    #[error("the node is not backing up this volume")]
    NotAssigned,
    #[error("the repository does not list the new snapshot")]
    NotListed,
}

/// The result of applying the retention rules to a repository after a backup.
#[derive(Debug, Default)]
pub struct Expiry {
    /// The snapshots to delete once the changes have been committed.
    pub expired: Vec<VolumeSnapshot>,
    /// The trusted snapshots that remain in the new snapshot's retention group.
    pub retained: Vec<VolumeSnapshot>,
}

/// The reasons for which snapshots stay.
#[derive(Clone, Copy)]
struct Rules<'a> {
    policy: &'a BackupPolicy,
    /// The IDs of the runs whose snapshots stay.
    keep_runs: &'a [String],
    /// The continuous backup whose bases stay.
    wal: Option<&'a WalStatus>,
}

/// Records the snapshot in a report of `node`. The repository is that of the node's running backup,
/// so a node can change no other record.
///
/// # Errors
///
/// Fails if the node is not backing up the volume, or if its listing lacks the snapshot.
pub fn record_volume_snapshot(
    store: &Store,
    node: NodeId,
    report: &ReportVolumeStepRequest,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<Expiry, RecordError> {
    let saved = report.saved.as_ref().ok_or(RecordError::NotListed)?;
    let mut own = store.node_volumes(node).filter(|volume| volume.name == saved.volume);
    let assignment = own.find_map(|volume| {
        let operation = volume.running_operation()?;
        let is_assigned = operation.is_backup()
            && (&operation.id, operation.phase) == (&report.operation_id, report.phase)
            && operation.acting_node() == Some(&node.to_string());
        Some((volume, operation.job(&volume.name)?)).filter(|_| is_assigned)
    });
    let (volume, job) = assignment.ok_or(RecordError::NotAssigned)?;
    let policy = job.policy.as_ref().ok_or(RecordError::NotAssigned)?;
    let repository = policy.repository.as_ref().ok_or(RecordError::NotAssigned)?;

    let name = volume.unique_name();
    let listing =
        Listing { name: &name, location: &repository.location, node, snapshots: &saved.listed };
    let new = saved.listed.iter().find(|snapshot| snapshot.id == saved.id);
    let new = new.ok_or(RecordError::NotListed)?;
    let rules = Rules { policy, keep_runs: &job.keep_runs, wal: volume.backup.wal.as_ref() };
    Ok(record(store, &listing, new, rules, context, changes))
}

/// Records the snapshot of the cluster state whose ID starts with `id`, and returns its full ID.
///
/// # Errors
///
/// Fails unless exactly one listed snapshot has that ID.
pub fn record_state_snapshot(
    store: &Store,
    listing: &Listing<'_>,
    id: &str,
    policy: &BackupPolicy,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(String, Expiry), RecordError> {
    let mut matches = listing.snapshots.iter().filter(|snapshot| snapshot.id.starts_with(id));
    let (Some(new), None) = (matches.next(), matches.next()) else {
        return Err(RecordError::NotListed);
    };

    let listing = Listing { name: CLUSTER_REPOSITORY, ..*listing };
    let rules = Rules { policy, keep_runs: &[], wal: None };
    Ok((new.id.clone(), record(store, &listing, new, rules, context, changes)))
}

fn record(
    store: &Store,
    listing: &Listing<'_>,
    new: &VolumeSnapshot,
    Rules { policy, keep_runs, wal }: Rules<'_>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Expiry {
    let mut record = compare(store, listing, Some(new), context.now);
    let mut marked = listing.snapshots.to_vec();
    Judge::new(store, Some(&record), context.now).mark(&mut marked);
    let new = marked.iter().find(|snapshot| snapshot.id == new.id).unwrap_or(new).clone();

    let (trusted, untrusted): (Vec<_>, Vec<_>) =
        marked.into_iter().partition(VolumeSnapshot::is_trusted);
    let mut ids = retention::expired(&trusted, &new, policy, keep_runs);
    let bases = wal.map(|status| Window::new(status, Some(&record)).kept_bases(context.now));
    ids.retain(|id| bases.iter().all(|bases| !bases.contains(recorded_id(id))));
    release_in(&mut record, &ids);

    let is_expired: BTreeSet<&String> = ids.iter().collect();
    let (mut expired, mut retained): (Vec<_>, Vec<_>) =
        trusted.into_iter().partition(|snapshot| is_expired.contains(&snapshot.id));
    retained.retain(|snapshot| {
        snapshot.instance == new.instance && snapshot.retention_group == new.retention_group
    });
    if !policy.keep.is_empty() {
        expired.extend(untrusted.into_iter().filter(|snapshot| is_leftover(&record, snapshot)));
    }

    write(store, record, context, changes);
    Expiry { expired, retained }
}

fn is_leftover(record: &SnapshotRecord, snapshot: &VolumeSnapshot) -> bool {
    record.state.leftovers.iter().any(|id| id == recorded_id(&snapshot.id))
}
