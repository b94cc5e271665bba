//! The activities that the records of a stack, its services and its Git source describe.

use std::time::{Duration, SystemTime};

use shoal_proto::Timestamp;
use shoal_proto::v1::{
    GitSourceState, Operation, OperationKind as Kind, RunState, StackRestoreState, StackRollout,
    StackRolloutState, TaskState, UpdateState,
};

use super::{Activity, Record, Scope, Stage, describe, is_within};
use crate::orchestrator::{canary, dependency, one_shots, run_state};
use crate::store::{Service, Stack, Store, Task};
use crate::volume::mounts;

/// Age at which a rollout or an update counts as failing. The end of a hold restarts it.
const ROLLOUT_WAIT_TIMEOUT: Duration = Duration::from_secs(600);
/// Time for which a task may await its ports, its health or a dependency before its rollout is slow.
const READINESS_WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time after a migration in which the one that follows it counts as running before it has started.
const SUCCESSION_PERIOD: Duration = Duration::from_secs(30);
/// Time without a node after which a task makes its rollout count as failing.
const PLACEMENT_WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after a start in which its client sees the services converge.
const SETTLE_PERIOD: Duration = Duration::from_secs(5);
/// Longest time for which a start delays a sync, which may bring the fix for a failing start.
const START_TIMEOUT: Duration = Duration::from_secs(120);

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
        let migrations = migrations(store, stack, service, now);
        // A migration stands for the update or start that runs it.
        if migrations.is_empty() {
            found.extend(of_service(store, service, now));
        }
        found.extend(migrations);
    }
    found
}

/// Returns the service's tasks that run a migration, or are about to continue a sequence of them.
fn migrations(store: &Store, stack: &Stack, service: &Service, now: SystemTime) -> Vec<Activity> {
    if !is_migration(stack, service) {
        return Vec::new();
    }

    let is_next = dependency::follows_completion(store, service, |task| {
        is_within(task.status.since, SUCCESSION_PERIOD, now)
    });
    let tasks = store.service_tasks(service.id);
    let working = tasks.filter(|task| is_working(store, task, is_next));
    working.map(|task| migration(store, stack, service, task)).collect()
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
        let hold = canary::blocking_hold(store, service);
        let (stage, progress) = if hold.is_some_and(|hold| hold.is_planned()) {
            (Stage::FailingUpdate, "canary")
        } else if is_update_failing(store, service, now) {
            (Stage::FailingUpdate, "not converging")
        } else {
            (Stage::ServiceUpdate, "converging")
        };
        let update = describe(Kind::Update, name, subject, service.update.started_at);
        (stage, Operation { progress: progress.to_owned(), ..update })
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
/// a dependency can be replaced without harm, unless it `is_next` in a sequence of migrations:
/// whatever has waited for the previous one would then go ahead just as this one starts.
fn is_working(store: &Store, task: &Task, is_next: bool) -> bool {
    let is_about_to_start = is_next && task.failures == 0;
    task.is_live()
        && (has_started(task) || is_about_to_start)
        && !task.is_suspended()
        && !store.is_lost(task)
}

fn has_started(task: &Task) -> bool {
    matches!(task.state(), TaskState::Starting | TaskState::Running)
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
    let (stage, progress) = if canary::resting_since(store, stack).is_some() {
        (Stage::Canary, "canary")
    } else if is_failing(store, rollout, now) {
        (Stage::FailingRollout, "not converging")
    } else if is_slow(store, rollout, now) {
        (Stage::SlowRollout, "converging")
    } else {
        (Stage::Rollout, "converging")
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
    is_overdue(rollout.started_at, awaited_services(store, rollout), now)
        || awaited_services(store, rollout).any(|service| has_task_in_trouble(store, service, now))
}

/// Returns whether the service's update is unlikely to end without a fix.
fn is_update_failing(store: &Store, service: &Service, now: SystemTime) -> bool {
    is_overdue(service.update.started_at, std::iter::once(service), now)
        || has_task_in_trouble(store, service, now)
        || dependency::unsatisfiable(store, service).is_some()
        || dependency::needs_failed_one_shot(store, service)
}

/// Returns whether the updates of `services` have lasted too long since `started_at`, and since their
/// latest hold.
fn is_overdue<'a>(
    started_at: Option<Timestamp>,
    mut services: impl Iterator<Item = &'a Service>,
    now: SystemTime,
) -> bool {
    let is_recent = |time| is_within(time, ROLLOUT_WAIT_TIMEOUT, now);
    !is_recent(started_at)
        && !services.any(|service| is_suspected(service) || is_recent(service.update.hold_ended_at))
}

fn is_suspected(service: &Service) -> bool {
    service.hold().is_some_and(|hold| !hold.is_planned())
}

fn has_task_in_trouble(store: &Store, service: &Service, now: SystemTime) -> bool {
    store.service_tasks(service.id).any(|task| {
        let is_retry = task.failures > 0 && !task.is_healthy();
        let is_unplaced = task.node.is_none()
            && task.waiting_for.is_empty()
            && !is_within(Some(task.meta.created_at), PLACEMENT_WAIT_TIMEOUT, now);
        // The task of an earlier spec is about to be replaced, as at the start of a rollback.
        let is_stuck = service.is_current(task) && (is_retry || is_unplaced);
        task.is_live() && (is_stuck || store.is_lost(task))
    })
}

/// Returns whether a task of the rollout has awaited its ports, its health or a dependency for so
/// long that the next deploy may be its fix. That is so at once if a task listens on the wrong port,
/// or if an update is held on suspicion.
pub(super) fn is_slow(store: &Store, rollout: &StackRollout, now: SystemTime) -> bool {
    let needs_fix = |service: &Service| is_suspected(service) || listens_elsewhere(store, service);
    if awaited_services(store, rollout).any(needs_fix) {
        return true;
    }
    !is_within(rollout.started_at, READINESS_WAIT_TIMEOUT, now)
        && awaited_services(store, rollout).any(|service| has_slow_task(store, service, now))
}

/// Returns whether a new task waits for a routed port, and listens on another port or address.
fn listens_elsewhere(store: &Store, service: &Service) -> bool {
    store
        .service_tasks(service.id)
        .filter(|task| task.is_live() && service.is_current(task) && task.status.awaits_ports())
        .filter_map(|task| task.status.missing_port())
        .any(|port| port.loopback_only || !port.other_ports.is_empty())
}

fn has_slow_task(store: &Store, service: &Service, now: SystemTime) -> bool {
    let tasks = store.service_tasks(service.id);
    let mut unready =
        tasks.filter(|task| task.is_live() && service.is_current(task) && !task.is_healthy());
    unready.any(|task| match has_started(task) {
        true => !is_within(task.status.since, READINESS_WAIT_TIMEOUT, now),
        false => {
            !is_within(Some(task.meta.created_at), READINESS_WAIT_TIMEOUT, now)
                && dependency::unmet(store, service).is_some()
        }
    })
}

fn awaited_services<'a>(
    store: &'a Store,
    rollout: &'a StackRollout,
) -> impl Iterator<Item = &'a Service> {
    let ids = rollout.services.iter().filter_map(|awaited| awaited.id.parse().ok());
    ids.filter_map(move |id| store.service(id)).map(|service| &**service)
}

/// A migration needs its dependencies, and the services with data, which it may use without naming
/// them.
fn migration(store: &Store, stack: &Stack, service: &Service, task: &Task) -> Activity {
    let mut scope = Scope::default();
    scope.add_service(store, service);
    for needed in run_state::dependencies(store, vec![service], |_| true).into_values() {
        scope.add_service(store, needed);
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
        progress: if has_started(task) { "running" } else { "starting" }.to_owned(),
        ..describe(Kind::Migration, &key, subject, task.status.since)
    };
    Activity::new(Stage::Migration, scope, Record::Task(task.id), operation)
}
