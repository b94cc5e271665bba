//! Starts backups and restores, and records their results.
//!
//! A volume's policy is part of the stack that declares it. An operation has a copy of the policy,
//! which names its secrets. Their contents are added only to messages for the node that runs restic.

pub(super) mod begin;
pub mod check;
pub(crate) mod history;
pub mod policy;
pub mod record;
mod retention;
pub mod run;
mod schedule;

use std::sync::Arc;

use shoal_proto::spec::volume::is_valid_name;
use shoal_proto::v1::{
    BackUpVolumeRequest, BackupRepository, BackupSource, BackupStatus, NodeState,
    ReadSnapshotsRequest, VolumeOperation,
};

pub(crate) use begin::begin;
pub use policy::PolicyError;
pub(crate) use policy::{check_stack, repositories_using, secret_users, secrets};
pub use run::cancel_run;
pub(crate) use schedule::BackupScheduler;
pub(super) use schedule::awaits_return;
pub use schedule::skip_scheduled;

pub(super) use history::record_result;

use super::OperationError;
pub use super::restore::start_restore;
use crate::clock_random::Context;
use crate::rules::lookup::{self, LookupError};
use crate::store::{Changes, Node, Store, Volume};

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
    let volume = super::request::managed_volume(store, &request.volume)?;
    let mut policy = policy::effective(store, volume, request.repository.as_ref())?;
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
    let secrets = Some(secrets(store, &repository));
    let request = ReadSnapshotsRequest { location: repository.location, secrets };
    Ok((reading_node(store, source, volume.into_iter())?, request))
}

/// Returns the record of the source volume, if this cluster has one, and the volume's repository.
pub(super) fn locate<'a>(
    store: &'a Store,
    source: &BackupSource,
) -> Result<(Option<&'a Volume>, BackupRepository), OperationError> {
    let text = &source.volume;
    let volume = match lookup::volume(store, text) {
        Ok(volume) => Some(&**volume),
        Err(LookupError::Missing { .. }) if text.split('@').all(is_valid_name) => None,
        Err(error) => return Err(error.into()),
    };
    let policy = policy::for_restore(store, text, volume, source.repository.as_ref())?;
    Ok((volume, policy.repository.unwrap_or_default()))
}

/// Returns the requested node, or else the first node of `volumes` that is up, or else the default.
pub(super) fn reading_node<'a, 'v>(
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

/// Makes the run or schedule of a backup repeat it. `changes` must already cancel the backup.
pub(super) fn repeat(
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

/// Makes a volume's schedule disregard the times since the last backup that has ended by itself.
pub(super) fn make_due_again(status: &mut BackupStatus) {
    let previous = status.attempted_at.unwrap_or_default();
    status.scheduled_at = status.scheduled_at.map(|_| previous);
}

fn record_attempt(status: &mut BackupStatus, error: String, context: &Context<'_>) {
    status.attempted_at = Some(context.stamp());
    status.error = error;
    status.warning.clear();
}

#[cfg(test)]
mod tests;
