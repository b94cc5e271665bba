//! Lists and cancels operations of every kind. The module that owns an operation's record ends it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{GitSourceState, Operation, OperationKind};
use shoal_proto::{BackupId, StackId};

use super::stack_rollout;
use crate::clock_random::Context;
use crate::conflict::admission::Replacement;
use crate::conflict::{self, Action, Activity, Record, Request, Scope, Stage};
use crate::restore::stack_restore;
use crate::store::{Change, Changes, GitSource, Object, Store};
use crate::volume_operation::{self, OperationError};
use crate::{backup, git_source};

/// The reason why an operation is not canceled.
#[derive(Debug, thiserror::Error)]
pub enum CancelError {
    /// The operation with this title cannot be ended in its current step.
    #[error("{0} cannot be canceled in its current step")]
    NotCancelable(String),
    /// The volume operation has ended or committed.
    #[error(transparent)]
    Volume(#[from] OperationError),
}

/// Ends an operation, and records `reason`, such as "canceled by ann", as its result. Returns notes
/// on the state in which it leaves the stack.
///
/// # Errors
/// Fails if the operation cannot be ended in its current step.
pub fn cancel(
    store: &Store,
    activity: &Activity,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<String>, CancelError> {
    let not_cancelable = || CancelError::NotCancelable(activity.operation.title());
    if !activity.operation.cancelable {
        return Err(not_cancelable());
    }

    Ok(match &activity.record {
        Record::Rollout(id) => stack_rollout::cancel(store, *id, reason, context, changes),
        Record::Task(id) => stack_rollout::cancel_migration(store, *id, reason, context, changes),
        Record::Service(id) => stack_rollout::pause_update(store, *id, reason, context, changes),
        Record::Sync(stack) => git_source::cancel_sync(store, stack, reason, context, changes),
        Record::Restore(stack) => stack_restore::cancel(store, stack, reason, context, changes),
        Record::VolumeOperation(id) => {
            volume_operation::cancel(store, id, reason, context, changes)?;
            vec![volume_note(store, activity)]
        }
        Record::BackupRun(id) => {
            backup::cancel_run(store, *id, reason, context, changes);
            vec![SKIPPED_BACKUP.to_owned()]
        }
        Record::BackupSchedule(id) => {
            backup::skip_scheduled(store, *id, context, changes);
            vec![SKIPPED_BACKUP.to_owned()]
        }
        Record::Removal(_) => return Err(not_cancelable()),
    })
}

/// The note on a canceled backup.
const SKIPPED_BACKUP: &str = "this backup is skipped, and the services that it has paused or \
    stopped continue; earlier backups and the schedule are unchanged";

fn volume_note(store: &Store, activity: &Activity) -> String {
    let Operation { subject, volume_operation_id, .. } = &activity.operation;
    let running = volume_operation::running(store, volume_operation_id);
    if running.is_some_and(|running| running.step_done && running.awaits_protection) {
        return format!("{subject} keeps its new data, and no longer waits for its standby");
    }

    match activity.operation.kind() {
        OperationKind::Backup => SKIPPED_BACKUP.to_owned(),
        OperationKind::Clone => {
            "the original keeps its data; remove the clone (\"ctl stack rm\")".to_owned()
        }
        kind => format!(
            "{subject} keeps its previous data and node, and the services that the {kind} has \
             stopped start again"
        ),
    }
}

/// Adds the ends of the operations of a [`conflict::Turn::Replace`] to `replacement`, with a
/// `reason` that names the request.
pub fn replace(
    activities: &[Activity],
    reason: &str,
    context: &Context<'_>,
    replacement: &mut Replacement,
) {
    for activity in activities {
        let store = replacement.store();
        let mut ending = Changes::default();
        match &activity.record {
            Record::Rollout(id) => {
                stack_rollout::end_replaced(store, *id, reason, context, &mut ending);
            }
            Record::VolumeOperation(id) => {
                backup::yield_backup(store, id, reason, context, &mut ending);
            }
            // The table replaces only rollouts and the backups of volumes.
            Record::Sync(_)
            | Record::Task(_)
            | Record::Service(_)
            | Record::Removal(_)
            | Record::Restore(_)
            | Record::BackupRun(_)
            | Record::BackupSchedule(_) => {}
        }
        replacement.add(ending);
    }
}

/// Returns the operation with the given ID, as [`list`] shows it.
#[must_use]
pub fn find(store: &Store, id: &str, now: SystemTime) -> Option<Activity> {
    activities(store, now).into_iter().find(|activity| activity.operation.id == id)
}

/// Returns the operations of the whole cluster, each with what it waits for.
#[must_use]
pub fn list(store: &Store, now: SystemTime) -> Vec<Operation> {
    let all = activities(store, now);
    let mut operations = Vec::new();
    for activity in &all {
        let mut operation = activity.operation.clone();
        if operation.author.is_empty() {
            operation.author = author_from_events(store, activity).unwrap_or_default();
        }

        let awaited = blocker(store, activity, &all, now);
        if let Some(blocker) = awaited.or_else(|| slot_holder(store, activity, &all, now)) {
            operation.waiting_for = blocker.title();
            operation.waiting_for_id = blocker.id;
        } else if let Record::Rollout(id) = activity.record {
            operation.waiting_for = unready_task(store, id).unwrap_or_default();
        }
        operations.push(operation);
    }
    operations
}

/// Returns the user who has started an update or a migration outside a rollout. Their records name
/// nobody, but the service has an event at their start.
fn author_from_events(store: &Store, activity: &Activity) -> Option<String> {
    /// Longest time between a user's change and the start of the operation that it causes.
    const START_DELAY: Duration = Duration::from_secs(5);

    let (service, started_at) = match activity.record {
        Record::Service(id) => (id, activity.operation.started_at?),
        Record::Task(id) => store.task(id).map(|task| (task.service, task.meta.created_at))?,
        _ => return None,
    };
    let (service, started_at) = (service.to_string(), system_time(&started_at));

    let events = store.history(0);
    let of_service = events.iter().filter(|event| event.kind == "service" && event.id == service);
    let by_users = of_service.filter_map(|event| {
        let distance = abs_diff(system_time(event.time.as_ref()?), started_at);
        Some((distance, &event.author.as_ref()?.user))
    });
    let (distance, user) = by_users.min()?;
    (distance <= START_DELAY).then(|| user.clone())
}

/// Describes `requests`, which `changes` start, by their kind, subject and stacks.
#[must_use]
pub fn describe_requests(store: &Store, requests: &[Request], changes: &Changes) -> Operation {
    let Some(main) = requests.first() else { return Operation::default() };
    let stacks = BTreeSet::from_iter(requests.iter().flat_map(|request| &request.scope.stacks));
    Operation {
        kind: main.action.kind().into(),
        subject: subject(store, main, changes),
        stacks: stacks.into_iter().cloned().collect(),
        ..Operation::default()
    }
}

fn subject(store: &Store, request: &Request, changes: &Changes) -> String {
    let Request { action, scope } = request;
    let node = changes.as_slice().iter().find_map(|change| match change {
        Change::Put { object: Object::Node(node), .. } if *action == Action::Drain => Some(node),
        _ => None,
    });
    let volumes = scope.volumes.iter().filter_map(|id| store.volume(*id));
    let volumes: Vec<&str> = volumes.map(|volume| volume.name.as_str()).collect();
    let is_edit = matches!(action, Action::Update | Action::Start | Action::Stop);
    let edits_single_service = is_edit && scope.services.len() == 1;

    let (kind, names) = if let Some(node) = node {
        ("node", vec![node.spec.name.as_str()])
    } else if !volumes.is_empty() {
        ("volume", volumes)
    } else if edits_single_service || scope.stacks.is_empty() {
        ("service", scope.services.iter().map(String::as_str).collect())
    } else {
        ("stack", scope.stacks.iter().map(String::as_str).collect())
    };
    format!("{kind} {}", names.join(", "))
}

/// Returns the activities, and the commits that are queued behind them.
fn activities(store: &Store, now: SystemTime) -> Vec<Activity> {
    let mut all = conflict::all(store, now);
    for source in store.git_sources() {
        let record = Record::Sync(source.status.stack.clone());
        if all.iter().all(|activity| activity.record != record) {
            all.extend(queued_commit(store, source, now));
        }
    }
    all
}

/// Returns the sync of a new commit that another operation keeps from starting.
fn queued_commit(store: &Store, source: &GitSource, now: SystemTime) -> Option<Activity> {
    let has_new_commit = !source.status.head.is_empty() && !source.has_current_sync();
    if !has_new_commit || source.is_suspended() {
        return None;
    }

    let stack = &source.status.stack;
    let request = Request { action: Action::Sync, scope: Scope::of_stack(stack) };
    let record = Record::Sync(stack.clone());
    conflict::step_blocker(store, &record, &request, now)?;

    let operation = Operation {
        id: format!("sync-{stack}-{}", source.sync_number() + 1),
        kind: OperationKind::Sync.into(),
        subject: format!("stack {stack}"),
        stacks: vec![stack.clone()],
        author: source.user(),
        started_at: Some(source.meta.updated_at),
        progress: format!("commit {:.7} is queued", source.status.head),
        // The record still describes the previous sync.
        cancelable: false,
        ..Operation::default()
    };
    Some(Activity { stage: Stage::Build, scope: request.scope, record, operation })
}

/// Returns the operation that delays the next step of `waiter`.
fn blocker(
    store: &Store,
    waiter: &Activity,
    all: &[Activity],
    now: SystemTime,
) -> Option<Operation> {
    let (action, scope) = match &waiter.record {
        Record::Rollout(_) => {
            let part = all.iter().find(|other| is_awaited_by_rollout(other, waiter))?;
            return Some(part.operation.clone());
        }
        Record::Sync(stack) if store.git_source(stack)?.state() != GitSourceState::Building => {
            (Action::Sync, waiter.scope.clone())
        }
        Record::BackupSchedule(_) => (Action::Backup, waiter.scope.clone()),
        Record::BackupRun(id) => (Action::Backup, unstarted_part(store, *id, &waiter.scope)?),
        Record::VolumeOperation(id) => {
            volume_operation::running(store, id)?.waiting_since?;
            let is_conversion = waiter.operation.kind() == OperationKind::Conversion;
            (if is_conversion { Action::Update } else { Action::Move }, waiter.scope.clone())
        }
        _ => return None,
    };

    let blocker = conflict::step_blocker(store, &waiter.record, &Request { action, scope }, now)?;
    Some(blocker.operation)
}

/// Returns the backup whose slot on a node `waiter` needs, if it is a backup run.
fn slot_holder(
    store: &Store,
    waiter: &Activity,
    all: &[Activity],
    now: SystemTime,
) -> Option<Operation> {
    let Record::BackupRun(id) = &waiter.record else { return None };
    let run = &store.backup_run(&id.to_string())?.run;
    let record = Record::VolumeOperation(backup::run::slot_blocker(store, run, now)?);
    let holder = all.iter().find(|other| other.record == record)?;
    Some(holder.operation.clone())
}

fn is_awaited_by_rollout(other: &Activity, rollout: &Activity) -> bool {
    matches!(other.operation.kind(), OperationKind::Migration | OperationKind::Conversion)
        && other.scope.overlaps(&rollout.scope)
}

/// Returns the scope of the volumes whose backup a run has yet to start.
fn unstarted_part(store: &Store, id: BackupId, whole: &Scope) -> Option<Scope> {
    let entries = &store.backup_run(&id.to_string())?.run.volumes;
    if entries.is_empty() {
        return Some(whole.clone());
    }

    let unstarted =
        entries.iter().filter(|entry| entry.is_pending() && entry.operation_id.is_empty());
    let volumes = unstarted.filter_map(|entry| store.volume(entry.volume_id.parse().ok()?));
    Some(Scope::of_volumes(store, volumes.map(Arc::as_ref)))
}

/// Names the first task of the stack's rollout that is not ready.
fn unready_task(store: &Store, id: StackId) -> Option<String> {
    let rollout = store.stack(id)?.rollout.as_ref()?;
    let services = rollout.services.iter().filter_map(|awaited| awaited.id.parse().ok());
    let mut tasks = services.flat_map(|service| store.service_tasks(service));
    let task =
        tasks.find(|task| task.is_live() && !task.state().is_terminal() && !task.is_healthy())?;
    Some(format!("task {}.{}", task.service_name, task.slot))
}
