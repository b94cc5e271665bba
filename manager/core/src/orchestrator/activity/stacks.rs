//! The activities that the records of a stack, its services and its Git source describe.

use std::time::{Duration, SystemTime};

use shoal_proto::v1::{
    GitSourceState, Operation, OperationKind as Kind, RunState, StackRestoreState, StackRollout,
    StackRolloutState, TaskState, UpdateState,
};

use super::{Activity, Record, Scope, Stage, describe, is_within};
use crate::orchestrator::{counts, manual_stop, one_shots, run_state};
use crate::store::{Service, Stack, Store, Task};
use crate::volume::mounts;

/// Age at which a rollout counts as failing.
const ROLLOUT_PATIENCE: Duration = Duration::from_secs(600);
/// Time without a node after which a task makes its rollout count as failing.
const PLACEMENT_PATIENCE: Duration = Duration::from_secs(10);
/// Time after a start in which its client sees the services converge.
const SETTLE_PERIOD: Duration = Duration::from_secs(5);
/// Longest time for which a start delays a sync, which may bring the fix for a failing start.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns whether an operator has stopped the stack: at least one service is stopped, and no other
/// service should have a running task.
pub(crate) fn is_stack_stopped(store: &Store, stack: &Stack) -> bool {
    let services = || store.stack_services(stack.id).filter(|service| !service.removing);
    let is_stopped = |service: &Service| manual_stop::is_stopped_by_operator(store, service);
    services().any(|service| is_stopped(service))
        && services().all(|service| is_stopped(service) || counts(store, service).desired == 0)
}

/// Returns whether a run of the service may change the stack's data: other services await its
/// completion, or a rollout awaits it as a job that has a dependency or a volume.
pub(crate) fn is_migration(stack: &Stack, service: &Service) -> bool {
    if service.spec.schedule.is_some() {
        return false;
    }

    let name = &service.spec.name;
    let reaches_data = !service.spec.depends_on.is_empty() || has_data(service);
    let mut awaited = active_rollout(stack).into_iter().flat_map(|rollout| &rollout.services);
    let is_awaited_job =
        service.is_job() && reaches_data && awaited.any(|awaited| awaited.name == *name);
    is_awaited_job || one_shots(&stack.spec).any(|one_shot| one_shot == name)
}

/// Returns the activities of the named stack, except for those of its volumes.
pub(super) fn of_stack(store: &Store, name: &str, now: SystemTime) -> Vec<Activity> {
    let mut found = Vec::from_iter(restore(store, name));
    found.extend(build(store, name));
    let Some(stack) = store.stack_by_name(name) else { return found };
    if stack.removing {
        found.push(removal(stack));
        return found;
    }

    found.extend(active_rollout(stack).map(|active| rollout(store, stack, active, now)));
    for service in store.stack_services(stack.id).filter(|service| !service.removing) {
        found.extend(of_service(store, service, now));
        if is_migration(stack, service) {
            let tasks = store.service_tasks(service.id).filter(|task| is_working(store, task));
            found.extend(tasks.map(|task| migration(store, stack, service, task)));
        }
    }
    found
}

/// Returns the service's start, or its update outside a rollout.
pub(super) fn of_service(store: &Store, service: &Service, now: SystemTime) -> Option<Activity> {
    let name = &service.spec.name;
    let stack = service.stack.and_then(|id| store.stack(id));
    let is_in_rollout = stack.is_some_and(|stack| active_rollout(stack).is_some());
    let is_updating =
        matches!(service.update.state(), UpdateState::Updating | UpdateState::RollingBack);

    let subject = format!("service {name}");
    let (stage, operation) = if is_updating && !is_in_rollout && !service.is_stopped() {
        (Stage::ServiceUpdate, describe(Kind::Update, name, subject, service.update.started_at))
    } else if is_starting(store, service, now) {
        let start = describe(Kind::Start, name, subject, service.run.changed_at);
        (Stage::Start, Operation { cancelable: false, ..start })
    } else {
        return None;
    };

    let mut scope = Scope::default();
    scope.add_service(store, service);
    Some(Activity::new(stage, scope, Record::Service(service.id), operation))
}

fn active_rollout(stack: &Stack) -> Option<&StackRollout> {
    stack.rollout.as_ref().filter(|rollout| rollout.is_active())
}

fn has_data(service: &Service) -> bool {
    mounts::of_service(service).any(|mount| !mount.read_only && mount.is_node_local())
}

/// Returns whether the task's command may be running. A task that still waits for its image or for
/// a dependency can be replaced without harm.
fn is_working(store: &Store, task: &Task) -> bool {
    task.is_live()
        && matches!(task.state(), TaskState::Starting | TaskState::Running)
        && !task.is_suspended()
        && !store.is_lost(task)
}

fn is_starting(store: &Store, service: &Service, now: SystemTime) -> bool {
    if !is_within(service.run.changed_at, START_TIMEOUT, now) {
        return false;
    }

    let is_settling =
        |task: &Task| !task.is_healthy() || is_within(task.status.since, SETTLE_PERIOD, now);
    match service.run.state() {
        RunState::Stopped => false,
        RunState::Restarting => true,
        RunState::Started => {
            let mut tasks = store.service_tasks(service.id).filter(|task| task.is_live());
            is_within(service.run.changed_at, SETTLE_PERIOD, now)
                || tasks.any(|task| is_settling(task))
        }
    }
}

fn removal(stack: &Stack) -> Activity {
    let name = &stack.spec.name;
    let subject = format!("stack {name}");
    let operation = Operation {
        cancelable: false,
        ..describe(Kind::Removal, name, subject, Some(stack.meta.updated_at))
    };
    Activity::new(Stage::Removal, Scope::of_stack(name), Record::Removal(stack.id), operation)
}

fn restore(store: &Store, name: &str) -> Option<Activity> {
    let restore = store.latest_restore(name)?;
    let plan = restore.plan.as_ref()?;
    let progress = match restore.status.state() {
        StackRestoreState::Stopping => "stopping the services",
        _ => "downloading",
    };

    let key = format!("{:.12}", restore.status.id);
    let operation = Operation {
        author: plan.author.as_ref().map(|author| author.user.clone()).unwrap_or_default(),
        progress: progress.to_owned(),
        ..describe(Kind::Restore, &key, format!("stack {name}"), Some(restore.meta.created_at))
    };
    let record = Record::Restore(name.to_owned());
    Some(Activity::new(Stage::Restore, Scope::of_stack(name), record, operation))
}

fn build(store: &Store, name: &str) -> Option<Activity> {
    let source = store.git_source(name)?;
    let progress = match source.state() {
        GitSourceState::Pending => "starting",
        GitSourceState::Building => "building",
        GitSourceState::Retrying => "retrying",
        _ => return None,
    };

    let key = format!("{name}-{}", source.sync_number());
    let started_at = source.status.sync.as_ref().and_then(|sync| sync.started_at);
    let operation = Operation {
        author: source.user(),
        progress: progress.to_owned(),
        ..describe(Kind::Sync, &key, format!("stack {name}"), started_at)
    };
    let record = Record::Sync(name.to_owned());
    Some(Activity::new(Stage::Build, Scope::of_stack(name), record, operation))
}

fn rollout(store: &Store, stack: &Stack, rollout: &StackRollout, now: SystemTime) -> Activity {
    let name = &stack.spec.name;
    let is_rollback =
        rollout.restored_revision != 0 || rollout.state() == StackRolloutState::RollingBack;
    let kind = match (is_rollback, rollout.images.is_empty()) {
        (true, _) => Kind::Rollback,
        (false, true) => Kind::Deploy,
        (false, false) => Kind::ImageUpdate,
    };
    let (stage, progress) = match is_failing(store, rollout, now) {
        true => (Stage::FailingRollout, "not converging"),
        false => (Stage::Rollout, "converging"),
    };

    let key = format!("{name}-{}", rollout.number);
    let operation = Operation {
        author: rollout.author.as_ref().map(|author| author.user.clone()).unwrap_or_default(),
        progress: progress.to_owned(),
        ..describe(kind, &key, format!("stack {name}"), rollout.started_at)
    };
    Activity::new(stage, Scope::of_stack(name), Record::Rollout(stack.id), operation)
}

/// Returns whether the rollout is unlikely to succeed without a fix.
fn is_failing(store: &Store, rollout: &StackRollout, now: SystemTime) -> bool {
    if !is_within(rollout.started_at, ROLLOUT_PATIENCE, now) {
        return true;
    }

    let is_in_trouble = |task: &Task| {
        let is_retry = task.failures > 0 && !task.is_healthy();
        let is_unplaced = task.node.is_none()
            && task.waiting_for.is_empty()
            && !is_within(Some(task.meta.created_at), PLACEMENT_PATIENCE, now);
        task.is_live() && (is_retry || is_unplaced || store.is_lost(task))
    };
    let services = rollout.services.iter().filter_map(|awaited| awaited.id.parse().ok());
    services.flat_map(|id| store.service_tasks(id)).any(|task| is_in_trouble(task))
}

/// A migration needs its dependencies, and the services with data, which it may use without naming
/// them.
fn migration(store: &Store, stack: &Stack, service: &Service, task: &Task) -> Activity {
    let mut scope = Scope::default();
    scope.add_service(store, service);
    for dependency in run_state::dependencies(store, vec![service], |_| true).into_values() {
        scope.add_service(store, dependency);
    }
    for stateful in store.stack_services(stack.id).filter(|other| has_data(other)) {
        scope.add_service(store, stateful);
    }
    // A dependency in another stack must not make that stack wait.
    scope.stacks.retain(|name| *name == stack.spec.name);

    let key = format!("{:.12}", task.id.to_string());
    let subject = format!("service {}", service.spec.name);
    let author = active_rollout(stack).and_then(|rollout| rollout.author.as_ref());
    let operation = Operation {
        author: author.map(|author| author.user.clone()).unwrap_or_default(),
        progress: "running".to_owned(),
        ..describe(Kind::Migration, &key, subject, task.status.since)
    };
    Activity::new(Stage::Migration, scope, Record::Task(task.id), operation)
}
