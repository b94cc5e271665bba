//! Derives the one verdict on a service, stack, task, node or volume that all clients show.
//!
//! A verdict depends only on the store, so every manager gives the same, and a watch sends it when it
//! changes. What takes time to judge, such as a crash loop, comes from the leader's alerts.

pub(super) mod node;
pub(super) mod task;
#[cfg(test)]
mod tests;
pub(super) mod volume;

use shoal_proto::v1::{
    AlertCondition, AlertSeverity, Health, HealthLevel, HealthState, HealthVerdict, RunState,
    ServiceCounts, StackRolloutState, TaskState, TrafficVerdict, UpdateState,
};

use crate::ingress::health::Reports;
use crate::orchestrator::diagnosis::is_finished_work;
use crate::orchestrator::{counts, finished_work, manual_stop};
use crate::rules::{cutover, oom_kills};
use crate::store::{Alert, Service, Stack, Store, Task};

/// A service's task counts and its verdict.
#[derive(Debug, Clone)]
pub struct ServiceHealth {
    /// The task counts.
    pub counts: ServiceCounts,
    /// The verdict.
    pub verdict: HealthVerdict,
    is_job: bool,
}

impl ServiceHealth {
    /// Judges `service`.
    #[must_use]
    pub fn of(store: &Store, service: &Service) -> Self {
        let counts = counts(store, service);
        let verdict = Judge { store, service, counts }.verdict();
        Self { counts, verdict, is_job: service.is_job() }
    }

    /// Returns whether the service has no problem and, unless it is a job, all of its tasks.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.verdict.level() < HealthLevel::Warning
            && (self.is_job || self.counts.running >= self.counts.desired)
    }

    /// Returns whether an operator has stopped the service, or each of its containers.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        matches!(self.verdict.state(), HealthState::Stopped | HealthState::Stopping)
    }
}

/// Judges a stack by its `services`.
pub(super) fn of_stack(stack: &Stack, services: &[ServiceHealth]) -> HealthVerdict {
    if stack.removing {
        return verdict(HealthState::Removing);
    }

    let verdicts = services.iter().map(|service| service.verdict.clone());
    let worst = most_urgent(verdict(HealthState::Idle), verdicts);
    let stopped = services.iter().filter(|service| service.is_stopped()).count();
    let shown = if stopped == 0 || worst.level() >= HealthLevel::Changing {
        worst
    } else if stopped == services.len() {
        verdict(HealthState::Stopped)
    } else {
        verdict(HealthState::PartlyStopped)
    };
    HealthVerdict { remark: remark(stack, stopped > 0).to_owned(), trial: String::new(), ..shown }
}

/// Describes the stack's migration, or its latest deploy unless that has succeeded.
fn remark(stack: &Stack, has_stopped_services: bool) -> &'static str {
    if stack.cutover.is_some() {
        return "migrating, ports closed";
    }
    let Some(rollout) = stack.rollout.as_ref().filter(|_| !has_stopped_services) else { return "" };

    let is_canceled = !rollout.cancellation.is_empty();
    match rollout.state() {
        StackRolloutState::InProgress => "deploying",
        StackRolloutState::Failed if is_canceled => "deploy canceled",
        StackRolloutState::Failed => "deploy failed",
        StackRolloutState::RollingBack => "rolling back",
        StackRolloutState::RolledBack => "rolled back",
        StackRolloutState::RollbackFailed if is_canceled => "rollback canceled",
        StackRolloutState::RollbackFailed => "deploy failed, not rolled back",
        StackRolloutState::Unspecified | StackRolloutState::Succeeded => "",
    }
}

struct Judge<'a> {
    store: &'a Store,
    service: &'a Service,
    counts: ServiceCounts,
}

impl Judge<'_> {
    fn verdict(&self) -> HealthVerdict {
        if let Some(state) = self.requested_state() {
            return verdict(state);
        }

        let id = self.service.id.to_string();
        let alerts = self.store.alerts().filter(|alert| alert.subject.id == id);
        let alerts = alerts.map(|alert| self.alert_verdict(alert));
        let problems = self.tasks().filter_map(|task| self.problem(task)).map(verdict);
        let worst = most_urgent(verdict(self.progress()), alerts.chain(problems));
        HealthVerdict { trial: self.trial(), ..worst }
    }

    /// Returns the state of a service that a user has removed, restarted or stopped. Its problems no
    /// longer matter.
    fn requested_state(&self) -> Option<HealthState> {
        let Self { store, service, .. } = *self;
        if service.removing {
            return Some(HealthState::Removing);
        }
        if service.run.state() == RunState::Restarting {
            return Some(HealthState::Restarting);
        }
        if !manual_stop::is_stopped_by_operator(store, service) {
            return None;
        }

        let still_runs = store.service_tasks(service.id).any(|task| {
            task.state() == TaskState::Running && !task.is_suspended() && !store.is_lost(task)
        });
        Some(if still_runs { HealthState::Stopping } else { HealthState::Stopped })
    }

    /// Returns the state that the service has unless it has a problem.
    fn progress(&self) -> HealthState {
        let Self { store, service, counts } = *self;
        match service.update.state() {
            UpdateState::Updating if service.hold().is_some() => HealthState::UpdateHeld,
            UpdateState::Updating => HealthState::Updating,
            UpdateState::RollingBack => HealthState::RollingBack,
            UpdateState::Paused | UpdateState::RollbackPaused => HealthState::UpdatePaused,
            _ if counts.running > 0 && counts.running >= counts.desired => HealthState::Running,
            _ if counts.desired > 0 && !finished_work::is_canceled(store, service) => {
                HealthState::Starting
            }
            _ => match &service.spec.schedule {
                Some(schedule) if schedule.suspended => HealthState::Suspended,
                Some(_) => HealthState::Scheduled,
                None if counts.completed > 0 => HealthState::Completed,
                None => HealthState::Idle,
            },
        }
    }

    /// Returns the tasks that occupy their slots, as opposed to being part of a slot's history.
    fn tasks(&self) -> impl Iterator<Item = &Task> {
        let tasks = self.store.service_tasks(self.service.id).map(|task| &**task);
        tasks.filter(|task| task.desired <= TaskState::Running && !task.is_suspended())
    }

    /// Returns what is wrong with a task, which may not have lasted long enough for an alert.
    fn problem(&self, task: &Task) -> Option<HealthState> {
        let lacks_tasks = self.counts.running < self.counts.desired;
        if task.state().is_terminal() {
            // A job is judged by the result of its run.
            let has_failed = matches!(task.state(), TaskState::Failed | TaskState::Rejected);
            (has_failed && lacks_tasks && !self.service.is_job()).then_some(HealthState::Exited)
        } else if self.store.is_lost(task) {
            lacks_tasks.then_some(HealthState::Lost)
        } else if task.status.health() == Health::Unhealthy {
            Some(HealthState::Unhealthy)
        } else if task.node.is_none() && !task.status.error.is_empty() {
            Some(HealthState::Pending)
        } else {
            (task.failures > 0 && task.state() < TaskState::Running)
                .then_some(HealthState::Retrying)
        }
    }

    fn alert_verdict(&self, alert: &Alert) -> HealthVerdict {
        if self.has_overcome(alert.condition) {
            verdict(HealthState::Recovering)
        } else {
            of_alert(alert)
        }
    }

    /// Returns whether the problem of an alert has ended. The leader resolves the alert only after a
    /// healthy minute, even if a deploy has replaced the tasks that had the problem.
    fn has_overcome(&self, condition: AlertCondition) -> bool {
        let Self { store, service, counts } = *self;
        if service.is_job() {
            return false;
        }

        let works = |task: &Task| task.is_healthy() || is_finished_work(store, service, task);
        let is_up = counts.running >= counts.desired && self.tasks().all(works);
        match condition {
            AlertCondition::ServiceUnhealthy | AlertCondition::ServiceUnschedulable => is_up,
            // A slow loop is up between its exits, so only the healthy minute shows that it has
            // ended by itself. Every replacement of a task that has exited counts a failure.
            AlertCondition::CrashLoop => is_up && self.tasks().all(|task| task.failures == 0),
            AlertCondition::ServiceDown => {
                counts.running > 0 && cutover::of(store, service).is_none()
            }
            AlertCondition::OomKill => is_up && !self.has_oom_kills(),
            AlertCondition::RouteFailing => is_up && !self.has_failing_route(),
            AlertCondition::DeployFailed => {
                self.progress() != HealthState::UpdatePaused && !service.update.after_failure
            }
            _ => false,
        }
    }

    /// Returns whether the kernel has killed a process of the current spec since the last restart.
    fn has_oom_kills(&self) -> bool {
        let service = self.service;
        self.store.service_tasks(service.id).any(|task| {
            task.spec_version == service.spec_version
                && !service.has_retired(task)
                && oom_kills::of_task(task).is_some()
        })
    }

    fn has_failing_route(&self) -> bool {
        let reports = Reports::new(self.store);
        let routes = self.service.routes().iter();
        routes
            .filter_map(|route| reports.failure(self.service, route))
            .any(|failure| failure.is_recent)
    }

    /// Describes why the update is held, or that it has continued without a verdict. The message of a
    /// failed update already has its verdict.
    fn trial(&self) -> String {
        let update = &self.service.update;
        let warning = update.traffic.filter(TrafficVerdict::is_warning);
        update.describe_hold().or(warning.map(|traffic| traffic.to_string())).unwrap_or_default()
    }
}

fn of_alert(alert: &Alert) -> HealthVerdict {
    let level = match alert.severity {
        AlertSeverity::Critical => HealthLevel::Critical,
        _ => HealthLevel::Warning,
    };
    let label = match alert.condition {
        AlertCondition::OomKill => "out of memory".to_owned(),
        other => other.name().trim_start_matches("service_").replace('_', " "),
    };
    HealthVerdict { level: level.into(), label, ..verdict(HealthState::Alert) }
}

/// Returns the first of the verdicts with the highest level.
fn most_urgent(first: HealthVerdict, others: impl Iterator<Item = HealthVerdict>) -> HealthVerdict {
    others.fold(first, |worst, next| if next.level() > worst.level() { next } else { worst })
}

fn verdict(state: HealthState) -> HealthVerdict {
    HealthVerdict {
        state: state.into(),
        level: level(state).into(),
        label: state.name().replace('_', " "),
        ..HealthVerdict::default()
    }
}

fn level(state: HealthState) -> HealthLevel {
    use HealthState as State;
    match state {
        State::Unspecified
        | State::Stopped
        | State::PartlyStopped
        | State::Removing
        | State::Idle
        | State::Completed
        | State::Scheduled
        | State::Suspended
        | State::Paused
        | State::ShutDown
        | State::Drained => HealthLevel::Inactive,
        State::Running | State::Ready => HealthLevel::Good,
        State::Starting
        | State::Updating
        | State::UpdateHeld
        | State::RollingBack
        | State::Restarting
        | State::Stopping
        | State::Recovering
        | State::ShuttingDown
        | State::Draining
        | State::Busy => HealthLevel::Changing,
        State::UpdatePaused
        | State::Retrying
        | State::Pending
        | State::Alert
        | State::Unknown
        | State::Waiting
        | State::Unschedulable
        | State::CannotEncrypt
        | State::BackupFailed => HealthLevel::Warning,
        State::Unhealthy
        | State::Exited
        | State::Lost
        | State::Failed
        | State::OutOfMemory
        | State::Down
        | State::Deleted
        | State::NodeRemoved
        | State::Unreachable
        | State::Unavailable
        | State::FilesystemProblem => HealthLevel::Critical,
    }
}
