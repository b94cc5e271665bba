//! Restart policy and backoff: decides whether and when a terminated task is replaced, and sets the
//! status message for the delay.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, std_duration, system_time, timestamp};
use shoal_proto::backoff;
use shoal_proto::v1::{Health, RestartCondition, RestartPolicy, TaskState};

use crate::clock_random::Context;
use crate::store::{Changes, Service, Store, Task};

/// Default lifetime after which a task resets its slot's consecutive failure count.
const DEFAULT_WINDOW: Duration = Duration::from_secs(10);
/// Backoff after the second consecutive failure, if the policy specifies no delay.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// Maximum backoff, unless the policy's own delay is longer.
const MAX_DELAY: Duration = Duration::from_secs(300);
/// Window within which consecutive preemptions of a slot count toward backoff.
const PREEMPTION_WINDOW: Duration = Duration::from_secs(300);

/// The restart decision for a slot.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Do not restart.
    NoRestart,
    /// Create a new task that starts no earlier than `at`.
    Restart {
        /// Number of consecutive failures, including the last task.
        failures: u32,
        /// Earliest start time, or `None` to start immediately.
        at: Option<SystemTime>,
    },
}

/// Returns whether the task succeeded and its policy does not restart it.
pub(super) fn is_done(task: &Task) -> bool {
    let policy = task.spec.restart.unwrap_or_default();
    task.state() == TaskState::Complete && policy.condition() != RestartCondition::Any
}

/// Returns whether none of a slot's `tasks` has got past startup with the given spec version.
pub(super) fn is_first_start(tasks: &[&Arc<Task>], spec_version: u64) -> bool {
    tasks.iter().filter(|task| task.spec_version == spec_version).all(|task| {
        let never_ran = !task.had_container() || task.state() == TaskState::Rejected;
        task.first_start && (never_ran || task.status.failed_during_startup)
    })
}

/// Immediately retries the slots that have exhausted their restarts or are in backoff. Redeploying
/// an unchanged spec suggests that the user has fixed the cause or wants to test it again.
pub(crate) fn retry_now(
    store: &Store,
    service: &Service,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let is_given_up = |task: &&Arc<Task>| {
        let policy = task.spec.restart.unwrap_or_default();
        task.state().is_terminal()
            && task.desired < TaskState::Shutdown
            && !super::diagnosis::is_finished_work(store, service, task)
            && decide(&policy, task, context.now) == Decision::NoRestart
    };
    for task in store.service_tasks(service.id).filter(is_given_up) {
        changes.update(context, Task { desired: TaskState::Shutdown, ..(**task).clone() });
    }

    let is_in_backoff = |task: &&Arc<Task>| {
        task.is_live() && !task.is_suspended() && task.held_until(context.now).is_some()
    };
    for task in store.service_tasks(service.id).filter(is_in_backoff) {
        super::stop(
            task,
            TaskState::Remove,
            || "retrying immediately".to_owned(),
            context,
            changes,
        );
    }
}

/// Applies the restart policy to a slot whose last task has terminated.
pub(super) fn decide(policy: &RestartPolicy, last: &Task, now: SystemTime) -> Decision {
    // A user or a host shutdown stopped the container on its node, which is not a failure.
    if last.state() == TaskState::Shutdown {
        if last.status.is_stopped_by_host() && last.status.is_unrepeatable(&last.spec, &last.ports)
        {
            return Decision::NoRestart;
        }
        // Rate-limit this case, because a malicious node could report it repeatedly.
        let at = system_time(&last.meta.created_at).min(now) + INITIAL_DELAY;
        return Decision::Restart { failures: 0, at: (at > now).then_some(at) };
    }

    let failed = last.state() != TaskState::Complete;
    let wanted = match policy.condition() {
        RestartCondition::Any => true,
        RestartCondition::OnFailure => failed,
        RestartCondition::None => false,
    };
    let never_came_up = last.first_start && last.status.failed_during_startup;
    let is_failed_start = never_came_up && policy.require_successful_start;
    if !wanted || is_failed_start {
        return Decision::NoRestart;
    }

    let window = policy.window.as_ref().map(std_duration).filter(|window| !window.is_zero());
    // Clamp the end time between creation and now, so that a wrong clock can neither extend nor
    // skip the delay.
    let created = system_time(&last.meta.created_at);
    let ended = last.status.since.as_ref().map_or(now, |at| system_time(at).max(created).min(now));
    let started = last.not_before.as_ref().map_or(created, |at| created.max(system_time(at)));
    let lived = ended.duration_since(started).unwrap_or_default();

    // A task that was rejected or failed before becoming healthy is never stable, however long that
    // took. A task that succeeded before its first health check did run.
    let failed_while_starting = failed && last.status.health() == Health::Starting;
    let never_listened = last.status.run_seconds == 0 && last.status.missing_port().is_some();
    let never_ran = last.state() == TaskState::Rejected || failed_while_starting || never_listened;
    let stable = !never_ran && lived >= window.unwrap_or(DEFAULT_WINDOW);
    let failures = if stable { 1 } else { last.failures.saturating_add(1) };
    if policy.max_attempts > 0 && failures > policy.max_attempts {
        return Decision::NoRestart;
    }

    let delay = delay(policy, failures);
    let at = ended + delay;
    Decision::Restart { failures, at: (at > now).then_some(at) }
}

fn delay(policy: &RestartPolicy, failures: u32) -> Duration {
    match (policy.delay.as_ref(), failures) {
        (Some(delay), _) => doubled(std_duration(delay), failures.saturating_sub(1)),
        (None, 0 | 1) => Duration::ZERO,
        (None, _) => doubled(INITIAL_DELAY, failures - 2),
    }
}

/// Doubles `first` the given number of times, up to [`MAX_DELAY`] or `first`, whichever is longer.
fn doubled(first: Duration, times: u32) -> Duration {
    backoff::doubled(first, times, first.max(MAX_DELAY))
}

/// Returns the backoff deadline for a slot that was preempted repeatedly, or `None` for no delay.
/// This prevents tight preemption loops.
pub(super) fn preemption_backoff(tasks: &[&Arc<Task>], now: SystemTime) -> Option<SystemTime> {
    let is_of_series = |task: &&&Arc<Task>| {
        task.preempted && abs_diff(now, system_time(&task.meta.created_at)) < PREEMPTION_WINDOW
    };
    let times = tasks.iter().rev().take_while(is_of_series).count();
    // The first preemption causes no delay, and the second causes the initial delay.
    let doublings = u32::try_from(times).unwrap_or(u32::MAX).checked_sub(2)?;
    Some(now + doubled(INITIAL_DELAY, doublings))
}

/// Number of consecutive exits in a slot after which the service counts as failing to start.
pub(super) const MAX_CONSECUTIVE_EXITS: u32 = 3;

/// Returns the message for a slot whose tasks repeatedly exit with code 0, typically because the
/// command is a shell or daemonizes.
pub(super) fn clean_exit_message(times: u32) -> String {
    format!(
        "exited {times} times in a row with exit code 0; does it have a long-running foreground \
         command?"
    )
}

/// Delays a new task and sets its status message to the restart time and the cause.
pub(super) fn delay_start(task: &mut Task, last: Option<&Task>, until: SystemTime) {
    task.not_before = Some(timestamp(until));
    let clock = jiff::Timestamp::try_from(until);
    let clock = clock.map(|at| at.strftime("%H:%M:%S").to_string()).unwrap_or_default();
    let after = match (last, task.failures) {
        (Some(last), _) if last.preempted => " after being preempted".to_owned(),
        (Some(last), ends) if last.state() == TaskState::Complete => match ends {
            MAX_CONSECUTIVE_EXITS.. => format!(": {}", clean_exit_message(ends)),
            _ => String::new(),
        },
        (_, 0 | 1) => " after a failure".to_owned(),
        (_, failures) => format!(" after {failures} failures"),
    };
    task.status.message = format!("restarting at {clock} UTC{after}");
}
