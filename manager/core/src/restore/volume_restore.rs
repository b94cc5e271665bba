//! Starts the operations that fill volumes from snapshots.

mod placement;

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::{
    BackupJob, BackupPolicy, RestoreVolumeRequest, VolumeOperation, VolumeOperationKind,
    VolumePhase,
};
use shoal_proto::{NodeId, Timestamp, VolumeId};

use crate::backup::{locate, reading_node};
use crate::backup_policy;
use crate::clock_random::Context;
use crate::orchestrator::rerun;
use crate::restore::replay::{self, Replay};
use crate::rules::lookup;
use crate::store::{Changes, Store, Volume};
use crate::volume::data_time;
use crate::volume_operation::request::volume_to_fill;
use crate::volume_operation::{OperationError, new, reachable_node, start_group};

/// A volume and the snapshot that it is to receive.
#[derive(Debug, Clone)]
pub struct Fill {
    /// The volume's existing or new record.
    pub volume: Volume,
    /// The repository, the snapshot, and the command that loads it if it is a dump.
    pub job: BackupJob,
    /// The receiving node. Defaults to the volume's node if it is up, or one that suits its users.
    pub node: Option<NodeId>,
}

/// Starts restoring volumes, on any nodes, so that all or none of them get their new data. Returns
/// the ID of the batch. Discard `changes` after an error.
///
/// # Errors
///
/// Fails if a volume is busy, or no node can take it.
pub fn fill(
    store: &Store,
    fills: Vec<Fill>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<String, OperationError> {
    let batch = VolumeId::from_random(context.bits()).to_string();
    fill_batch(store, fills, &batch, context, changes).map(|()| batch)
}

/// Works like [`fill`], with the given batch ID.
pub(crate) fn fill_batch(
    store: &Store,
    fills: Vec<Fill>,
    batch: &str,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), OperationError> {
    let mut by_nodes = BTreeMap::<_, Vec<Fill>>::new();
    for (target, fill) in placement::targets(store, &fills)?.into_iter().zip(fills) {
        let other_source = reachable_node(store, &fill.volume).filter(|node| *node != target);
        by_nodes.entry((target, other_source)).or_default().push(fill);
    }
    for ((target, _), fills) in by_nodes {
        let operation = new(VolumeOperationKind::Restore, target, context);
        let operation = VolumeOperation { batch: batch.to_owned(), ..operation };
        begin(store, operation, fills, context, changes)?;
    }
    Ok(())
}

/// Returns the result of a batch, or `None` while it is running. It remains available during the
/// next few operations on its volumes.
#[must_use]
pub fn outcome(store: &Store, batch: &str) -> Option<Result<(), OperationError>> {
    let all = store.volumes().flat_map(|volume| volume.operations());
    match all.filter(|operation| operation.batch == batch).min_by_key(|operation| operation.phase) {
        None => Some(Err(OperationError::Unknown)),
        Some(operation) if operation.phase() == VolumePhase::Failed => {
            Some(Err(OperationError::Step(operation.error.clone())))
        }
        Some(operation) => (!operation.is_running()).then_some(Ok(())),
    }
}

/// Returns whether [`start_restore`] needs the time of the snapshot, because the volume may have
/// the results of jobs or of later deploys.
#[must_use]
pub fn needs_snapshot_time(store: &Store, request: &RestoreVolumeRequest) -> bool {
    lookup::volume(store, target_name(request))
        .is_ok_and(|volume| rerun::is_age_relevant(store, volume))
}

/// Returns the name of the volume that receives the data.
fn target_name(request: &RestoreVolumeRequest) -> &str {
    match &request.source {
        Some(source) if request.name.is_empty() => &source.volume,
        _ => &request.name,
    }
}

/// The data that a listing has selected for a volume's restore.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// The time of the data. Without it, the data counts as older than the results of all one-shot
    /// services.
    pub time: Option<Timestamp>,
    /// The log to replay on the snapshot, if any.
    pub replay: Option<Replay>,
}

/// Starts restoring a snapshot into a new copy of a volume. Returns the operation ID.
///
/// # Errors
///
/// Fails if there is no valid repository, the request does not allow existing data to be replaced,
/// or the volume's users cannot run on the node.
pub fn start_restore(
    store: &Store,
    request: &RestoreVolumeRequest,
    selection: &Selection,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<String, OperationError> {
    let source = request.source.clone().unwrap_or_default();
    let (original, repository) = locate(store, &source)?;
    let name = target_name(request);
    let volume = volume_to_fill(store, name, request.replace, context)?;
    let preferred = reading_node(store, &source, [Some(&volume), original].into_iter().flatten())?;
    let may_choose = source.node.is_empty() && reachable_node(store, &volume).is_none();
    let node = match may_choose {
        true => placement::suitable_node(store, &volume, preferred),
        false => preferred.id,
    };

    // The volume's own service loads a dump if it can, and otherwise that of the original.
    let candidates = [&volume.source, original.map_or(&source.volume, |record| &record.source)];
    let loading = candidates.into_iter().find_map(|name| {
        Some((name, backup_policy::declared(store, name)?.1))
            .filter(|(_, policy)| policy.load.is_some())
    });
    let loading = loading.filter(|_| !request.skip_load);

    let mut job = BackupJob {
        policy: Some(BackupPolicy {
            repository: Some(repository),
            load: loading.and_then(|(_, policy)| policy.load.clone()),
            timeout: loading.and_then(|(_, policy)| policy.timeout),
            ..BackupPolicy::default()
        }),
        snapshot: request.snapshot.clone(),
        accept_dump: name != source.volume && volume.users.is_empty() && loading.is_none(),
        load_as: loading.map(|(name, _)| name.clone()).unwrap_or_default(),
        data_time: selection.time.or(Some(data_time::UNKNOWN)),
        ..BackupJob::default()
    };
    if let Some(chosen) = &selection.replay {
        let [_, source] = candidates;
        let service = chosen.service(store.services().map(|service| &*service.spec), source);
        let service = service.map_err(|error| OperationError::Step(error.to_string()))?;
        job.load_as.clone_from(source);
        replay::add_to_job(&mut job, chosen.plan.clone(), service);
    }

    let operation = new(VolumeOperationKind::Restore, node, context);
    let id = operation.id.clone();
    begin(store, operation, vec![Fill { volume, job, node: None }], context, changes)?;
    Ok(id)
}

/// Starts the operation of one node.
fn begin(
    store: &Store,
    mut operation: VolumeOperation,
    fills: Vec<Fill>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), OperationError> {
    let mut volumes = Vec::new();
    for Fill { volume, mut job, .. } in fills {
        if volume.may_be_shared() && store.is_isolated() {
            return Err(OperationError::SharedWithOriginal(volume.to_string()));
        }
        if job.replay.is_some() {
            backup_policy::CONTINUOUS.require(store)?;
        }
        job.accept_dump |= job.policy.iter().any(|policy| policy.load.is_some());
        store.instance().clone_into(&mut job.instance);
        operation.jobs.insert(volume.name.clone(), job);
        volumes.push(Arc::new(volume));
    }

    // The first volume's node becomes the source, which confirms that the users have stopped.
    volumes.sort_by_key(|volume| reachable_node(store, volume).is_none());
    start_group(store, &volumes, &operation, context, changes)
}
