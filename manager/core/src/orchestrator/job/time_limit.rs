//! The time limit of a job's runs. Deadlines follow from stored times, so a new leader keeps them.

use std::time::SystemTime;

use shoal_proto::Timestamp;
use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{JobRun, TaskState};

use crate::clock_random::{Context, earliest};
use crate::orchestrator::slots::Slots;
use crate::orchestrator::stop;
use crate::store::{Changes, Service, Store};

/// Returns the error of a run that has timed out, which is also the stop reason of its tasks.
pub(in crate::orchestrator) fn reason() -> String {
    "the run exceeded its time limit".to_owned()
}

/// Returns when the latest run times out, or `None` if it has no limit or no work left.
pub(super) fn deadline(store: &Store, service: &Service) -> Option<SystemTime> {
    let job = &service.job;
    let deadline = deadline_from(service, job.started_at)?;
    let is_over = job.timed_out || job.ended_at.is_some() || super::has_succeeded(store, service);
    (!is_over).then_some(deadline)
}

/// Returns the deadline of a run that began at `started_at`. Starting a stopped job renews it.
fn deadline_from(service: &Service, started_at: Option<Timestamp>) -> Option<SystemTime> {
    let limit = std_duration(service.spec.job_timeout.as_ref()?);
    if limit.is_zero() {
        return None;
    }

    let starts = [started_at, service.run.changed_at];
    starts.iter().flatten().map(system_time).max()?.checked_add(limit)
}

/// Returns whether the time limit ends `run`.
pub(in crate::orchestrator) fn has_expired(
    store: &Store,
    service: &Service,
    run: &JobRun,
    now: SystemTime,
) -> bool {
    if run.number == service.job.iteration {
        return service.job.timed_out;
    }

    let mut tasks = store.service_tasks(service.id);
    deadline_from(service, run.started_at).is_some_and(|deadline| deadline <= now)
        && tasks.any(|task| task.job_iteration == run.number && task.is_live())
}

/// Stops the overdue tasks of the earlier runs that a schedule lets continue. Returns the next
/// deadline of such a run.
pub(super) fn stop_older_runs(
    store: &Store,
    service: &Service,
    slots: &Slots<'_>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    if service.spec.job_timeout.is_none() || !super::allows_older_runs(service) {
        return None;
    }

    let mut wake_at = None;
    let tasks = slots.values().flatten();
    for task in tasks.filter(|task| task.is_live() && task.job_iteration != service.job.iteration) {
        let record =
            store.service_runs(service.id).rfind(|record| record.id.number == task.job_iteration);
        let started_at = record.map_or(Some(task.meta.created_at), |record| record.run.started_at);
        match deadline_from(service, started_at) {
            Some(deadline) if deadline <= context.now => {
                stop(task, TaskState::Shutdown, reason, context, changes);
            }
            deadline => wake_at = earliest(wake_at, deadline),
        }
    }
    wake_at
}
