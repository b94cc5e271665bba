//! The control loop that advances operations. It keeps no state outside the store, so a new leader
//! continues where its predecessor stopped.

use std::sync::Arc;

use shoal_proto::v1::VolumePhase::{self, Committed, Offline, Online, Stopping, Succeeded};
use shoal_proto::v1::{
    MirrorState, TaskState, VolumeOperation, VolumeOperationKind as Kind, VolumeState,
};

use super::turn::{self, Readiness};
use super::{
    Batch, OperationError, backup_status, by_operation, epoch, group, mirrored, node_name,
    ready_node, switch,
};
use crate::clock_random::Context;
use crate::orchestrator::{run_state, stop};
use crate::store::{Changes, Node, Store, Volume};
use crate::volume::data_time;
use crate::volume::placement::newer_copy;
use crate::{conflict, mirror};

/// Returns the phase that follows `phase` in an operation of this kind.
pub(super) fn next_phase(kind: Kind, phase: VolumePhase) -> VolumePhase {
    let phases: &[VolumePhase] = match kind {
        Kind::Move | Kind::Convert => &[Online, Stopping, Offline, Committed],
        Kind::Import | Kind::Restore | Kind::Copy => &[Online, Stopping, Committed],
        Kind::Backup => &[Online],
        Kind::OfflineBackup | Kind::Switch => &[Online, Stopping, Offline],
        Kind::Unspecified => &[],
    };
    phases.iter().copied().find(|next| *next > phase).unwrap_or(Succeeded)
}

/// Returns whether an operation of this kind needs the current copy.
pub(super) fn reads_volume(kind: Kind) -> bool {
    !matches!(kind, Kind::Import | Kind::Restore | Kind::Copy)
}

/// Advances each running operation by at most one phase.
pub(crate) fn reconcile(store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
    for (operation, volumes) in by_operation(store.busy_volumes()) {
        if operation.phase() == Committed {
            complete(store, &volumes, operation, context, changes);
        }
    }
    // A stack's restore advances its own batch, together with the stack.
    for (_, batch) in Batch::all(store).iter().filter(|(id, _)| store.restore_plan(id).is_none()) {
        let advanced = batch.poll(store, context, changes).and_then(|is_done| match is_done {
            true => batch.advance(store, context, changes),
            false => Ok(()),
        });
        if let Err(error) = advanced {
            batch.abandon(&error, context, changes);
        }
    }
}

/// Returns whether an operation that has not committed has finished its phase, or why it must be
/// abandoned. Stops the users of the volumes if the phase requires that.
pub(super) fn poll(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<bool, OperationError> {
    if switch::has_arrived(volumes, operation) {
        return Ok(true);
    }
    check_not_interrupted(store, volumes, operation)?;

    if switch::is_exchanging(store, volumes, operation)
        && ready_node(store, &operation.target_node_id).is_some()
    {
        return Ok(false);
    }
    let target = check_nodes(store, volumes, operation)?;
    if operation.kind() == Kind::Switch && !switch::is_ready(store, volumes, operation, target)? {
        return Ok(false);
    }

    if operation.holds_volume() {
        let have_users_stopped = stop_users(store, volumes, operation, context, changes);
        if !have_users_stopped {
            return Ok(false);
        }
    }
    // A source node that is not ready cannot run its step of the `Stopping` phase.
    let skips_step =
        operation.phase() == Stopping && ready_node(store, &operation.source_node_id).is_none();
    let awaits_step = operation.acting_node().is_some() && !skips_step;
    if awaits_step {
        return Ok(false);
    }

    // A stack's restore was checked against the services that its commit deploys.
    if store.restore_plan(&operation.batch).is_some() {
        return Ok(true);
    }
    // Services and nodes may have changed since the operation started.
    group::check_target(store, volumes, target)?;
    take_turn(store, volumes, operation, context, changes)
}

/// Returns whether no other operation delays the next phase. Otherwise records the wait.
fn take_turn(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<bool, OperationError> {
    let waiting_since = match turn::step_readiness(store, volumes, operation, context.now) {
        Readiness::Ready => {
            check_users_can_return(store, volumes, operation)?;
            return Ok(true);
        }
        Readiness::Expired(error) => return Err(error),
        Readiness::Waiting(since) => since,
    };

    if waiting_since != operation.waiting_since {
        let waiting = VolumeOperation { waiting_since, ..operation.clone() };
        for volume in volumes {
            record((**volume).clone(), waiting.clone(), context, changes);
        }
    }
    Ok(false)
}

/// Checks that a move or backup is not about to stop a service that could not start again. A restore
/// may be the repair, and a conversion precedes the migrations of its deploy.
fn check_users_can_return(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
) -> Result<(), OperationError> {
    let is_checked = matches!(operation.kind(), Kind::Move | Kind::Switch | Kind::OfflineBackup);
    let precedes_stop = operation.phase() == Online && !operation.captured;
    if !is_checked || !precedes_stop {
        return Ok(());
    }

    let names = volumes.iter().flat_map(|volume| volume.services());
    for service in names.filter_map(|name| store.service_by_name(name)) {
        if let Some(one_shot) = run_state::incomplete_dependency(store, service) {
            let (service, one_shot) = (service.spec.name.clone(), one_shot.to_owned());
            return Err(OperationError::IncompleteDependency { service, one_shot });
        }
    }
    Ok(())
}

/// Checks that no takeover, failed step, cluster restore or host shutdown has ended the operation.
fn check_not_interrupted(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
) -> Result<(), OperationError> {
    let is_backup = operation.is_backup();
    if is_backup
        && let Some(volume) =
            volumes.iter().find(|volume| conflict::is_changing_primary(store, volume))
    {
        return Err(OperationError::Takeover(volume.name.clone()));
    }

    if !operation.error.is_empty() {
        return Err(OperationError::Step(operation.error.clone()));
    }
    // The operation may have ended after the backup was taken, and its users may have run since.
    if operation.epoch != epoch(store) {
        return Err(OperationError::ClusterRestored);
    }

    // The node has canceled its step, and could not run a dump right after its return.
    if is_backup
        && !operation.step_done
        && store.is_shutting_down(operation.source_node_id.parse().ok())
    {
        return Err(OperationError::HostShutdown(node_name(store, &operation.source_node_id)));
    }
    Ok(())
}

/// Starts the next phase of an operation. It cannot fail once [`poll`] has returned `true`.
pub(super) fn advance(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), OperationError> {
    if switch::has_arrived(volumes, operation) {
        let done = VolumeOperation { step_done: true, ..operation.clone() };
        complete(store, volumes, &done, context, changes);
        return Ok(());
    }

    let target = check_nodes(store, volumes, operation)?;
    let phase = next_phase(operation.kind(), operation.phase());
    let next = VolumeOperation { phase: phase.into(), step_done: false, ..operation.clone() };
    let mut next = reroute(next);
    next.waiting_since = None;
    next.awaits_protection = phase == Committed
        && volumes.iter().any(|volume| mirrored::state(volume) == MirrorState::Protected);

    for volume in volumes {
        if turn::outage_action(operation).is_some() {
            turn::expect_stacks(store, volume, changes);
        }

        let mut volume = (**volume).clone();
        if phase == Committed {
            backup_status::commit_copy(&mut volume, target, operation.kind(), context);
            mirrored::commit_device(&mut volume, operation);
            if !reads_volume(operation.kind()) {
                let time = data_time::of_operation(&volume, operation);
                data_time::record(&mut volume, time);
                backup_status::recall_last_backup(store, &mut volume, operation);
            }
        } else if (phase, operation.kind()) == (Offline, Kind::Switch) {
            mirror::begin_switch(&mut volume);
        }
        record(volume, next.clone(), context, changes);
    }
    Ok(())
}

/// Adjusts the transition of an offline backup to the phase in `next`. The backup ends with the step
/// that has results. After its offline step, it is online again to upload the local copy.
fn reroute(mut next: VolumeOperation) -> VolumeOperation {
    if next.kind() == Kind::OfflineBackup {
        if !next.results.is_empty() {
            next.set_phase(VolumePhase::Succeeded);
        } else if next.phase() == VolumePhase::Succeeded {
            next.set_phase(VolumePhase::Online);
            next.captured = true;
        }
    }
    next
}

/// Ends a committed operation once the new copies are in place, and protected if the old ones were.
pub(super) fn complete(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    // Only a device that is in place gets a standby, which may take over before the step's report.
    let target = operation.target_node_id.parse().ok();
    let has_failed_over =
        target.is_some() && volumes.iter().all(|volume| volume.standby() == target);
    let is_held = operation.awaits_protection
        && volumes.iter().any(|volume| mirrored::expects_protection(store, volume));

    for volume in volumes {
        let mut next = operation.clone();
        let has_ended = operation.step_done && !is_held;
        if has_failed_over || has_ended {
            next.set_phase(Succeeded);
        } else if let Some(node) = volume.node {
            // The target has a new ID if it was removed and has rejoined.
            next.target_node_id = node.to_string();
        }
        if next != *operation {
            record((**volume).clone(), next, context, changes);
        }
    }
}

/// Writes the operation `failed`, which `error` has ended.
pub(super) fn abandon(
    volumes: &[Arc<Volume>],
    failed: &VolumeOperation,
    error: &OperationError,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let is_repeated =
        matches!(error, OperationError::HostShutdown(_) | OperationError::Takeover(_));
    let is_canceled = matches!(error, OperationError::Cancellation(_));

    for volume in volumes {
        let mut volume = (**volume).clone();
        if let Some(mirror) = volume.mirror.as_mut().filter(|_| failed.kind() == Kind::Switch) {
            mirror.next_standby_id.clear();
        }
        if is_repeated {
            backup_status::make_due_again(&mut volume.backup);
        }

        let is_withdrawn = is_canceled && failed.result(&volume.name).is_none();
        if is_repeated || is_withdrawn {
            // This does not count as an attempt to back up the volume.
            changes.update(context, Volume { operation: Some(failed.clone()), ..volume });
        } else {
            record(volume, failed.clone(), context, changes);
        }
    }
}

/// Writes a transition of `operation` to a volume's record.
fn record(
    mut volume: Volume,
    operation: VolumeOperation,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    backup_status::record_result(&mut volume, &operation, context);
    volume.operation = Some(operation);
    changes.update(context, volume);
}

/// Checks that the nodes and the data that the operation needs are available. Returns the target.
pub(super) fn check_nodes<'a>(
    store: &'a Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
) -> Result<&'a Arc<Node>, OperationError> {
    for volume in volumes.iter().filter(|_| reads_volume(operation.kind())) {
        // In a restored cluster, the record may name an outdated copy.
        if volume.state != VolumeState::Ready || newer_copy(store, volume).is_some() {
            return Err(OperationError::NoData(volume.name.clone()));
        }
        if ready_node(store, &operation.source_node_id).is_none() {
            return Err(OperationError::NodeDown(volume.node_name.clone()));
        }
    }
    mirrored::check_sources(store, volumes, operation)?;
    let target = &operation.target_node_id;
    ready_node(store, target).ok_or_else(|| OperationError::NodeDown(node_name(store, target)))
}

/// Shuts down the tasks that use the volumes. Returns whether none is left on a reachable node.
/// Their replacements stay pending while the volumes are held.
fn stop_users(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
    context: &Context<'_>,
    changes: &mut Changes,
) -> bool {
    let users = crate::volume::group::users(store, volumes);
    for (task, volume) in users.values().filter(|(task, _)| task.is_live()) {
        let reason = || format!("stopped for the {} of {volume}", operation.kind());
        stop(task, TaskState::Shutdown, reason, context, changes);
    }
    let mut claimants = volumes.iter().flat_map(|volume| store.volume_tasks(volume.id));
    claimants.all(|task| store.is_lost(task))
}
