//! Ends rollouts, migrations and updates at a user's request. Nothing is rolled back.
//!
//! `reason` is a sentence such as "canceled by ann". Each function returns notes on the state that
//! it leaves, and does nothing if the operation has already ended.

use shoal_proto::v1::{StackRollout, StackRolloutState, TaskState, UpdateState};
use shoal_proto::{ServiceId, StackId, TaskId};

use super::{finish, targets};
use crate::clock_random::Context;
use crate::conflict;
use crate::orchestrator::{self, finished_work};
use crate::store::{Changes, Service, Stack, Store};

/// Ends the stack's rollout, stops its unfinished migrations and pauses its updates.
pub(crate) fn cancel(
    store: &Store,
    id: StackId,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let Some((stack, rollout)) = active_rollout(store, id) else { return Vec::new() };
    end(store, stack, rollout, reason, context, changes);

    let mut notes = Vec::new();
    let awaited = targets(rollout).filter_map(|target| store.service(target.service));
    for service in awaited.filter(|service| !service.removing && !service.is_stopped()) {
        if conflict::is_migration(stack, service) && !finished_work::is_complete(store, service) {
            notes.push(stop_migration(store, service, reason, context, changes));
        } else if is_updating(service) {
            changes.update(context, paused(service, reason, context));
            notes.push(format!("the update of service {} is paused", service.spec.name));
        }
    }

    let name = &stack.spec.name;
    let deploy = if rollout.is_git_sync() {
        format!("push a commit or sync again (\"ctl stack sync {name}\")")
    } else {
        "deploy again (\"ctl stack deploy\")".to_owned()
    };
    notes.push(format!("stack {name} keeps revision {}; to continue, {deploy}", stack.revision));
    if rollout.previous_revision != 0 && rollout.state() == StackRolloutState::InProgress {
        notes.push(format!("to undo the changes, roll back (\"ctl stack rollback {name}\")"));
    }
    notes
}

/// Ends only the record of the stack's rollout, so that no automatic rollback follows.
pub(crate) fn end_replaced(
    store: &Store,
    id: StackId,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let Some((stack, rollout)) = active_rollout(store, id) else { return Vec::new() };
    end(store, stack, rollout, reason, context, changes);
    vec![format!("the rollout of stack {} has ended, and is not rolled back", stack.spec.name)]
}

/// Stops the migration that runs the task, and cancels the rollout that awaits it.
pub(crate) fn cancel_migration(
    store: &Store,
    id: TaskId,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let task = store.task(id).filter(|task| task.is_live());
    let Some(service) = task.and_then(|task| store.service(task.service)) else {
        return Vec::new();
    };

    if let Some((stack, rollout)) = service.stack.and_then(|id| active_rollout(store, id))
        && targets(rollout).any(|target| target.service == service.id)
        && !service.is_stopped()
    {
        return cancel(store, stack.id, reason, context, changes);
    }
    vec![stop_migration(store, service, reason, context, changes)]
}

/// Pauses the service's update or rollback.
pub(crate) fn pause_update(
    store: &Store,
    id: ServiceId,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let Some(service) = store.service(id).filter(|service| is_updating(service)) else {
        return Vec::new();
    };
    changes.update(context, paused(service, reason, context));

    let name = &service.spec.name;
    vec![format!(
        "the update of service {name} is paused; run \"ctl service update {name}\" to resume, or \
         roll it back (\"ctl service rollback {name}\")"
    )]
}

fn active_rollout(store: &Store, id: StackId) -> Option<(&Stack, &StackRollout)> {
    let stack: &Stack = store.stack(id)?;
    Some((stack, stack.rollout.as_ref().filter(|rollout| rollout.is_active())?))
}

/// Records that `rollout` has ended for `reason`.
pub(super) fn end(
    store: &Store,
    stack: &Stack,
    rollout: &StackRollout,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let mut ended = StackRollout { cancellation: reason.to_owned(), ..rollout.clone() };
    ended.set_state(StackRolloutState::Failed);
    ended.reasons.insert(0, reason.to_owned());
    finish(store, stack, ended, context, changes);
}

fn is_updating(service: &Service) -> bool {
    matches!(service.update.state(), UpdateState::Updating | UpdateState::RollingBack)
}

/// Returns the service with its update paused. A job has no update, and only records the reason.
fn paused(service: &Service, reason: &str, context: &Context<'_>) -> Service {
    let mut new = service.clone();
    reason.clone_into(&mut new.update.cancellation);
    if service.is_job() {
        return new;
    }

    new.update.set_state(match service.update.state() {
        UpdateState::RollingBack | UpdateState::RollbackPaused => UpdateState::RollbackPaused,
        _ => UpdateState::Paused,
    });
    new.update.ended_at = Some(context.stamp());
    new.update.after_failure = false;
    new.update.end_hold();
    reason.clone_into(&mut new.update.message);
    new
}

/// Stops the tasks of a migration, and keeps them from being replaced. Returns a note.
fn stop_migration(
    store: &Store,
    service: &Service,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> String {
    let name = &service.spec.name;
    let mut has_started = false;
    for task in store.service_tasks(service.id).filter(|task| task.is_live()) {
        has_started |= task.state() >= TaskState::Starting;
        orchestrator::stop(task, TaskState::Shutdown, || reason.to_owned(), context, changes);
    }

    changes.update(context, paused(service, reason, context));

    let outcome = match has_started {
        true => "is stopped, and the data may be partly migrated",
        false => "does not start",
    };
    format!(
        "migration {name} {outcome}; deploy again, or run it now (\"ctl service update --force \
         {name}\")"
    )
}
