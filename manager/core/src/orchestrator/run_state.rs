//! Stops the tasks of stopped services, dependents first, and orders the start that follows.
//!
//! A stopped task stays in the store, so its node keeps its storage and its logs. After a start,
//! the ordinary orchestrators fill the slots again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::ServiceId;
use shoal_proto::v1::{RunState, TaskState};

use super::diagnosis::is_finished_work;
use super::{counts, dependency, stop};
use crate::clock_random::Context;
use crate::store::{Changes, Service, Store, Task};

/// Interval between checks of an indirect dependency, which queues the service only when one of its
/// tasks becomes healthy.
const INDIRECT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the service in the run state `state`.
pub(crate) fn with_state(
    store: &Store,
    service: &Service,
    state: RunState,
    context: &Context<'_>,
) -> Service {
    let mut new = service.clone();
    if service.run.state() == state {
        return new;
    }
    new.run.set_state(state);
    new.run.changed_at = Some(context.stamp());
    let created = store.service_tasks(service.id).map(|task| task.meta.created_version);
    new.run.last_task_version = created.max().unwrap_or(0);
    new.job.next_at = None;
    // Do not catch up on the runs that were due while the job was stopped.
    if service.spec.schedule.is_some() && service.run.state() == RunState::Stopped {
        new.job.due_at = Some(context.stamp());
    }
    new
}

/// Returns the services that `roots` depend on or are co-located with, directly or indirectly.
/// Only services that satisfy `follow` are returned and searched further.
pub(crate) fn dependencies<'a>(
    store: &'a Store,
    mut roots: Vec<&'a Service>,
    follow: impl Fn(&Service) -> bool,
) -> BTreeMap<ServiceId, &'a Service> {
    let mut found = BTreeMap::new();
    while let Some(service) = roots.pop() {
        let names = service.spec.depends_on.iter().map(|dependency| dependency.service.as_str());
        let names = names.chain(service.spec.task().colocated_services());
        for other in names.filter_map(|name| store.service_by_name(name)) {
            if !other.removing && follow(other) && found.insert(other.id, &**other).is_none() {
                roots.push(other);
            }
        }
    }
    found
}

/// Returns the tasks that a stop waits for. An unreachable node stops its tasks when it returns.
pub(crate) fn remaining<'a>(
    store: &'a Store,
    service: &Service,
) -> impl Iterator<Item = &'a Arc<Task>> {
    store.service_tasks(service.id).filter(|task| task.holds_resources() && !store.is_lost(task))
}

/// Returns a one-shot that a running service depends on and that has not completed, such as a failed
/// migration. Once stopped, the service would wait for it.
pub(crate) fn incomplete_dependency<'a>(store: &Store, service: &'a Service) -> Option<&'a str> {
    let is_running = remaining(store, service).any(|task| task.state() == TaskState::Running);
    if !is_running {
        return None;
    }
    dependency::pending_one_shots(store, service).next()
}

/// Takes the next step for the stopped services among `services`, which are those of one stack.
pub(super) fn reconcile<'a>(
    store: &'a Store,
    services: impl Iterator<Item = &'a Service>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let stopped: Vec<_> =
        services.filter(|service| service.is_stopped() && !service.removing).collect();
    let mut active = stopped.clone();
    active.retain(|service| remaining(store, service).next().is_some());
    let needed = dependencies(store, active.clone(), |_| true);
    // A service stops after its dependents. In a cycle, none could go first, so all stop together.
    let is_cycle = active.iter().all(|service| needed.contains_key(&service.id));

    let mut is_finished = active.is_empty();
    for service in stopped.iter().filter(|service| is_cycle || !needed.contains_key(&service.id)) {
        for task in store.service_tasks(service.id).filter(|task| must_stop(store, service, task)) {
            is_finished = false;
            stop(task, TaskState::Shutdown, || "service was stopped".to_owned(), context, changes);
        }
    }

    for service in stopped {
        if is_finished && service.run.state() == RunState::Restarting {
            changes.update(context, with_state(store, service, RunState::Started, context));
        }
    }
}

/// Returns whether to mark the task for shutdown, which makes a start replace it. Finished work
/// is not repeated, but a failed task of a long-running service gets another attempt.
fn must_stop(store: &Store, service: &Service, task: &Task) -> bool {
    let is_finished = if service.is_job() {
        task.state().is_terminal()
    } else {
        is_finished_work(store, service, task)
    };
    task.desired <= TaskState::Running && !is_finished
}

/// Describes an unmet dependency of a one-shot that the service depends on. A one-shot that was
/// skipped, or had completed before a start, does not run, so it cannot hold the service back itself.
pub(super) fn unmet_indirectly(store: &Store, service: &Service) -> Option<String> {
    let has_started = |task: &Arc<Task>| {
        task.meta.created_version > service.run.last_task_version && task.had_container()
    };
    let is_starting =
        service.run.changed_at.is_some() && !store.service_tasks(service.id).any(has_started);
    if !is_starting && service.is_updated() {
        return None;
    }
    let is_idle =
        |other: &Service| other.job.skipped || (is_starting && counts(store, other).completed > 0);
    let idle = dependencies(store, vec![service], is_idle);
    idle.into_values().find_map(|other| dependency::unmet(store, other))
}

/// Returns when to check [`unmet_indirectly`] again, if it holds back a task.
pub(super) fn recheck_at(store: &Store, service: &Service, now: SystemTime) -> Option<SystemTime> {
    unmet_indirectly(store, service)?;
    remaining(store, service).next().map(|_| now + INDIRECT_CHECK_INTERVAL)
}
