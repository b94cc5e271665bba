//! Keeps a record of each run of a job, which outlives the run's tasks and the job itself.

use std::collections::BTreeSet;

use shoal_proto::v1::{self, JobRunState, TaskState};

use super::job;
use crate::clock_random::Context;
use crate::store::text::truncate;
use crate::store::{Changes, JobRun, Meta, RevisionId, Service, Store};

/// Maximum length of a run's error in bytes.
const MAX_ERROR_LEN: usize = 256;

/// Updates the records of the latest run and of earlier runs that have not ended.
pub(super) fn record(
    store: &Store,
    service: &Service,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let latest = service.job.iteration;
    let mut is_recorded = false;
    for old in store.service_runs(service.id) {
        is_recorded |= old.id.number == latest;
        // Scaling a job up, or starting a stopped job, reopens its latest run.
        let is_reopened = old.id.number == latest
            && is_active(service)
            && service.job.ended_at != old.run.ended_at;
        if old.run.ended_at.is_none() || is_reopened {
            let run = observe(store, service, old.run.clone(), context);
            if run != old.run {
                changes.update(context, JobRun { id: old.id, meta: old.meta.clone(), run });
            }
        }
    }

    if latest == 0 || is_recorded || !is_active(service) {
        return;
    }

    let stack = service.stack.and_then(|stack| store.stack(stack));
    let run = v1::JobRun {
        service_id: service.id.to_string(),
        service_name: service.spec.name.clone(),
        stack: stack.map(|stack| stack.spec.name.clone()).unwrap_or_default(),
        number: latest,
        started_at: service.job.started_at,
        ..v1::JobRun::default()
    };
    let id = RevisionId { service: service.id, number: latest };
    let run = observe(store, service, run, context);
    changes.create(context, JobRun { id, meta: Meta::default(), run });
}

/// Returns whether the service is a job that may run tasks.
fn is_active(service: &Service) -> bool {
    service.is_job() && !service.removing && !service.is_stopped() && !service.job.skipped
}

/// Returns `run` with the state that its tasks have reached.
fn observe(
    store: &Store,
    service: &Service,
    mut run: v1::JobRun,
    context: &Context<'_>,
) -> v1::JobRun {
    let number = run.number;
    let tasks = || store.service_tasks(service.id).filter(|task| task.job_iteration == number);

    let failed =
        tasks().filter(|task| matches!(task.state(), TaskState::Failed | TaskState::Rejected));
    if run.error.is_empty()
        && let Some(first) = failed.min_by_key(|task| task.meta.created_version)
    {
        let error =
            if first.status.error.is_empty() { "a task failed" } else { &first.status.error };
        run.error = truncate(error, MAX_ERROR_LEN).replace(char::is_control, " ");
    }

    if run.error.is_empty() && job::time_limit::has_expired(store, service, &run, context.now) {
        run.error = job::time_limit::reason();
    }

    let has_succeeded = if number == service.job.iteration && is_active(service) {
        run.completions = job::completions(store, service).1;
        run.ended_at = service.job.ended_at;
        job::has_succeeded(store, service)
    } else {
        // A schedule can allow an earlier run to continue.
        let continues =
            is_active(service) && tasks().any(|task| task.is_live() && !store.is_lost(task));
        run.ended_at = (!continues).then(|| context.stamp());
        let completed = tasks().filter(|task| task.state() == TaskState::Complete);
        let slots: BTreeSet<_> = completed.map(|task| task.slot).collect();
        slots.len() as u64 >= run.completions.max(1)
    };

    let state = match run.ended_at {
        None => JobRunState::Running,
        Some(_) if has_succeeded => {
            run.error.clear();
            JobRunState::Succeeded
        }
        Some(_) if run.error.is_empty() => JobRunState::Canceled,
        Some(_) => JobRunState::Failed,
    };
    v1::JobRun { state: state.into(), ..run }
}
