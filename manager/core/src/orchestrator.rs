//! Reconciles each service's tasks with its spec: creates missing tasks, replaces terminated or
//! outdated tasks, removes surplus tasks and prunes task history.
//!
//! Each loop examines one service and records changes. All inputs come from the store, except for
//! elapsed times, which the leader tracks in [`LeaderState`].

pub(crate) mod canary;
mod cron;
pub(crate) mod dependency;
pub(crate) mod diagnosis;
mod fencing;
pub(crate) mod finished_work;
mod global;
mod held_back;
pub(crate) mod host_shutdown;
mod job;
mod job_runs;
mod leader_state;
mod long_running;
pub mod manual_stop;
mod mirror_outage;
mod network_recreation;
pub(crate) mod new_ports;
mod new_task;
pub(crate) mod newer_schema;
mod placed;
mod reaper;
mod rebalance;
mod removal;
mod replicated;
pub(crate) mod rerun;
mod restart;
pub mod rollout;
pub(crate) mod run_state;
mod slot_storage;
mod slots;
mod stop_order;
mod traffic_watch;
mod update_budget;
mod updater;
mod writer_handover;

use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::v1::{NodeState, ServiceCounts, TaskState};

pub(crate) use dependency::{one_shots, pending_one_shots};
pub use leader_state::LeaderState;
pub(crate) use placed::reconcile_placed;
pub use rebalance::{rebalance, single_node_notes};
pub(crate) use restart::retry_now;
pub(crate) use updater::is_safe_to_resume;

use crate::clock_random::{Context, earliest};
use crate::rules::revision;
use crate::store::{Changes, Object, Service, ServiceMode, Stack, Store, Task};
use fencing::Lost;

/// Runs one reconciliation step for a service. Returns when to reconcile it again if no event
/// arrives first.
pub fn reconcile_service(
    store: &Store,
    service: &Service,
    leader_state: &mut LeaderState,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    job_runs::record(store, service, context, changes);

    if service.removing {
        return removal::reconcile_service(store, service, leader_state, context, changes);
    }
    if host_shutdown::stop_due(store, service, context, changes) {
        return Some(context.now);
    }

    if service.is_stopped() {
        // A stack stops its services itself, to order them.
        if service.stack.is_none() {
            run_state::reconcile(store, std::iter::once(service), context, changes);
        }
        return None;
    }
    if service.job.skipped {
        for task in store.service_tasks(service.id) {
            stop(task, TaskState::Shutdown, || "rolled back".to_owned(), context, changes);
        }
        return None;
    }

    let recheck_at = run_state::recheck_at(store, service, context.now);
    let recheck_at = earliest(recheck_at, host_shutdown::recheck_at(store, service, context.now));
    if service.is_job() {
        return earliest(
            recheck_at,
            job::reconcile(store, service, leader_state, context, changes),
        );
    }

    let (is_rolled_back, check_at) =
        new_ports::reconcile(store, service, leader_state, context, changes);
    if is_rolled_back {
        return None;
    }
    let check_at = earliest(check_at, recheck_at);
    earliest(check_at, long_running::reconcile(store, service, leader_state, context, changes))
}

/// Runs one reconciliation step for a stack: removes what it no longer needs, recreates
/// networks whose addresses changed, and stops the tasks of its stopped services.
pub fn reconcile_stack(store: &Store, stack: &Stack, context: &Context<'_>, changes: &mut Changes) {
    removal::reconcile_stack(store, stack, context, changes);
    network_recreation::reconcile(store, stack, context, changes);
    if !stack.removing {
        let services = store.stack_services(stack.id).map(Arc::as_ref);
        run_state::reconcile(store, services, context, changes);
    }
}

/// Returns the running, desired and completed task counts of a service. An unhealthy task does not
/// count as running, except in a job.
#[must_use]
pub fn counts(store: &Store, service: &Service) -> ServiceCounts {
    if service.job.skipped {
        return ServiceCounts::default();
    }
    if service.is_job() {
        return job_counts(store, service);
    }

    let running = store.service_tasks(service.id).filter(|task| {
        task.is_healthy() && task.desired <= TaskState::Running && is_reported(store, task)
    });
    let mut counts = ServiceCounts::default();
    for task in running {
        counts.running += 1;
        counts.updated += u64::from(task.spec_version == service.spec_version);
    }

    if !service.removing {
        let wanted = match service.mode() {
            ServiceMode::Replicated(replicas) => replicas,
            _ => global::count(store, service),
        };
        // Completed slots are not expected to run.
        counts.completed = completed_slots(store, service).min(wanted);
        let wanted = if service.is_stopped() { 0 } else { wanted - counts.completed };
        counts.stopped = (manual_stop::slots(store, service).len() as u64).min(wanted);
        counts.desired = wanted - counts.stopped;
    }
    counts
}

fn job_counts(store: &Store, service: &Service) -> ServiceCounts {
    let (completed, completions) = job::completions(store, service);
    let concurrent = match service.mode() {
        ServiceMode::ReplicatedJob { concurrent, .. } => concurrent,
        _ => completions,
    };

    let in_progress =
        service.job.iteration > 0 && service.job.ended_at.is_none() && !service.is_stopped();
    let desired =
        if in_progress { concurrent.min(completions - completed.min(completions)) } else { 0 };
    let running = job::running(store, service);
    ServiceCounts { running, desired, completed, completions, updated: running, stopped: 0 }
}

/// Returns whether the task's status is current: its node is neither down nor unknown.
fn is_reported(store: &Store, task: &Task) -> bool {
    let node = task.node.and_then(|node| store.node(node));
    node.is_none_or(|node| node.status.state() == NodeState::Ready)
}

/// Counts the slots of a non-job service whose task has completed and will not be restarted.
fn completed_slots(store: &Store, service: &Service) -> u64 {
    // For global services, ignore completions on nodes that are no longer eligible.
    let eligible = service.is_global().then(|| global::Eligibility::for_service(store, service));
    let counts = |task: &Task| {
        let Some(eligible) = &eligible else { return true };
        let node = task.pinned_node.and_then(|node| store.node(node));
        node.is_some_and(|node| eligible.accepts_new_task(node))
    };
    let done = store.service_tasks(service.id).filter(|task| {
        task.spec_version == service.spec_version
            && task.desired <= TaskState::Running
            && restart::is_done(task)
            && counts(task)
    });
    done.count() as u64
}

/// Returns whether all tasks are up to date and starting or running, so that normal task progress
/// needs no reconciliation.
pub(crate) fn is_settled(store: &Store, service: &Service) -> bool {
    if service.removing
        || service.is_stopped()
        || revision::with_new_ports(store, service).is_some()
    {
        return false;
    }
    if service.is_job() {
        return true;
    }

    let mut live = 0;
    for task in store.service_tasks(service.id) {
        if task.state().is_terminal() {
            // This task's storage must be released once another task in its slot runs with
            // different storage.
            if slot_storage::retains_storage(task)
                && store.service_tasks(service.id).any(|other| has_other_storage(task, other))
            {
                return false;
            }
            continue;
        }
        let is_held = task.desired != TaskState::Running || !task.status.awaited_writer.is_empty();
        if is_held || task.spec_version != service.spec_version {
            return false;
        }
        live += 1;
    }

    let wanted = match service.mode() {
        ServiceMode::Replicated(replicas) => replicas,
        _ => global::count(store, service),
    };
    service.is_updated() && live + completed_slots(store, service) == wanted
}

/// Removes an unwanted task. A task on a down node is deleted once fencing allows; until then,
/// returns the time at which its lease expires.
fn remove_task(
    store: &Store,
    task: &Arc<Task>,
    leader_state: &LeaderState,
    reason: impl FnOnce() -> String,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    let lost = leader_state.lost(store, task, context.now);
    if lost == Lost::Gone {
        changes.delete(&Object::Task(Arc::clone(task)));
        return None;
    }
    stop(task, TaskState::Remove, reason, context, changes);
    match lost {
        Lost::Until(at) => Some(at),
        Lost::No | Lost::Gone => None,
    }
}

fn unreachable_reason() -> String {
    "node is unreachable".to_owned()
}

/// Returns whether `other` is an active task in the same slot as `ended` that uses different
/// storage.
fn has_other_storage(ended: &Task, other: &Task) -> bool {
    other.slot == ended.slot
        && other.status.lineage != ended.status.lineage
        && !other.state().is_terminal()
}

/// Marks the storage of `tasks` as superseded, so that their nodes delete it.
fn supersede_storage(tasks: &[&Arc<Task>], context: &Context<'_>, changes: &mut Changes) {
    for task in tasks {
        let desired = task.desired.max(TaskState::Shutdown);
        changes.update(context, Task { storage_superseded: true, desired, ..(***task).clone() });
    }
}

/// Records that a task must stop, with a reason. An unscheduled task has no agent to report its
/// shutdown, so it is terminated here.
pub(crate) fn stop(
    task: &Task,
    desired: TaskState,
    reason: impl FnOnce() -> String,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    if task.desired >= desired {
        return;
    }
    if task.node.is_none() && desired == TaskState::Remove {
        changes.delete(&Object::from(task.clone()));
        return;
    }
    changes.update(context, stopped(task, desired, reason, context));
}

fn stopped(
    task: &Task,
    desired: TaskState,
    reason: impl FnOnce() -> String,
    context: &Context<'_>,
) -> Task {
    let mut task = task.clone();
    task.desired = desired;
    // Keep the first stop reason.
    if task.stop_reason.is_empty() && !task.state().is_terminal() {
        task.stop_reason = reason();
    }
    if task.node.is_none() && !task.state().is_terminal() {
        task.status.set_state(TaskState::Shutdown);
        task.status.since = Some(context.stamp());
        task.status.message = "stopped before it was scheduled".to_owned();
    }
    task
}

#[cfg(test)]
mod tests;
