//! Finds what is wrong with a service's tasks, for alerts. Uses the orchestrator's own restart
//! rules, and depends only on the store and the time.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, std_duration, system_time};
use shoal_proto::v1::{Health, TaskState};

use super::restart::{Decision, MAX_CONSECUTIVE_EXITS, decide, is_done};
use super::{job, slots};
use crate::store::{Service, Store, Task};

/// How long a task must be healthy before its slot counts as recovered.
const STABLE_PERIOD: Duration = Duration::from_secs(60);
/// How long a task's failure counts toward a crash loop or is reported as an OOM kill.
const FAILURE_WINDOW: Duration = Duration::from_secs(600);

/// The problems of a service. Each comes from the first slot that has the problem.
#[derive(Debug, Default)]
pub(crate) struct Diagnosis<'a> {
    /// The last terminated task of a slot that fails repeatedly.
    pub(crate) crash_loop: Option<&'a Task>,
    /// The last task of a slot that its restart policy leaves empty.
    pub(crate) not_restarted: Option<&'a Task>,
    /// Why a task has no node.
    pub(crate) unschedulable: Option<&'a str>,
    /// Whether a task fails its health check, or did so and has no stable replacement yet.
    pub(crate) is_unhealthy: bool,
    pub(crate) was_oom_killed: bool,
    /// Whether the service is a job whose latest run has finished with failures.
    pub(crate) has_failed_run: bool,
}

pub(crate) fn diagnose<'a>(store: &'a Store, service: &Service, now: SystemTime) -> Diagnosis<'a> {
    if service.job.skipped {
        return Diagnosis::default();
    }
    let has_finished = service.is_job() && service.job.ended_at.is_some();
    let has_failed_run =
        has_finished && !service.job.message.is_empty() && !job::has_succeeded(store, service);
    let mut found = Diagnosis { has_failed_run, ..Diagnosis::default() };
    for mut tasks in slots::by_slot(store, service).into_values() {
        let Some(last) = slots::last(service, &tasks) else { continue };
        tasks.retain(|task| {
            task.state().is_terminal()
                && (task.spec_version, task.job_iteration)
                    == (last.spec_version, last.job_iteration)
                && time_in_state(task, now) < FAILURE_WINDOW
        });
        found.was_oom_killed |= tasks.iter().any(|task| task.status.oom_killed);
        let is_stable = last.is_healthy() && time_in_state(last, now) >= STABLE_PERIOD;
        let is_complete = is_done(last) || service.is_job() && last.state() == TaskState::Complete;
        if !is_stable && !is_complete && !has_finished && !store.is_lost(last) {
            found.add_slot(service, last, &tasks, now);
        }
    }
    found
}

impl<'a> Diagnosis<'a> {
    /// Examines a slot, given its latest task and the tasks that terminated recently.
    fn add_slot(
        &mut self,
        service: &Service,
        last: &'a Task,
        terminated: &[&'a Arc<Task>],
        now: SystemTime,
    ) {
        let policy = last.spec.restart.unwrap_or_default();
        if last.state().is_terminal() && decide(&policy, last, now) == Decision::NoRestart {
            if !service.is_job() && last.desired < TaskState::Shutdown {
                self.not_restarted.get_or_insert(last);
            }
            return;
        }
        let is_waiting = last.is_live() && last.node.is_none() && last.held_until(now).is_none();
        if is_waiting && !last.status.error.is_empty() {
            self.unschedulable.get_or_insert(&last.status.error);
        }
        let previous: &'a Task = terminated.last().copied().map_or(last, Arc::as_ref);
        self.is_unhealthy |=
            [last, previous].iter().any(|task| task.status.health() == Health::Unhealthy);
        // `failures` restarts from one after a run of ten seconds, so it misses slow loops.
        let failed = terminated.iter().filter(|task| task.state() == TaskState::Failed).count();
        // A long restart delay is a common way to repeat a command that succeeds.
        let is_periodic = previous.status.error.is_empty()
            && policy.delay.is_some_and(|delay| std_duration(&delay) >= STABLE_PERIOD);
        if !is_periodic && failed.max(last.failures as usize) >= MAX_CONSECUTIVE_EXITS as usize {
            self.crash_loop.get_or_insert(previous);
        }
    }
}

fn time_in_state(task: &Task, now: SystemTime) -> Duration {
    // The creation time bounds the error of a node whose clock is behind.
    let created = system_time(&task.meta.created_at);
    abs_diff(now, task.status.since.as_ref().map_or(created, |at| created.max(system_time(at))))
}
