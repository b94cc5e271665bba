//! Tells nodes whose log to save, and which of their snapshots are bases.

use shoal_proto::NodeId;
use shoal_proto::v1::{BackupJob, BackupPolicy, VolumePhase, VolumeState, WalAssignment, WalBase};

use super::{active_policy, declaring_stack, stable_location};
use crate::backup::history;
use crate::backup_policy;
use crate::store::{Store, Volume};
use crate::volume::wal::{Window, time_of};

/// Returns the continuous backups of the volumes whose current copy is on `node`.
pub(crate) fn assignments(store: &Store, node: NodeId) -> Vec<WalAssignment> {
    let own = store.node_volumes(node).filter(|volume| volume.node == Some(node));
    own.filter_map(|volume| assignment(store, volume)).collect()
}

fn assignment(store: &Store, volume: &Volume) -> Option<WalAssignment> {
    let status = volume.backup.wal.as_ref().filter(|status| status.enabled_at.is_some())?;
    // The record names a new copy before that copy is in place.
    let is_installing =
        volume.running_operation().is_some_and(|running| running.phase() == VolumePhase::Committed);
    if volume.state != VolumeState::Ready || is_installing {
        return None;
    }

    declaring_stack(store, volume)?;
    let policy = active_policy(store, volume).ok()?;
    // The recorded chains are those of another location until the control loop has run.
    let repository =
        policy.repository.clone().filter(|_| stable_location(&policy) == status.location)?;

    let mut job = BackupJob { policy: Some(policy), ..BackupJob::default() };
    history::stamp_owner(store, volume, &mut job);
    let oldest = Window::of(store, volume)?.oldest_bases(time_of(status.reported_at));
    let record = store.snapshot_record(&status.location);
    Some(WalAssignment {
        volume_id: volume.id.to_string(),
        name: volume.name.clone(),
        copy_id: volume.copy_id.clone(),
        job: Some(job),
        secrets: Some(backup_policy::secrets(store, &repository)),
        chains: status.chains.clone(),
        signers: record.map(|record| record.state.wal_signers.clone()).unwrap_or_default(),
        needed: oldest.into_iter().filter_map(|(_, base)| base.wal_base.clone()).collect(),
    })
}

/// Returns the mark for a snapshot that is about to be taken with `policy`, if the log that the
/// volume's node is saving continues it.
pub(in crate::backup) fn base_mark(
    store: &Store,
    volume: &Volume,
    policy: &BackupPolicy,
) -> Option<WalBase> {
    let status = volume.backup.wal.as_ref()?;
    let chain = Window::of(store, volume)?.current_chain(volume)?;
    let is_followed = status.enabled_at.is_some()
        && !status.unsupported
        && status.location == stable_location(policy);
    is_followed.then(|| WalBase { chain: chain.id.clone(), position: chain.end() })
}
