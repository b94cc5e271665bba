//! Stops the tasks of a host that shuts down, and orders the start of their replacements.
//!
//! The node decides the order of the stop, because it must also work without managers. It marks each
//! task whose turn has come and waits briefly for the task's ordinary shutdown, which withdraws the
//! endpoint first. A replicated task is evicted as in a drain.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::ServiceId;
use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{Dependency, DependencyCondition, HostShutdownStep, TaskState};

use super::run_state::dependencies;
use super::{dependency, stop};
use crate::clock_random::Context;
use crate::ingress::health::ready_tasks;
use crate::store::{Changes, Node, Service, ServiceMode, Store, Task};

pub(super) const STOP_REASON: &str = "host shutdown";
/// How long a task waits for a dependency whose host has not returned.
const DEPENDENCY_HOST_TIMEOUT: Duration = Duration::from_secs(180);
/// Interval between checks of other services, not all of whose events queue the waiting service.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the names of the services that must outlive the tasks of `service`.
pub(crate) fn dependency_names(store: &Store, service: ServiceId) -> Vec<String> {
    let roots = Vec::from_iter(store.service(service).map(Arc::as_ref));
    dependencies(store, roots, |_| true).values().map(|other| other.spec.name.clone()).collect()
}

/// Returns whether the task's node is waiting for the task to be shut down.
pub(super) fn is_due(store: &Store, task: &Task) -> bool {
    task.status.is_stopped_by_host()
        && task.is_live()
        && store.is_shutting_down(task.node)
        && !task.status.is_unrepeatable(&task.spec, &task.ports)
}

/// Stops the due tasks that cannot be handed over to a replacement. Returns whether there were any.
pub(super) fn stop_due(
    store: &Store,
    service: &Service,
    context: &Context<'_>,
    changes: &mut Changes,
) -> bool {
    let is_evicted = matches!(service.mode(), ServiceMode::Replicated(_)) && !service.is_stopped();
    let mut has_stopped = false;
    for task in store.service_tasks(service.id).filter(|task| is_due(store, task)) {
        let is_told_to_stop = task.status.host_shutdown() == HostShutdownStep::Stop;
        let is_unneeded = || !is_evicted && !has_stopping_client(store, service);
        if is_told_to_stop || is_unneeded() {
            stop(task, TaskState::Shutdown, || STOP_REASON.to_owned(), context, changes);
            has_stopped = true;
        }
    }
    has_stopped
}

/// Returns whether a due task should keep running for as long as its node waits.
pub(super) fn is_still_needed(store: &Store, service: &Service, task: &Task) -> bool {
    is_due(store, task) && (is_last_replica(store, task) || has_stopping_client(store, service))
}

/// Returns whether only `task` can serve until another slot has moved to another node.
fn is_last_replica(store: &Store, task: &Task) -> bool {
    let others = || {
        let all = store.service_tasks(task.service);
        all.filter(|other| other.id != task.id && other.is_live() && !store.is_lost(other))
    };

    let outlasts = |other: &Arc<Task>| {
        let stops_later = !is_due(store, other) || other.slot > task.slot;
        other.is_healthy() && stops_later
    };
    let may_start = |other: &Arc<Task>| other.slot != task.slot && other.status.error.is_empty();
    task.is_healthy() && !others().any(outlasts) && others().any(may_start)
}

/// Returns whether a dependent service still runs on any host that is shutting down.
fn has_stopping_client(store: &Store, service: &Service) -> bool {
    let is_stopping = |task: &Arc<Task>| {
        task.state() == TaskState::Running
            && store.is_shutting_down(task.node)
            && !store.is_lost(task)
    };
    let stack = service.stack.into_iter().flat_map(|stack| store.stack_services(stack));
    let stopping = stack.filter(|other| store.service_tasks(other.id).any(is_stopping));
    dependencies(store, stopping.map(Arc::as_ref).collect(), |_| true).contains_key(&service.id)
}

/// Returns whether a host shutdown has stopped the last container among a slot's `tasks`.
pub(super) fn was_interrupted<'a>(tasks: impl Iterator<Item = &'a Arc<Task>>) -> bool {
    let last = tasks.filter(|task| task.had_container()).max_by_key(|task| task.order());
    last.is_some_and(|task| task.status.is_stopped_by_host())
}

/// Returns whether `task` replaces a task that a host shutdown has stopped.
fn is_replacement(store: &Store, task: &Task) -> bool {
    was_interrupted(task.predecessors.iter().filter_map(|old| store.task(old.task)))
}

/// Describes what `own`, or else a new task, waits for in a slot that [`was_interrupted`].
///
/// Restarts ignore dependencies, but after a reboot a client would fail on a database that is still
/// starting. It waits only for dependencies that are returning too, so nothing else can keep it down.
pub(super) fn waiting_reason(
    store: &Store,
    service: &Service,
    own: Option<&Task>,
    now: SystemTime,
) -> Option<String> {
    if service.spec.depends_on.is_empty() {
        return None;
    }
    // A task cannot be held back once it has been assigned.
    let Some((own, host)) = own.and_then(|task| Some((task, store.node(task.node?)?))) else {
        return Some("waiting for a node".to_owned());
    };

    let all = dependencies(store, vec![service], |_| true);
    let is_cycle = all.contains_key(&service.id);
    if is_cycle {
        return None;
    }

    let created = system_time(&own.meta.created_at);
    let booted = system_time(&host.status.changed_at.unwrap_or_default());
    let may_await_host = abs_diff(now, created.max(booted)) < DEPENDENCY_HOST_TIMEOUT;
    let has_host_rebooted = booted > created;

    for needed in all.into_values().chain([service]).flat_map(|other| &other.spec.depends_on) {
        let Some(other) = store.service_by_name(&needed.service) else { continue };
        // A task that has moved to a running host may be useful without its dependency.
        let is_essential = has_host_rebooted || needed.condition() == DependencyCondition::Healthy;
        let awaits_host = may_await_host && is_essential && is_away(store, other);
        if awaits_host || awaits_start(store, needed, other) {
            return Some(dependency::waiting_reason(needed));
        }
    }
    None
}

/// Returns whether `service` has no ready task, and a host shutdown has left a task unscheduled.
fn is_away(store: &Store, service: &Service) -> bool {
    let is_unplaced = |task: &Arc<Task>| {
        let follows_shutdown =
            || is_replacement(store, task) || awaited_node(store, task).is_some();
        task.is_live() && task.node.is_none() && follows_shutdown()
    };
    ready_tasks(store, service).next().is_none() && store.service_tasks(service.id).any(is_unplaced)
}

/// Returns whether `needed` is unmet while its `service` starts after a host shutdown.
fn awaits_start(store: &Store, needed: &Dependency, service: &Service) -> bool {
    let is_returning = |task: &Arc<Task>| {
        task.is_live()
            && task.node.is_some()
            && task.state() < TaskState::Running
            && !store.is_lost(task)
            && is_replacement(store, task)
    };
    store.service_tasks(service.id).any(is_returning) && !dependency::is_met(store, needed)
}

/// Returns when to check [`is_still_needed`] and [`waiting_reason`] again.
pub(super) fn recheck_at(store: &Store, service: &Service, now: SystemTime) -> Option<SystemTime> {
    let tasks = || store.service_tasks(service.id);
    let stopped = tasks().filter(|task| task.status.is_stopped_by_host());
    let slots: BTreeSet<_> = stopped.map(|task| task.slot).collect();
    let is_held = |task: &Task| {
        task.desired == TaskState::Ready && task.node.is_some() && slots.contains(&task.slot)
    };

    let mut live = tasks().filter(|task| task.is_live() && !store.is_lost(task));
    live.any(|task| is_due(store, task) || is_held(task)).then(|| now + CHECK_INTERVAL)
}

/// Returns the node that an unscheduled task's slot was last on, if its host has shut down.
pub(crate) fn awaited_node<'a>(store: &'a Store, task: &Task) -> Option<&'a Arc<Node>> {
    if task.node.is_some() {
        return None;
    }
    let placed =
        store.service_tasks(task.service).filter(|old| old.slot == task.slot && old.node.is_some());
    let node = task.pinned_node.or_else(|| placed.max_by_key(|old| old.order())?.node);
    store.node(node?).filter(|node| node.is_shutting_down())
}
