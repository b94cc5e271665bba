//! Determines how far one slot has progressed toward the current spec.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{Health, TaskState, UpdateState};

use super::Updater;
use crate::orchestrator::leader_state::LeaderState;
use crate::orchestrator::restart::{Decision, decide, is_done};
use crate::orchestrator::slots;
use crate::store::Task;

/// Interval between checks of a task that is held back, because its wait can end without an event.
const HELD_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A slot's progress toward the current spec.
#[derive(Debug)]
pub(super) enum Stage {
    /// The slot has no task yet.
    Empty,
    /// The slot has not started updating.
    Old,
    /// The new task is in progress. Check again at the given time.
    Busy(SystemTime),
    /// The new task is running successfully.
    Good,
    /// The new task failed. Holds the error and, if a retry is running, the end of its monitor
    /// period.
    Failed(String, Option<SystemTime>),
    /// The new task missed the progress deadline. Holds the error.
    Overdue(String),
}

impl Updater<'_> {
    pub(super) fn is_running_old_task(&self, task: &Task) -> bool {
        !self.is_current(task)
            && task.is_live()
            && task.state() == TaskState::Running
            && !self.store.is_lost(task)
    }

    /// Returns whether the slot's new task has passed its health check, and all others have ended.
    pub(super) fn has_only_healthy_task(&self, tasks: &[&Arc<Task>]) -> bool {
        let Some(current) = self.live_current_task(tasks) else { return false };
        current.state() == TaskState::Running
            && current.status.health() == Health::Healthy
            && !self.has_other_task(current, tasks)
    }

    /// Returns whether a task of the slot other than `current` has yet to end.
    fn has_other_task(&self, current: &Task, tasks: &[&Arc<Task>]) -> bool {
        tasks.iter().any(|task| {
            task.id != current.id && !task.state().is_terminal() && !self.store.is_lost(task)
        })
    }

    fn is_current(&self, task: &Task) -> bool {
        task.spec_version == self.service.spec_version
    }

    /// Returns whether the task was created by this update.
    pub(super) fn is_from_update(&self, task: &Task) -> bool {
        task.meta.created_version >= self.service.update.started_version
    }

    /// Returns the slot's newest live task of the current spec, unless its node is down.
    pub(super) fn live_current_task<'t>(&self, tasks: &[&'t Arc<Task>]) -> Option<&'t Arc<Task>> {
        let live = |task: &&&Arc<Task>| {
            self.is_current(task) && task.is_live() && !self.store.is_lost(task)
        };
        tasks.iter().rfind(live).copied()
    }

    /// Returns the slot's tasks that this update has created and not removed, oldest first.
    fn tasks_of_update<'t>(
        &self,
        tasks: &[&'t Arc<Task>],
    ) -> impl DoubleEndedIterator<Item = &'t Arc<Task>> {
        tasks.iter().copied().filter(move |task| {
            task.desired < TaskState::Remove && self.is_current(task) && self.is_from_update(task)
        })
    }

    /// Returns the stage of the slot that has `tasks`, and updates the timers of its current task.
    pub(super) fn stage(&self, tasks: &[&Arc<Task>], leader_state: &mut LeaderState) -> Stage {
        let failure = self
            .tasks_of_update(tasks)
            .filter(|task| !task.status.lost_in_host_failure)
            .rfind(|task| matches!(task.state(), TaskState::Failed | TaskState::Rejected))
            .map(|task| describe_failure(task));

        let Some(current) = self.live_current_task(tasks) else {
            return match failure {
                Some(text) => Stage::Failed(text, None),
                None => self.stage_without_task(tasks),
            };
        };

        if self.awaits_health(current) {
            // The hours for which a canary was healthy do not count toward its deadline.
            if self.service.hold().is_some() && !leader_state.running_for(current).is_zero() {
                leader_state.record_wait(current.id);
            }
            // The monitor period restarts when the task recovers.
            leader_state.stop_tracking(std::iter::once(current.id));
        } else if current.state() == TaskState::Running {
            return self.running_stage(current, tasks, failure, leader_state);
        }

        match failure {
            Some(text) => Stage::Failed(text, None),
            None => self.starting_stage(current, tasks, leader_state),
        }
    }

    /// Returns the stage of a slot that has no live task of the current spec.
    fn stage_without_task(&self, tasks: &[&Arc<Task>]) -> Stage {
        match slots::last(self.service, tasks) {
            None => Stage::Empty,
            // The task completed as intended.
            Some(last) if self.service.is_current(last) && is_done(last) => Stage::Good,
            Some(last) if self.is_current(last) && self.is_given_up(last) => {
                Stage::Failed(describe_failure(last), None)
            }
            // The task exited or its node was lost, and it will be replaced.
            Some(last) if self.is_current(last) => Stage::Busy(self.now + self.rules.deadline),
            Some(_) => Stage::Old,
        }
    }

    /// Returns the stage of a slot whose task `current` runs. `failure` is the error of an earlier
    /// attempt, which counts until `current` has passed the monitor period.
    fn running_stage(
        &self,
        current: &Task,
        tasks: &[&Arc<Task>],
        failure: Option<String>,
        leader_state: &mut LeaderState,
    ) -> Stage {
        let ran = self.monitored_for(current, leader_state).unwrap_or(self.rules.monitor);
        if ran < self.rules.monitor {
            let until = self.now + (self.rules.monitor - ran);
            return failure.map_or(Stage::Busy(until), |text| Stage::Failed(text, Some(until)));
        }

        match self.has_other_task(current, tasks) {
            true => Stage::Busy(self.now + self.rules.deadline),
            false => Stage::Good,
        }
    }

    /// Returns how long a running task has run, or `None` if it needs no monitor period. A paused
    /// update monitors its tasks too, or it would complete on a retry that is about to fail.
    fn monitored_for(&self, task: &Task, leader_state: &mut LeaderState) -> Option<Duration> {
        if self.service.is_updated() {
            return None;
        }
        if self.is_from_update(task) {
            return Some(leader_state.running_for(task));
        }

        // A resumed update takes over tasks that follow a failure, or that did not run yet.
        let since = system_time(task.status.since.as_ref()?);
        let is_untested = task.failures > 0 || self.began.is_some_and(|began| since > began);
        is_untested.then(|| abs_diff(self.now, since))
    }

    /// Returns the stage of a slot whose task `current` has yet to run or to become healthy.
    fn starting_stage(
        &self,
        current: &Task,
        tasks: &[&Arc<Task>],
        leader_state: &mut LeaderState,
    ) -> Stage {
        // The deadline starts again when the slot's node returns from a host shutdown.
        let interrupted = tasks.iter().rfind(|task| task.status.is_stopped_by_host());
        let host = interrupted.and_then(|task| self.store.node(task.node?));
        let host = host.filter(|host| current.node.is_none_or(|node| node == host.id));
        if host.is_some_and(|host| host.is_shutting_down()) {
            return Stage::Busy(self.now + self.rules.deadline);
        }
        let returned = host.and_then(|host| host.status.changed_at.as_ref()).map(system_time);

        // Consecutive short-lived tasks share one deadline, so go back to the first of them.
        let mut first = current;
        for task in self.tasks_of_update(tasks).rev().skip_while(|task| task.id != current.id) {
            first = task.as_ref();
            if task.failures <= 1 {
                break;
            }
        }

        if self.held_back.wait_of(current, tasks).is_some() {
            leader_state.record_wait(first.id);
            return Stage::Busy(self.now + HELD_CHECK_INTERVAL.min(self.rules.deadline));
        }

        // A revision that keeps the tasks may have corrected what they wait for, such as a port.
        let latest = self.store.revisions(self.service.id).next_back();
        let revised = latest.map(|revision| system_time(&revision.meta.created_at));
        let created = system_time(&first.meta.created_at);
        let since = self.began.max(returned).max(revised).map_or(created, |at| at.max(created));
        let elapsed = leader_state.elapsed_since(first.id, since, self.now);
        let elapsed = leader_state.released_for(first.id).map_or(elapsed, |free| free.min(elapsed));
        let remaining = self.rules.deadline.saturating_sub(elapsed);
        if !remaining.is_zero() {
            return Stage::Busy(self.now + remaining);
        }

        let deadline = self.rules.deadline.as_secs_f64();
        Stage::Overdue(format!("{} within {deadline} s", describe_stuck(current)))
    }

    /// Returns whether an update must wait for this unhealthy task to recover. A rollback does not
    /// wait for tasks that the failed update never replaced.
    fn awaits_health(&self, task: &Task) -> bool {
        task.status.health() == Health::Unhealthy
            && match self.service.update.state() {
                UpdateState::Updating | UpdateState::Paused => true,
                UpdateState::RollingBack | UpdateState::RollbackPaused => self.is_from_update(task),
                UpdateState::None | UpdateState::Completed | UpdateState::RolledBack => false,
            }
    }

    /// Returns whether the slot has no current task and will not be restarted.
    pub(super) fn is_exhausted(&self, tasks: &[&Arc<Task>]) -> bool {
        let last = slots::last(self.service, tasks);
        self.live_current_task(tasks).is_none() && last.is_some_and(|last| self.is_given_up(last))
    }

    /// Returns whether the task has terminated and its policy forbids a restart.
    fn is_given_up(&self, last: &Task) -> bool {
        let policy = last.spec.restart.unwrap_or_default();
        last.state().is_terminal()
            && last.desired < TaskState::Shutdown
            && decide(&policy, last, self.now) == Decision::NoRestart
    }
}

fn describe_failure(task: &Task) -> String {
    let text = match task.status.error.as_str() {
        "" => "exited and will not be restarted",
        error => error,
    };
    format!("{}.{}: {text}", task.service_name, task.slot)
}

/// Describes a task that is not running or not healthy.
fn describe_stuck(task: &Task) -> String {
    let text = task.status_text();
    let goal = match task.state() {
        TaskState::Running => "become healthy",
        _ => "reach the running state",
    };
    format!("{}.{}: {text}: did not {goal}", task.service_name, task.slot)
}
