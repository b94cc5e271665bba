//! Whether and when a slot whose task ended gets a new one, and what that one says until then.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{apart, std_duration, system_time, timestamp};
use shoal_proto::v1::{Health, RestartCondition, RestartPolicy, TaskState};

use crate::context::Context;
use crate::store::{Changes, Service, Store, Task};

/// A task that lived this long before it ended does not count as a failure in a row.
const DEFAULT_WINDOW: Duration = Duration::from_secs(10);
/// Back-off starts here, for the second failure in a row, when the policy names no delay.
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// Back-off goes no further; only a policy's own delay is longer.
const MAX_DELAY: Duration = Duration::from_secs(300);
/// Tasks of a slot that make room one after the other are a series when they were made in this time.
const LATELY: Duration = Duration::from_secs(300);

/// What becomes of the slot.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The policy wants no further task.
    Leave,
    /// A new task, not started before `at`.
    Restart {
        /// Failures in a row, the last one included.
        failures: u32,
        /// None: at once.
        at: Option<SystemTime>,
    },
}

/// It has ended well and was to end: its slot has what it is for, and gets no other.
pub(super) fn is_done(task: &Task) -> bool {
    let policy = task.spec.restart.unwrap_or_default();
    task.state() == TaskState::Complete && policy.condition() != RestartCondition::Any
}

/// Has the slots of a service tried again that were given up, or pause: whoever deploys the same again has mended what
/// was in the way, or wants to know whether it still is.
pub(crate) fn try_again(
    store: &Store,
    service: &Service,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let is_given_up = |task: &&Arc<Task>| {
        let policy = task.spec.restart.unwrap_or_default();
        task.state().is_terminal()
            && task.desired < TaskState::Shutdown
            && !is_done(task)
            && decide(&policy, task, context.now) == Decision::Leave
    };
    for task in store.service_tasks(service.id).filter(is_given_up) {
        changes.update(context, Task { desired: TaskState::Shutdown, ..(**task).clone() });
    }
    let pauses = |task: &&Arc<Task>| task.is_live() && task.held_until(context.now).is_some();
    for task in store.service_tasks(service.id).filter(pauses) {
        super::stop(task, TaskState::Remove, || "tried again at once".to_owned(), context, changes);
    }
}

/// Decides for a slot whose last task has ended.
pub(super) fn decide(policy: &RestartPolicy, last: &Task, now: SystemTime) -> Decision {
    // Its node was told to, and no manager: somebody has restarted it, which is no failure.
    if last.state() == TaskState::Shutdown {
        // Nobody does that to one that has just been made, over and over; a node can say so.
        let at = system_time(&last.meta.created_at).min(now) + FIRST_DELAY;
        return Decision::Restart { failures: 0, at: (at > now).then_some(at) };
    }
    let failed = last.state() != TaskState::Complete;
    let wanted = match policy.condition() {
        RestartCondition::Any => true,
        RestartCondition::OnFailure => failed,
        RestartCondition::None => false,
    };
    if !wanted {
        return Decision::Leave;
    }
    let window = policy.window.as_ref().map(std_duration).filter(|window| !window.is_zero());
    // Not after now, whatever another clock has said: no pause is longer than its delay. Nor before it was there: none is
    // done away with.
    let created = system_time(&last.meta.created_at);
    let ended = last.status.since.as_ref().map_or(now, |at| system_time(at).max(created).min(now));
    let started = last.not_before.as_ref().map_or(created, |at| created.max(system_time(at)));
    let lived = ended.duration_since(started).unwrap_or_default();
    // However long it took to find that out. What did its work before the first check has run.
    let never_ran =
        last.state() == TaskState::Rejected || failed && last.status.health() == Health::Starting;
    let stable = !never_ran && lived >= window.unwrap_or(DEFAULT_WINDOW);
    let failures = if stable { 1 } else { last.failures.saturating_add(1) };
    if policy.max_attempts > 0 && failures > policy.max_attempts {
        return Decision::Leave;
    }
    let delay = delay(policy, failures);
    let at = ended + delay;
    Decision::Restart { failures, at: (at > now).then_some(at) }
}

fn delay(policy: &RestartPolicy, failures: u32) -> Duration {
    match (policy.delay.as_ref(), failures) {
        (Some(delay), _) => doubled(std_duration(delay), failures.saturating_sub(1)),
        (None, 0 | 1) => Duration::ZERO,
        (None, _) => doubled(FIRST_DELAY, failures - 2),
    }
}

fn doubled(first: Duration, times: u32) -> Duration {
    let factor = 1u32.checked_shl(times).unwrap_or(u32::MAX);
    first.saturating_mul(factor).min(first.max(MAX_DELAY))
}

/// When a slot may have its next task whose last ones have made room for more important ones, one
/// after the other; none: at once. Whatever makes them go, it does not happen without a pause.
pub(super) fn brake(tasks: &[&Arc<Task>], now: SystemTime) -> Option<SystemTime> {
    let is_of_series = |task: &&&Arc<Task>| {
        task.preempted && apart(now, system_time(&task.meta.created_at)) < LATELY
    };
    let times = tasks.iter().rev().take_while(is_of_series).count();
    let again = u32::try_from(times).unwrap_or(u32::MAX).checked_sub(2)?;
    Some(now + doubled(FIRST_DELAY, again))
}

/// Ends in a row in a slot before a service counts as one that does not come up.
pub(super) const MAX_ENDS: u32 = 3;

/// What is to be said of a slot whose tasks end again and again, and well: mostly an image's shell, or a program that
/// puts itself into the background.
pub(super) fn ended_well(times: u32) -> String {
    format!("ended {times} times in a row with exit code 0; does it lack a command that goes on?")
}

/// Holds a new task back, and lets it say until when, and what has become of the last one.
pub(super) fn hold(task: &mut Task, last: Option<&Task>, until: SystemTime) {
    task.not_before = Some(timestamp(until));
    let clock = jiff::Timestamp::try_from(until);
    let clock = clock.map(|at| at.strftime("%H:%M:%S").to_string()).unwrap_or_default();
    let after = match (last, task.failures) {
        (Some(last), _) if last.preempted => " after it made room for others".to_owned(),
        (Some(last), ends) if last.state() == TaskState::Complete => match ends {
            MAX_ENDS.. => format!(": {}", ended_well(ends)),
            _ => String::new(),
        },
        (_, 0 | 1) => " after a failure".to_owned(),
        (_, failures) => format!(" after {failures} failures"),
    };
    task.status.message = format!("starts again at {clock} UTC{after}");
}
