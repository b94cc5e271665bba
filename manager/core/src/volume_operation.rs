//! Operations on cluster volumes: move, import, restore, conversion and backup.
//!
//! An operation is a state machine in the records of its volumes. In each phase one node runs an
//! idempotent step ([`steps`]) and reports the result, and only the control loop ([`machine`])
//! changes the phase. A single change set makes the new copies current. Any failure before that
//! commit abandons the operation, and any failure after it is retried.

pub(crate) mod backup_status;
mod batch;
mod convert;
mod copy;
mod error;
pub(crate) mod group;
pub(crate) mod loader;
mod machine;
mod mirrored;
pub(crate) mod request;
pub mod steps;
mod switch;
pub(crate) mod turn;

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::v1::{
    BackupResult, NodeState, ReportVolumeStepRequest, VolumeOperation, VolumeOperationKind,
    VolumeOperationStatus, VolumePhase,
};
use shoal_proto::{NodeId, VolumeId};

pub(crate) use batch::Batch;
pub use convert::{needs_conversion, start_conversion};
pub use copy::start_copy;
pub use error::OperationError;
pub(crate) use machine::reconcile;
pub use request::{start_import, start_move};
pub(crate) use turn::recheck_at;

use crate::clock_random::Context;
use crate::store::text::{MAX_TEXT_LEN, truncate};
use crate::store::{Changes, Object, Store, Volume};
use crate::volume::ready_node;

/// Maximum number of warnings in a stored result.
const MAX_WARNINGS: usize = 4;
/// Maximum number of deleted snapshots that a stored result names.
const MAX_DELETED: usize = 100;
/// Length of a snapshot ID.
const MAX_ID_LEN: usize = 64;

/// Creates an operation for [`start`], in which `target` does the work.
pub fn new(
    kind: VolumeOperationKind,
    target: NodeId,
    context: &mut Context<'_>,
) -> VolumeOperation {
    VolumeOperation {
        id: VolumeId::from_random(context.bits()).to_string(),
        kind: kind.into(),
        phase: machine::next_phase(kind, VolumePhase::Unspecified).into(),
        target_node_id: target.to_string(),
        started_at: Some(context.stamp()),
        ..VolumeOperation::default()
    }
}

/// Starts `operation` on one volume, creating its record if it is new.
///
/// # Errors
///
/// Fails if the volume is busy, a node that the operation needs is down, or the volume's users
/// cannot run on the target.
pub fn start(
    store: &Store,
    volume: Volume,
    operation: &VolumeOperation,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), OperationError> {
    start_group(store, &[Arc::new(volume)], operation, context, changes)
}

/// Starts `operation` on volumes that are all on the same node.
///
/// A move, import or restore overwrites a running backup, so that admission sees the request and
/// makes it wait or replace the backup. A loop, which is not admitted, must check the volumes itself.
pub(crate) fn start_group(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), OperationError> {
    for volume in volumes {
        check_available(store, volume, operation.kind())?;
        group::check_storage(volume, operation)?;
    }

    let source = volumes.iter().find_map(|volume| volume.node);
    let mut operation = VolumeOperation {
        source_node_id: source.map(|node| node.to_string()).unwrap_or_default(),
        epoch: epoch(store),
        ..operation.clone()
    };
    let target = machine::check_nodes(store, volumes, &operation)?;
    group::check_target(store, volumes, target)?;
    operation.mirrors = mirrored::new_devices(store, volumes, (operation.kind(), target), context)?;

    for volume in volumes {
        let mut volume = (**volume).clone();
        let previous = volume.operation.replace(operation.clone());
        if let Some(previous) = previous {
            volume.keep_result(ended_by(previous, operation.kind()));
        }
        changes.put(context, volume);
    }
    Ok(())
}

/// Checks that an operation of this kind may take the place of the volume's current operation.
fn check_available(
    store: &Store,
    volume: &Volume,
    kind: VolumeOperationKind,
) -> Result<(), OperationError> {
    use VolumeOperationKind::{Import, Move, Restore, Switch};

    let Some(running) = volume.running_operation() else { return Ok(()) };
    if running.is_backup() && matches!(kind, Move | Switch | Import | Restore) {
        return Ok(());
    }

    volume.check_idle(store)?;
    // The operation is stuck. Its copy is only staged, and cannot be read.
    if machine::reads_volume(kind) {
        return Err(OperationError::Stuck { name: volume.name.clone(), kind: running.kind() });
    }
    Ok(())
}

/// Returns the final state of an operation whose place an operation of kind `successor` takes.
fn ended_by(mut previous: VolumeOperation, successor: VolumeOperationKind) -> VolumeOperation {
    if previous.is_running() {
        previous.set_phase(VolumePhase::Failed);
        previous.cancellation = format!("replaced by a later {successor} of the volume");
        previous.error.clone_from(&previous.cancellation);
    }
    previous
}

/// Names the user `author` in the volume operations and backup runs that `changes` start.
pub fn record_author(store: &Store, author: &str, changes: &mut Changes) {
    for object in changes.objects_mut() {
        match object {
            Object::Volume(volume) if starts_operation(store, volume) => {
                if let Some(operation) = &mut Arc::make_mut(volume).operation {
                    author.clone_into(&mut operation.author);
                }
            }
            Object::BackupRun(record) if store.backup_run(&record.run.id).is_none() => {
                author.clone_into(&mut Arc::make_mut(record).run.author);
            }
            _ => {}
        }
    }
}

fn starts_operation(store: &Store, written: &Volume) -> bool {
    let Some(operation) = written.running_operation() else { return false };
    store.volume(written.id).is_none_or(|stored| stored.operation_by_id(&operation.id).is_none())
}

/// Records the result of a step. Ignores a report that is late, repeated or from the wrong node.
pub fn report(
    store: &Store,
    node: NodeId,
    report: &ReportVolumeStepRequest,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    for volume in store.node_volumes(node) {
        let Some(old) = volume.running_operation() else { continue };
        if (&old.id, old.phase) != (&report.operation_id, report.phase)
            || old.acting_node() != Some(&node.to_string())
        {
            continue;
        }

        if let Some(captured) = report.captured {
            let new = turn::with_capture(store, old, captured, context.now);
            if new != *old {
                changes.update(context, Volume { operation: Some(new), ..(**volume).clone() });
            }
            continue;
        }

        let mut new = old.clone();
        let results = report.results.iter().filter(|(name, _)| old.jobs.contains_key(*name));
        new.results.extend(results.map(|(name, result)| (name.clone(), bounded(result))));
        // This repeats the report of the first online step.
        let is_uploading = old.captured && old.kind() == VolumeOperationKind::OfflineBackup;
        if is_uploading && new.results.is_empty() && report.error.is_empty() {
            continue;
        }

        new.step_done = report.error.is_empty();
        new.error = truncate(&report.error, MAX_TEXT_LEN);
        if !report.outcome.is_empty() {
            new.outcome = truncate(&report.outcome, MAX_TEXT_LEN);
        }
        if new != *old {
            changes.update(context, Volume { operation: Some(new), ..(**volume).clone() });
        }
    }
}

/// Limits the size of a result that a node has reported.
fn bounded(result: &BackupResult) -> BackupResult {
    let texts = |all: &[String], count: usize, length: usize| -> Vec<String> {
        all.iter().take(count).map(|text| truncate(text, length)).collect()
    };
    BackupResult {
        snapshot_id: truncate(&result.snapshot_id, MAX_ID_LEN),
        warnings: texts(&result.warnings, MAX_WARNINGS, MAX_TEXT_LEN),
        inconsistency: truncate(&result.inconsistency, MAX_TEXT_LEN),
        deleted: texts(&result.deleted, MAX_DELETED, MAX_ID_LEN),
        ..*result
    }
}

/// Abandons an operation with its batch. The volumes keep their data, and their users start again.
/// An operation that only waits for the standby of its new copies succeeds instead. `reason` is a
/// sentence such as "canceled by ann".
///
/// # Errors
///
/// Fails if the operation is unknown or has already committed.
pub fn cancel(
    store: &Store,
    id: &str,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), OperationError> {
    let (operation, volumes) = find(store, id)?;
    match operation.phase() {
        VolumePhase::Committed if operation.step_done && operation.awaits_protection => {
            let released = VolumeOperation { awaits_protection: false, ..operation.clone() };
            machine::complete(store, &volumes, &released, context, changes);
        }
        VolumePhase::Offline if operation.kind() == VolumeOperationKind::Switch => {
            return Err(OperationError::Committed(operation.kind()));
        }
        VolumePhase::Committed | VolumePhase::Succeeded => {
            return Err(OperationError::Committed(operation.kind()));
        }
        VolumePhase::Failed => {}
        _ => {
            let error = OperationError::Cancellation(reason.to_owned());
            Batch::find(store, batch::id(operation)).abandon(&error, context, changes);
        }
    }
    Ok(())
}

/// Describes an operation. Its result remains available during the next few operations on its
/// volumes.
///
/// # Errors
///
/// Fails if the operation is unknown.
pub fn status(store: &Store, id: &str) -> Result<VolumeOperationStatus, OperationError> {
    let (operation, volumes) = find(store, id)?;
    let names: BTreeSet<&String> = volumes.iter().map(|volume| &volume.name).collect();
    let services = group::services(store, &volumes).map(|service| service.spec.name.clone());
    Ok(VolumeOperationStatus {
        operation: Some(operation.clone()),
        volumes: names.into_iter().cloned().collect(),
        services: services.collect(),
        source_node_name: node_name(store, &operation.source_node_id),
        target_node_name: node_name(store, &operation.target_node_id),
        mirror_status: mirrored::awaited_status(store, &volumes, operation),
        target_down: ready_node(store, &operation.target_node_id).is_none(),
        ..VolumeOperationStatus::default()
    })
}

/// Returns the operation with the given ID, if it is running.
pub(crate) fn running<'a>(store: &'a Store, id: &str) -> Option<&'a VolumeOperation> {
    let mut operations = store.busy_volumes().filter_map(|volume| volume.running_operation());
    operations.find(|operation| operation.id == id)
}

/// An operation and its volumes.
pub(crate) type Group<'a> = (&'a VolumeOperation, Vec<Arc<Volume>>);

/// Groups volumes by their latest operation.
fn by_operation<'a>(volumes: impl Iterator<Item = &'a Arc<Volume>>) -> Vec<Group<'a>> {
    let mut groups = std::collections::BTreeMap::new();
    for volume in volumes {
        let Some(operation) = &volume.operation else { continue };
        groups.entry(&operation.id).or_insert((operation, Vec::new())).1.push(Arc::clone(volume));
    }
    groups.into_values().collect()
}

/// Finds a running or ended operation.
pub(crate) fn find<'a>(store: &'a Store, id: &str) -> Result<Group<'a>, OperationError> {
    let mut running = by_operation(store.busy_volumes()).into_iter();
    if let Some(group) = running.find(|(operation, _)| operation.id == id) {
        return Ok(group);
    }

    let ended = store.volumes().find_map(|volume| volume.operation_by_id(id));
    let volumes = store.volumes().filter(|volume| volume.operation_by_id(id).is_some());
    Ok((ended.ok_or(OperationError::Unknown)?, volumes.cloned().collect()))
}

/// Returns the volume's node if it is up.
pub(crate) fn reachable_node(store: &Store, volume: &Volume) -> Option<NodeId> {
    let node = store.node(volume.node?)?;
    (node.status.state() == NodeState::Ready).then_some(node.id)
}

pub(crate) fn node_name(store: &Store, id: &str) -> String {
    let node = id.parse().ok().and_then(|id| store.node(id));
    node.map_or(id, |node| &node.spec.name).to_owned()
}

pub(crate) fn epoch(store: &Store) -> u64 {
    store.cluster().map_or(0, |cluster| cluster.state.epoch)
}

#[cfg(test)]
mod tests;
