//! Finds what is wrong with a service's tasks, for alerts. Uses the orchestrator's own restart
//! rules, and depends only on the store and the time.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, std_duration, system_time};
use shoal_proto::v1::{DependencyCondition, Health, TaskState};

use super::restart::{Decision, MAX_CONSECUTIVE_EXITS, decide, is_done};
use super::{job, slots};
use crate::rules::oom_kills;
use crate::store::{Service, Store, Task};

/// How long a task must be healthy before its slot counts as recovered.
pub(crate) const STABLE_PERIOD: Duration = Duration::from_secs(60);
/// How long a task's failure counts toward a crash loop.
const FAILURE_WINDOW: Duration = Duration::from_secs(600);
/// Run time after which a command that other services start after counts as long-running.
const MAX_SETUP_PERIOD: Duration = Duration::from_secs(30);
/// Run time after which a command counts as long-running, if nothing else shows its purpose.
const MAX_ONE_SHOT_PERIOD: Duration = Duration::from_secs(600);

/// The problems of a service. Each comes from the first slot that has the problem.
#[derive(Debug, Default)]
pub(crate) struct Diagnosis<'a> {
    /// The last terminated task of a slot that exits repeatedly, with any exit code.
    pub(crate) crash_loop: Option<&'a Task>,
    /// The last task of a slot that its restart policy leaves empty.
    pub(crate) not_restarted: Option<&'a Task>,
    /// A task that has found no node.
    pub(crate) unschedulable: Option<&'a Task>,
    /// A task that fails its health check, or did so and has no stable replacement yet.
    pub(crate) unhealthy: Option<&'a Task>,
    /// Whether the restart delay is used to repeat a command that succeeds.
    pub(crate) is_periodic: bool,
    /// A task with a recent OOM kill, which it may have survived.
    pub(crate) oom_killed: Option<&'a Task>,
    /// Whether the service is a job whose latest run has finished with failures.
    pub(crate) has_failed_run: bool,
}

/// Returns the task by which a slot is judged. Until an update reaches the slot, that is its old task,
/// and not a newer one whose update was rolled back.
fn task_in_charge<'t>(service: &Service, tasks: &[&'t Arc<Task>]) -> Option<&'t Arc<Task>> {
    let last = slots::last(service, tasks)?;
    if last.spec_version == service.spec_version {
        return Some(last);
    }
    tasks.iter().copied().rfind(|task| task.desired <= TaskState::Running).or(Some(last))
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
        let Some(last) = task_in_charge(service, &tasks) else { continue };
        // A retry inherits the failure count, also from a task with another spec.
        let last_failure = tasks
            .iter()
            .copied()
            .rfind(|task| matches!(task.state(), TaskState::Failed | TaskState::Rejected));

        let is_of_current_run = |task: &Task| {
            !service.has_retired(task)
                && (task.spec_version, task.job_iteration)
                    == (last.spec_version, last.job_iteration)
        };
        let oom_killed = tasks.iter().copied().rfind(|task| {
            let is_relevant = !task.state().is_terminal() || is_of_current_run(task);
            is_relevant && oom_kills::of_task(task).is_some_and(|kills| kills.is_recent(now))
        });
        found.oom_killed = found.oom_killed.or(oom_killed.map(Arc::as_ref));

        // Keep the recent exits of the current spec and job run.
        tasks.retain(|task| {
            task.state().is_terminal()
                && is_of_current_run(task)
                && !task.status.is_stopped_by_host()
                && time_in_state(task, now) < FAILURE_WINDOW
        });

        // A slow loop has not ended until a task has clearly outlived the previous task.
        let is_looping = tasks.len() >= MAX_CONSECUTIVE_EXITS as usize;
        let period = match tasks.last() {
            Some(previous) if is_looping => STABLE_PERIOD.max(2 * run_time(previous)),
            _ => STABLE_PERIOD,
        };
        let is_stable = last.is_healthy() && time_in_state(last, now) >= period;
        let is_complete = match service.is_job() {
            true => last.state() == TaskState::Complete,
            false => is_finished_work(store, service, last),
        };
        if !is_stable
            && !last.is_suspended()
            && !is_complete
            && !has_finished
            && !store.is_lost(last)
        {
            found.add_slot(service, last, &tasks, last_failure.map(Arc::as_ref), now);
        }
    }
    found
}

impl<'a> Diagnosis<'a> {
    /// Examines a slot, given its latest task, the tasks that terminated recently, and its last
    /// failed task of any spec or age.
    fn add_slot(
        &mut self,
        service: &Service,
        last: &'a Task,
        terminated: &[&'a Arc<Task>],
        last_failure: Option<&'a Task>,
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
            self.unschedulable.get_or_insert(last);
        }
        let previous: &'a Task = terminated.last().copied().map_or(last, Arc::as_ref);
        let is_unhealthy = |task: &&Task| task.status.health() == Health::Unhealthy;
        self.unhealthy = self.unhealthy.or([last, previous].into_iter().find(is_unhealthy));

        // `failures` restarts from one after a run of ten seconds, so it misses slow loops.
        let exits = terminated.iter().filter(|task| {
            let has_ended_early = task.state() == TaskState::Complete && !service.is_job();
            task.state() == TaskState::Failed || has_ended_early
        });
        // A long restart delay is a common way to repeat a command that succeeds.
        let is_periodic = previous.status.error.is_empty()
            && !is_server(service, previous)
            && policy.delay.is_some_and(|delay| std_duration(&delay) >= STABLE_PERIOD);
        self.is_periodic |= is_periodic;
        if !is_periodic
            && exits.count().max(last.failures as usize) >= MAX_CONSECUTIVE_EXITS as usize
        {
            let cause = last_failure.filter(|_| terminated.is_empty());
            self.crash_loop.get_or_insert(cause.unwrap_or(previous));
        }
    }
}

/// The numbers of a service's slots by how far they have recovered. Slots whose work is finished, or
/// whose container an operator has stopped, do not count.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    /// Slots whose task has been healthy for [`STABLE_PERIOD`].
    pub(crate) stable: usize,
    /// Slots whose task is starting, is unhealthy, or has only just become healthy or ended.
    pub(crate) unproven: usize,
    /// Slots that stay empty, for lack of a node or because of their restart policy.
    pub(crate) missing: usize,
}

/// Counts the slots of a long-running service. `was_unhealthy` says whether a task has failed its
/// health check within [`STABLE_PERIOD`].
pub(crate) fn recovery(
    store: &Store,
    service: &Service,
    was_unhealthy: impl Fn(&Task) -> bool,
    now: SystemTime,
) -> Recovery {
    let mut found = Recovery::default();
    for tasks in slots::by_slot(store, service).into_values() {
        let Some(last) = task_in_charge(service, &tasks) else { continue };
        if last.is_suspended() || is_finished_work(store, service, last) {
            continue;
        }

        let has_lasted = time_in_state(last, now) >= STABLE_PERIOD;
        let is_unschedulable =
            last.is_live() && last.node.is_none() && !last.status.error.is_empty();
        if store.is_lost(last) || is_unschedulable || (has_lasted && last.state().is_terminal()) {
            found.missing += 1;
        } else if has_lasted && last.is_healthy() && !was_unhealthy(last) {
            found.stable += 1;
        } else {
            found.unproven += 1;
        }
    }
    found
}

/// Returns whether a task has succeeded and was meant to exit, so that a start does not repeat it.
pub(crate) fn is_finished_work(store: &Store, service: &Service, task: &Task) -> bool {
    is_done(task) && (service.is_job() || !is_long_running(store, service, task))
}

/// Returns whether clients or a health check expect the task to keep running.
fn is_server(service: &Service, task: &Task) -> bool {
    // A one-shot command can inherit a server's health check, but does not pass it.
    task.status.health() == Health::Healthy
        || !service.spec.ports.is_empty()
        || service.routes().iter().any(|route| route.target_port().is_some())
}

/// Returns whether a task that exited with code 0 was meant to keep running. A compose file declares
/// a database and a migration in the same way, so this is inferred.
fn is_long_running(store: &Store, service: &Service, task: &Task) -> bool {
    let is_awaited = |condition| {
        let others = service.stack.into_iter().flat_map(|stack| store.stack_services(stack));
        let mut dependencies = others.flat_map(|other| &other.spec.depends_on);
        dependencies.any(|dependency| {
            dependency.service == service.spec.name && dependency.condition() == condition
        })
    };

    // A migration that others only wait to start depends on its database. The database does not.
    let is_backend =
        || service.spec.depends_on.is_empty() && is_awaited(DependencyCondition::Started);
    let ran = run_time(task);
    let has_outlasted_setup = ran >= MAX_SETUP_PERIOD && is_backend();
    let looks_long_running =
        is_server(service, task) || ran >= MAX_ONE_SHOT_PERIOD || has_outlasted_setup;
    looks_long_running && !is_awaited(DependencyCondition::Completed)
}

fn run_time(task: &Task) -> Duration {
    Duration::from_secs(task.status.run_seconds.into())
}

fn time_in_state(task: &Task, now: SystemTime) -> Duration {
    // The creation time bounds the error of a node whose clock is behind.
    let created = system_time(&task.meta.created_at);
    abs_diff(now, task.status.since.as_ref().map_or(created, |at| created.max(system_time(at))))
}
