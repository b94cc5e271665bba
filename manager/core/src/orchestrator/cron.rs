//! Decides whether a scheduled job's run is due and may start.

use std::time::SystemTime;

use shoal_proto::api::time::{std_duration, system_time, timestamp};
use shoal_proto::v1::ConcurrencyPolicy;

use super::job::start_order;
use crate::clock_random::{Context, earliest};
use crate::rules::cron_schedule::Schedule;
use crate::rules::revision;
use crate::store::{Service, Store};

/// The result of evaluating a job's schedule.
pub(super) enum CronDecision {
    /// Nothing to do until the given time.
    Wait(Option<SystemTime>),
    /// The service with its updated job status.
    Changed(Box<Service>),
}

pub(super) fn evaluate(store: &Store, service: &Service, context: &Context<'_>) -> CronDecision {
    let Some(spec) = &service.spec.schedule else { return CronDecision::Wait(None) };
    // Invalid schedules are rejected when the spec is validated.
    let Ok(schedule) = Schedule::from_spec(spec) else { return CronDecision::Wait(None) };
    let mut new = service.clone();

    // Do not catch up on runs that were due before this schedule was set.
    let revisions = store.revisions(service.id).rev();
    let scheduled_since =
        revisions.take_while(|revision| revision.spec.schedule.as_ref() == Some(spec));
    let scheduled_since =
        scheduled_since.last().map(|revision| system_time(&revision.meta.created_at));
    let handled = service.job.due_at.as_ref().map(system_time);
    let next = schedule.after(context.now);
    let from = match handled.or(scheduled_since) {
        // A future timestamp comes from a fast clock and would suppress all runs until then, so
        // reset it. The exception is the next due time: a manager with slight skew may already have
        // started that run.
        Some(last) if last > context.now && Some(last) != next => {
            new.job.due_at = Some(context.stamp());
            context.now
        }
        _ => {
            let scheduled_since =
                scheduled_since.filter(|scheduled_since| *scheduled_since <= context.now);
            handled.into_iter().chain(scheduled_since).max().unwrap_or(context.now)
        }
    };

    let due = schedule.until(context.now).filter(|due| *due > from);
    if let Some(due) = due {
        new.job.due_at = Some(timestamp(due));
        begin(&mut new, due, context);
    }

    let next = if spec.suspended { None } else { next };
    new.job.next_at = next.map(timestamp);
    match new.job == service.job {
        true => CronDecision::Wait(earliest(None, next)),
        false => CronDecision::Changed(Box::new(new)),
    }
}

/// Starts the due run, or records why it was skipped.
fn begin(service: &mut Service, due: SystemTime, context: &Context<'_>) {
    let Some(spec) = service.spec.schedule.clone() else { return };
    let in_progress = service.job.iteration > 0 && service.job.ended_at.is_none();
    let late = context.now.duration_since(due).unwrap_or_default();
    let deadline = spec.starting_deadline.as_ref().map(std_duration);
    let skip_reason = if spec.suspended {
        Some("the schedule is suspended".to_owned())
    } else if deadline.is_some_and(|deadline| late > deadline) {
        Some(format!("it was {} s late", late.as_secs()))
    } else if in_progress && spec.concurrency() == ConcurrencyPolicy::Forbid {
        Some(format!("run {} was still in progress", service.job.iteration))
    } else {
        None
    };
    match skip_reason {
        None => revision::begin_run(service, context),
        Some(reason) => {
            service.job.message = format!("the last scheduled run was skipped: {reason}");
            let is_expected = spec.suspended || start_order::has_just_started(service, context.now);
            service.job.missed_run |= !is_expected;
        }
    }
}
