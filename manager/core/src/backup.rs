//! Starts backups of volumes, stacks and the cluster, and keeps the record of each repository.
//!
//! [`crate::backup_policy`] decides what they cover, [`crate::volume_operation`] takes each volume
//! through its steps, and [`crate::restore`] reads the result.
//!
//! An operation has a copy of the policy, which names its secrets. Their contents are added only to
//! messages for the node that runs restic.

mod begin;
pub mod check;
pub mod continuous;
pub(crate) mod history;
pub mod record;
mod retention;
pub mod run;
mod schedule;
mod turn;

use std::sync::Arc;

use shoal_proto::spec::volume::is_valid_name;
use shoal_proto::v1::{
    BackUpVolumeRequest, BackupCoverage, BackupRepository, BackupSource, NodeState,
    ReadSnapshotsRequest, VolumeOperation,
};

use begin::begin;
pub use run::cancel_run;
pub(crate) use schedule::BackupScheduler;
pub use schedule::skip_scheduled;

use crate::backup_policy;
use crate::clock_random::Context;
use crate::rules::lookup::{self, LookupError};
use crate::store::{Changes, Node, Store, Volume};
use crate::volume_operation::backup_status::make_due_again;
use crate::volume_operation::request::managed_volume;
use crate::volume_operation::{OperationError, cancel, find};

/// Returns the cluster's policy, what it does not cover, when it last saved everything else, and
/// which runs are in progress or have failed.
#[must_use]
pub fn coverage(store: &Store) -> BackupCoverage {
    let coverage = backup_policy::coverage(store, run::last_intact_backup(store));
    BackupCoverage { runs: run::unsettled(store), ..coverage }
}

/// Starts a backup that a user requested. Returns the operation ID.
///
/// # Errors
///
/// Fails if the volume has no valid repository, is busy, or is unreachable.
pub fn start_backup(
    store: &Store,
    request: &BackUpVolumeRequest,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<String, OperationError> {
    let volume = managed_volume(store, &request.volume)?;
    let mut policy = backup_policy::effective(store, volume, request.repository.as_ref())?;
    if request.stop {
        policy.stop = true;
        policy.pause = false;
        policy.dump = None;
    }
    begin(store, (**volume).clone(), policy, "", context, changes).map(|started| started.id)
}

/// Returns the node that can list the snapshots of a volume, and the request to send to it.
///
/// # Errors
///
/// Fails if there is no valid repository or the node does not exist.
pub fn snapshot_query<'a>(
    store: &'a Store,
    source: &BackupSource,
) -> Result<(&'a Arc<Node>, ReadSnapshotsRequest), OperationError> {
    let (volume, repository) = locate(store, source)?;
    let secrets = Some(backup_policy::secrets(store, &repository));
    let request = ReadSnapshotsRequest { location: repository.location, secrets };
    Ok((reading_node(store, source, volume.into_iter())?, request))
}

/// Returns the record of the source volume, if this cluster has one, and the volume's repository.
pub(crate) fn locate<'a>(
    store: &'a Store,
    source: &BackupSource,
) -> Result<(Option<&'a Volume>, BackupRepository), OperationError> {
    let text = &source.volume;
    let volume = match lookup::volume(store, text) {
        Ok(volume) => Some(&**volume),
        Err(LookupError::Missing { .. }) if text.split('@').all(is_valid_name) => None,
        Err(error) => return Err(error.into()),
    };
    let policy = backup_policy::for_restore(store, text, volume, source.repository.as_ref())?;
    Ok((volume, policy.repository.unwrap_or_default()))
}

/// Returns the requested node, or else the first node of `volumes` that is up, or else the default.
pub(crate) fn reading_node<'a, 'v>(
    store: &'a Store,
    source: &BackupSource,
    volumes: impl Iterator<Item = &'v Volume>,
) -> Result<&'a Arc<Node>, LookupError> {
    let mut holders =
        volumes.flat_map(|volume| [volume.node, volume.standby()]).filter_map(|id| store.node(id?));
    match (source.node.as_str(), holders.find(|node| node.status.state() == NodeState::Ready)) {
        ("", Some(node)) => Ok(node),
        ("", None) => lookup::node(store, &source.default_node),
        (name, _) => lookup::node(store, name),
    }
}

/// Cancels a backup, or the copy for a clone, in favor of a request that replaces it. A backup of a
/// run or a schedule is repeated afterwards. Does nothing if the operation has ended.
pub fn yield_backup(
    store: &Store,
    id: &str,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let Ok((operation, volumes)) = find(store, id) else { return };
    // A copy that has committed no longer reads its originals.
    if !operation.is_running() || cancel(store, id, reason, context, changes).is_err() {
        return;
    }

    if operation.is_backup() {
        repeat(store, operation, &volumes, context, changes);
    }
}

/// Makes the run or schedule of a backup repeat it. `changes` must already cancel the backup.
fn repeat(
    store: &Store,
    operation: &VolumeOperation,
    volumes: &[Arc<Volume>],
    context: &Context<'_>,
    changes: &mut Changes,
) {
    if let Some(job) = operation.jobs.values().find(|job| !job.run_id.is_empty()) {
        run::repeat(store, &job.run_id, &operation.id, context, changes);
        return;
    }

    for volume in volumes {
        if let Some(mut written) = changes.take_volume(volume.id) {
            make_due_again(&mut written.backup);
            changes.update(context, written);
        }
    }
}

#[cfg(test)]
mod tests;
