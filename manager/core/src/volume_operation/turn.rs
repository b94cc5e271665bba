//! Makes backups, moves and conversions wait for the operations that they would disturb. The rules
//! are in the table of [`conflict`].

use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::Timestamp;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{VolumeOperation, VolumeOperationKind as Kind, VolumePhase};

use super::{OperationError, by_operation, find};
use crate::conflict::{
    self, Action, Activity, RECHECK_INTERVAL, Record, Request, Scope, WAIT_TIMEOUT,
};
use crate::store::{Changes, Object, Store, Volume};

/// Whether a waiter may take its next step.
#[derive(Debug)]
pub(crate) enum Readiness {
    Ready,
    /// The waiter must store this value as its `waiting_since`, and ask again.
    Waiting(Option<Timestamp>),
    Expired(OperationError),
}

/// Returns whether an operation that has finished its phase may start the next.
pub(super) fn step_readiness(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
    now: SystemTime,
) -> Readiness {
    let Some(blocker) = outage_blocker(store, volumes, operation, now) else {
        return Readiness::Ready;
    };
    wait(&blocker, operation.waiting_since, now)
}

/// Returns when to check again whether a waiting move or conversion may continue.
pub(crate) fn recheck_at(store: &Store, now: SystemTime) -> Option<SystemTime> {
    let is_waiting = by_operation(store.busy_volumes()).iter().any(|(operation, volumes)| {
        operation.acting_node().is_none()
            && outage_blocker(store, volumes, operation, now).is_some()
    });
    is_waiting.then(|| now + RECHECK_INTERVAL)
}

/// Returns the action with which an operation asks, if its next phase stops the volumes' users.
pub(super) fn outage_action(operation: &VolumeOperation) -> Option<Action> {
    match (operation.phase(), operation.kind()) {
        (VolumePhase::Online, Kind::Move | Kind::Switch) => Some(Action::Move),
        (VolumePhase::Online, Kind::Convert) => Some(Action::Update),
        _ => None,
    }
}

fn outage_blocker(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
    now: SystemTime,
) -> Option<Activity> {
    step_blocker(store, volumes, operation, outage_action(operation)?, now)
}

fn step_blocker(
    store: &Store,
    volumes: &[Arc<Volume>],
    operation: &VolumeOperation,
    action: Action,
    now: SystemTime,
) -> Option<Activity> {
    let scope = Scope::of_volumes(store, volumes.iter().map(Arc::as_ref));
    let own = Record::VolumeOperation(operation.id.clone());
    conflict::step_blocker(store, &own, &Request { action, scope }, now)
}

/// Continues or ends a wait for `blocker`.
pub(crate) fn wait(blocker: &Activity, stored: Option<Timestamp>, now: SystemTime) -> Readiness {
    let since = stored.as_ref().map_or(now, system_time);
    if now >= since + WAIT_TIMEOUT {
        return Readiness::Expired(OperationError::WaitExpired(
            blocker.operation.title_with_remedy(),
        ));
    }
    // The clock may have been set back.
    let since = stored.filter(|_| since <= now).unwrap_or_else(|| timestamp(now));
    Readiness::Waiting(Some(since))
}

/// Makes `changes` fail if a deploy of the volume's users commits first.
pub(crate) fn expect_stacks(store: &Store, volume: &Volume, changes: &mut Changes) {
    let scope = Scope::of_volumes(store, [volume]);
    for stack in scope.stacks.iter().filter_map(|name| store.stack_by_name(name)) {
        changes.expect(&Object::Stack(Arc::clone(stack)));
    }
}

/// Applies a node's report of whether an online backup has its capture. A backup that has lost it
/// captures again, unless an operation has begun that it would have had to wait for.
pub(super) fn with_capture(
    store: &Store,
    operation: &VolumeOperation,
    captured: bool,
    now: SystemTime,
) -> VolumeOperation {
    let mut next = operation.clone();
    if operation.kind() != Kind::Backup {
        return next;
    }

    next.captured = captured;
    if !captured
        && let Ok((_, volumes)) = find(store, &operation.id)
        && let Some(blocker) = step_blocker(store, &volumes, operation, Action::Backup, now)
    {
        next.error = OperationError::CaptureLost(blocker.operation.title()).to_string();
    }
    next
}
