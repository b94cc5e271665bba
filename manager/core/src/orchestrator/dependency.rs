//! Implements `depends_on` (compose specification, "depends_on"). Tasks are prepared immediately
//! and started once their dependencies, on any node, meet their conditions.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::v1::{Dependency, DependencyCondition, Health, StackSpec, TaskState, VolumeClaim};

use super::{finished_work, global, run_state};
use crate::store::{Service, ServiceMode, Slot, Store, Task};

/// Describes the first unmet dependency. Returns `None` if the service may start.
pub(crate) fn unmet(store: &Store, service: &Service) -> Option<String> {
    unsatisfiable(store, service).or_else(|| first_unmet(store, service))
}

/// Describes a dependency that can never be met. A missing health check is only detected once a
/// task of the dependency runs.
pub(crate) fn unsatisfiable(store: &Store, service: &Service) -> Option<String> {
    let mut required = service.spec.depends_on.iter().filter(|dependency| dependency.required);
    let unchecked = required.find(|dependency| {
        let is_unchecked =
            |task: &Arc<Task>| task.is_healthy() && task.status.health() == Health::None;
        let other = store.service_by_name(&dependency.service);
        dependency.condition() == DependencyCondition::Healthy
            && other.is_some_and(|other| current_tasks(store, other).any(is_unchecked))
    })?;
    Some(format!("waiting for {} to be healthy, but it has no health check", unchecked.service))
}

/// Returns whether another service of the stack waits for `service` to complete.
pub(super) fn is_one_shot(store: &Store, service: &Service) -> bool {
    let stack = service.stack.and_then(|id| store.stack(id));
    stack.is_some_and(|stack| one_shots(&stack.spec).any(|name| name == service.spec.name))
}

/// Returns the full names of the one-shot dependencies of `service` that have not completed.
pub(crate) fn pending_one_shots<'a>(
    store: &Store,
    service: &'a Service,
) -> impl Iterator<Item = &'a str> {
    let awaited = service
        .spec
        .depends_on
        .iter()
        .filter(|dependency| dependency.condition() == DependencyCondition::Completed);
    awaited
        .filter(move |dependency| !is_met(store, dependency))
        .map(|dependency| &*dependency.service)
}

/// Returns whether `service` is a one-shot that has failed or was canceled, or waits for one,
/// directly or through other one-shots.
pub(crate) fn needs_failed_one_shot(store: &Store, service: &Service) -> bool {
    let is_pending = |other: &Service| is_one_shot(store, other) && !has_completed(store, other);
    if is_pending(service) && has_failed_run(store, service) {
        return true;
    }
    if pending_one_shots(store, service).next().is_none() {
        return false;
    }

    let pending = run_state::dependencies(store, vec![service], is_pending);
    pending.into_values().any(|other| has_failed_run(store, other))
}

fn has_failed_run(store: &Store, service: &Service) -> bool {
    let mut states = current_tasks(store, service).map(|task| task.state());
    finished_work::is_canceled(store, service)
        || states.any(|state| matches!(state, TaskState::Failed | TaskState::Rejected))
}

/// Returns whether `service` may start, and has waited for a completed task that `is_recent`.
pub(crate) fn follows_completion(
    store: &Store,
    service: &Service,
    is_recent: impl Fn(&Task) -> bool,
) -> bool {
    let dependencies = service.spec.depends_on.iter();
    let mut awaited_tasks = dependencies
        .filter(|dependency| dependency.condition() == DependencyCondition::Completed)
        .filter_map(|dependency| store.service_by_name(&dependency.service))
        .flat_map(|other| current_tasks(store, other));
    awaited_tasks.any(|task| task.state() == TaskState::Complete && is_recent(task))
        && unmet(store, service).is_none()
}

/// Returns the full names of the services, such as migrations, whose completion others wait for.
pub(crate) fn one_shots(stack: &StackSpec) -> impl Iterator<Item = &str> {
    let all =
        stack.services.iter().flat_map(|declared| &declared.spec).flat_map(|spec| &spec.depends_on);
    all.filter(|dependency| dependency.condition() == DependencyCondition::Completed)
        .map(|dependency| &*dependency.service)
}

/// Returns the tasks of the service's current spec version or job run.
fn current_tasks<'a>(
    store: &'a Store,
    service: &'a Service,
) -> impl Iterator<Item = &'a Arc<Task>> {
    store
        .service_tasks(service.id)
        .filter(|task| service.is_current(task) && !service.has_retired(task))
}

fn first_unmet(store: &Store, service: &Service) -> Option<String> {
    service.spec.depends_on.iter().find(|dependency| !is_met(store, dependency)).map(waiting_reason)
}

pub(super) fn waiting_reason(dependency: &Dependency) -> String {
    let verb = match dependency.condition() {
        DependencyCondition::Started => "start",
        DependencyCondition::Healthy => "be healthy",
        DependencyCondition::Completed => "complete",
    };
    format!("waiting for {} to {verb}", dependency.service)
}

pub(super) fn is_met(store: &Store, dependency: &Dependency) -> bool {
    let Some(other) = store.service_by_name(&dependency.service) else {
        return !dependency.required;
    };
    // As in Compose, a dependency with zero replicas satisfies every condition.
    if other.mode() == ServiceMode::Replicated(0) || other.job.skipped {
        return true;
    }
    // A scheduled job counts as started even between runs.
    if other.spec.schedule.is_some() && dependency.condition() == DependencyCondition::Started {
        return true;
    }

    // An optional dependency is only awaited until its first failure.
    let has_failed = |task: &Arc<Task>| {
        let stays_unhealthy = dependency.condition() == DependencyCondition::Healthy
            && task.status.health() == Health::Unhealthy;
        matches!(task.state(), TaskState::Failed | TaskState::Rejected)
            || task.is_suspended()
            || stays_unhealthy
    };
    if !dependency.required && (other.is_stopped() || current_tasks(store, other).any(has_failed)) {
        return true;
    }

    if dependency.condition() == DependencyCondition::Completed {
        return has_completed(store, other);
    }

    current_tasks(store, other).any(|task| match (dependency.condition(), task.state()) {
        _ if task.status.is_stopped_manually() || has_replaced_data(store, task) => false,
        (DependencyCondition::Healthy, TaskState::Complete) => {
            task.status.health() == Health::Healthy || !dependency.required
        }
        // Only the health check decides, as in Compose.
        (DependencyCondition::Healthy, _) if task.status.awaits_ports() => {
            task.status.health() == Health::Healthy
        }
        (DependencyCondition::Healthy, TaskState::Running) => task.is_healthy(),
        (_, TaskState::Running | TaskState::Complete) => true,
        // A starting task has a PID once its container runs.
        (DependencyCondition::Started, TaskState::Starting) => task.status.pid != 0,
        (DependencyCondition::Started, TaskState::Failed) => task.had_container(),
        _ => false,
    })
}

/// Returns whether a task runs on a copy that is no longer current. It is about to stop, or its node
/// is lost, so a migration must not take it for the database.
fn has_replaced_data(store: &Store, task: &Task) -> bool {
    let is_replaced = |claim: &VolumeClaim| {
        let volume = claim.volume_id.parse().ok().and_then(|id| store.volume(id));
        volume.is_some_and(|volume| volume.copy_id != claim.copy_id)
    };
    // Work that has finished still counts after its volume is moved.
    let has_finished = task.state().is_terminal() && task.desired <= TaskState::Running;
    !has_finished && task.volume_claims.iter().any(is_replaced)
}

/// Returns whether the service has completed in every slot, or its latest job run has succeeded.
fn has_completed(store: &Store, service: &Service) -> bool {
    if service.is_job() {
        return super::job::has_succeeded(store, service);
    }

    let done = current_tasks(store, service).filter(|task| task.state() == TaskState::Complete);
    let done: BTreeSet<Slot> = done.map(|task| task.slot).collect();
    let wanted = match service.mode() {
        ServiceMode::Replicated(replicas) => replicas,
        _ => global::count(store, service),
    };
    !done.is_empty() && done.len() as u64 >= wanted
}
