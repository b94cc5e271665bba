//! Evaluates the progress and outcome of a rollout, for commands that wait for a change to
//! converge.
//!
//! The result depends only on the store, so every manager gives the same answer. Predictions reuse
//! the orchestrators' own rules. Tasks on unreachable nodes are not waited for.

mod holds;
mod kills;
mod own_time;
mod ports;
mod stopped;
mod tracker;
pub mod verdicts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::ServiceId;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{Remedy, RemedyKind, RestartCondition, RunState, TaskState, UpdateState};

use super::restart::{Decision, MAX_CONSECUTIVE_EXITS, clean_exit_message, decide, is_done};
use super::slots::{DesiredSlots, Slots, by_slot};
use super::{dependency, global, job, new_ports, replicated};
use crate::rules::network_change;
use crate::store::{Service, ServiceMode, Slot, Store, Task};

pub use ports::{awaits_port_rollback, port_conflicts, port_rollback_hint};
pub use tracker::Tracker;

/// The service state to wait for, captured immediately after a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RolloutTarget {
    /// The service ID.
    pub service: ServiceId,
    /// The full service name, for messages after the service is deleted.
    pub name: String,
    /// The spec version that tasks must reach.
    pub spec_version: u64,
    /// The run to wait for, if the service is a job.
    pub job_iteration: u64,
    /// Time of the change. Earlier task failures are ignored.
    pub since: SystemTime,
    /// Whether the update remained paused after the change. If so, tasks of all spec versions
    /// count.
    pub is_paused: bool,
    /// Whether the service was stopped after the change, so that its tasks must stop.
    pub is_stopped: bool,
}

impl RolloutTarget {
    /// Returns the target of a change at `since` that left `service` running with its present spec.
    pub(crate) fn running(service: &Service, since: SystemTime) -> Self {
        Self {
            service: service.id,
            name: service.spec.name.clone(),
            spec_version: service.spec_version,
            job_iteration: service.job.iteration,
            since,
            is_paused: false,
            is_stopped: false,
        }
    }
}

/// The current outcome of a rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutOutcome {
    /// The service has converged.
    Converged,
    /// The rollout is in progress. Lists any known blockers.
    InProgress(Vec<String>),
    /// The rollout has failed. Lists the reasons.
    Failed(Vec<String>),
}

/// The progress of one service's rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// Number of current tasks in the target state.
    pub up: usize,
    /// Number of slots that count in `up`, or that an outdated task still serves.
    pub running: usize,
    /// Desired number of tasks.
    pub desired: usize,
    /// The target task state.
    pub state: TaskState,
    /// Current activity of the slowest task.
    pub activity: String,
    /// When the update delay lets the next slot start updating.
    pub next_start_at: Option<shoal_proto::Timestamp>,
}

/// Evaluates a service's rollout. The progress is `None` if there is nothing to show, such as for a
/// removed service or a scheduled job.
#[must_use]
pub fn evaluate(
    store: &Store,
    awaited: &RolloutTarget,
    now: SystemTime,
) -> (RolloutOutcome, Option<Progress>) {
    let name = &awaited.name;
    let failure = |text: String| (RolloutOutcome::Failed(vec![text]), None);
    let Some(service) = store.service(awaited.service).filter(|service| !service.removing) else {
        return failure(format!("service {name} was removed during the rollout"));
    };

    if let Some(result) = stopped::evaluate(store, service, awaited) {
        return result;
    }
    let is_skipped = service.job.skipped && service.spec_version == awaited.spec_version;
    if service.spec.schedule.is_some() || is_skipped {
        return (RolloutOutcome::Converged, None);
    }
    if let Some(network) = network_change::pending_for(store, service) {
        let reason = format!("{name}: network {} is being recreated", network.spec.name);
        return (RolloutOutcome::InProgress(vec![reason]), None);
    }

    let view = View::new(store, service, awaited, now);
    match service.is_job() {
        true if service.job.iteration > awaited.job_iteration => {
            failure(format!("job {name} was restarted by another request"))
        }
        true => view.evaluate_job(),
        false => view.evaluate_service(),
    }
}

/// Returns whether the tasks of `service` match its spec.
pub(super) fn has_converged(store: &Store, service: &Service, now: SystemTime) -> bool {
    evaluate(store, &RolloutTarget::running(service, now), now).0 == RolloutOutcome::Converged
}

/// Returns the actions for the commands in the reasons of a rollout that has not converged.
fn remedies(store: &Store, service: &Service) -> Vec<Remedy> {
    let name = &service.spec.name;
    let own = if service.run.state() == RunState::Stopped {
        Some(RemedyKind::StartService.of(name))
    } else if service.is_job() {
        (!service.job.message.is_empty()).then(|| Remedy::rerun_job(name))
    } else {
        let has_failed =
            service.update.state() == UpdateState::Paused || service.failed_verdict().is_some();
        has_failed.then(|| verdicts::rollback(store, service))
    };
    let of_tasks = store.service_tasks(service.id).filter_map(|task| task.status.remedy.clone());
    own.into_iter().chain(of_tasks).collect()
}

/// Returns the distinct warnings that nodes reported for the tasks of the service's current spec, and
/// a warning if the update has continued without a verdict on its errors.
#[must_use]
pub fn warnings(store: &Store, awaited: &RolloutTarget) -> Vec<String> {
    /// Limits the size of a report, because each node can send a different warning.
    const MAX_WARNINGS: usize = 10;
    let Some(service) = store.service(awaited.service) else { return Vec::new() };
    let slots = by_slot(store, service);
    let newest = slots.values().filter_map(|tasks| tasks.last());
    let current = newest.filter(|task| task.spec_version == service.spec_version);
    let lines: BTreeSet<&str> =
        current.flat_map(|task| task.status.mount_warning.lines()).collect();
    let no_verdict = verdicts::of_target(store, awaited).filter(|verdict| verdict.is_warning());
    let of_tasks = lines.into_iter().take(MAX_WARNINGS).map(str::to_owned);
    of_tasks.chain(no_verdict.map(|verdict| verdict.to_string())).collect()
}

/// Returns when the most recent of the service's current tasks started running, or `None` if none
/// is running. Reported times are clamped to the task's creation time.
#[must_use]
pub fn up_since(store: &Store, awaited: &RolloutTarget) -> Option<SystemTime> {
    let service = store.service(awaited.service)?;
    let view = View::new(store, service, awaited, SystemTime::UNIX_EPOCH);
    let tasks = view.wanted.slots.keys().flat_map(|slot| view.in_slot(*slot));
    let up = tasks.filter(|task| view.is_newest(task) && task.state() == TaskState::Running);
    let since = |task: &Arc<Task>| {
        let reported = task.status.since.as_ref().map(system_time);
        reported.into_iter().chain([system_time(&task.meta.created_at)]).max()
    };
    up.filter_map(since).max()
}

/// A service and its slots, compared with the state that a command waits for.
struct View<'a> {
    store: &'a Store,
    service: &'a Service,
    awaited: &'a RolloutTarget,
    now: SystemTime,
    slots: Slots<'a>,
    wanted: DesiredSlots,
    /// Whether the update remains paused, so that tasks of all spec versions count.
    is_left_paused: bool,
    /// Whether the tasks must complete, rather than keep running.
    must_complete: bool,
}

impl<'a> View<'a> {
    fn new(
        store: &'a Store,
        service: &'a Service,
        awaited: &'a RolloutTarget,
        now: SystemTime,
    ) -> Self {
        let slots = by_slot(store, service);
        let wanted = match service.mode() {
            ServiceMode::Replicated(replicas) => {
                replicated::desired_slots(store, service, replicas, &slots)
            }
            ServiceMode::Global => global::desired_slots(store, service, &slots),
            ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => {
                job::desired_slots(store, service, &slots)
            }
        };

        let state = service.update.state();
        let is_paused = matches!(state, UpdateState::Paused | UpdateState::RollbackPaused);
        let is_left_paused = is_paused && awaited.is_paused;
        let must_complete = service.is_job() || dependency::is_one_shot(store, service);
        Self { store, service, awaited, now, slots, wanted, is_left_paused, must_complete }
    }

    fn name(&self) -> &str {
        &self.service.spec.name
    }

    /// Returns whether the task belongs to the current spec version or job run. While the update
    /// remains paused, every task does.
    fn is_newest(&self, task: &Task) -> bool {
        self.service.is_current(task) || self.is_left_paused
    }

    /// Returns whether the stack's rollout is an unattended one, which is undone if it fails.
    fn is_rolled_back_on_failure(&self) -> bool {
        let rollout = self.service.stack.and_then(|id| self.store.stack(id)?.rollout.as_ref());
        rollout.is_some_and(|rollout| {
            rollout.is_guarded() && (rollout.is_git_sync() || !rollout.images.is_empty())
        })
    }

    /// Returns whether the task is neither terminated nor lost.
    fn is_active(&self, task: &Task) -> bool {
        !task.state().is_terminal() && !self.store.is_lost(task)
    }

    fn in_slot(&self, slot: Slot) -> impl DoubleEndedIterator<Item = &'a Arc<Task>> {
        self.slots.get(&slot).map(Vec::as_slice).unwrap_or_default().iter().copied()
    }

    /// Returns whether the slot has a current task that is healthy or has completed as intended.
    fn is_filled(&self, slot: Slot) -> bool {
        let is_job = self.service.is_job();
        self.in_slot(slot).filter(|task| self.is_newest(task)).any(|task| match task.state() {
            // Scaling does not start a stopped container, so it must not wait for it.
            _ if task.is_suspended() => !self.must_complete,
            TaskState::Running => {
                !self.must_complete
                    && task.is_healthy()
                    && task.is_live()
                    && !self.store.is_lost(task)
            }
            TaskState::Complete => is_job || self.is_final_completion(task),
            _ => false,
        })
    }

    /// Returns whether the slot is filled, or has a working task of any spec version.
    fn is_served(&self, slot: Slot) -> bool {
        let works = |task: &Arc<Task>| task.is_healthy() && task.is_live() && self.is_active(task);
        self.is_filled(slot) || (!self.must_complete && self.in_slot(slot).any(works))
    }

    /// Returns whether the task has exited with code 0, and its slot needs no other task.
    fn is_final_completion(&self, task: &Task) -> bool {
        if self.must_complete {
            // A one-shot that must run again has retired its completed task.
            return is_done(task) && !self.service.has_retired(task);
        }

        // A deploy or a start marks the task for shutdown to run the service again.
        let is_replaced = task.desired > TaskState::Running;
        let is_routed = self.service.routes().iter().any(|route| route.target_port().is_some());
        is_done(task) && !is_replaced && !is_routed
    }

    /// Returns whether every slot has completed and will not be restarted.
    fn are_all_slots_done(&self) -> bool {
        let mut wanted = self.wanted.slots.keys();
        let done = |slot: &Slot| {
            let last = self.in_slot(*slot).rfind(|task| self.is_newest(task));
            last.is_some_and(|last| self.is_final_completion(last))
        };
        !self.wanted.slots.is_empty() && wanted.all(done)
    }

    /// Returns whether obsolete tasks have yet to stop. Slots on down or paused nodes are ignored.
    fn has_leftovers(&self) -> bool {
        self.slots.iter().any(|(slot, tasks)| {
            let is_wanted = self.wanted.slots.contains_key(slot);
            let mut active = tasks.iter().filter(|task| self.is_active(task));
            !self.wanted.frozen.contains(slot)
                && active.any(|task| !is_wanted || !task.is_live() || !self.is_newest(task))
        })
    }

    fn evaluate_service(&self) -> (RolloutOutcome, Option<Progress>) {
        let desired = self.wanted.slots.len();
        let up = self.wanted.slots.keys().filter(|slot| self.is_filled(**slot)).count();
        let progress = (desired > 0 || !self.service.is_global()).then(|| Progress {
            up,
            running: self.wanted.slots.keys().filter(|slot| self.is_served(**slot)).count(),
            next_start_at: self.service.update.next_start_at,
            desired,
            state: if self.must_complete || self.are_all_slots_done() {
                TaskState::Complete
            } else {
                TaskState::Running
            },
            activity: self.activity(),
        });
        (self.outcome(up == desired), progress)
    }

    fn outcome(&self, all_filled: bool) -> RolloutOutcome {
        let name = self.name();
        let is_superseded = self.service.spec_version != self.awaited.spec_version;
        if !all_filled
            && !is_superseded
            && let Some(reason) = dependency::unsatisfiable(self.store, self.service)
        {
            return RolloutOutcome::Failed(vec![format!("{name}: {reason}")]);
        }
        if let Some(outcome) = self.update_outcome(is_superseded) {
            return outcome;
        }

        // A new global service without eligible nodes has not converged; nodes may become eligible
        // later.
        let lacks_eligible_nodes = self.wanted.slots.is_empty()
            && self.service.is_global()
            && self.service.update.state() == UpdateState::None;
        if lacks_eligible_nodes {
            let reason = global::no_node_reason(self.store, self.service);
            return RolloutOutcome::InProgress(vec![format!("{name}: {reason}")]);
        }

        if all_filled && !self.has_leftovers() {
            return RolloutOutcome::Converged;
        }
        self.unconverged_outcome()
    }

    /// Returns a failure if a slot is not expected to recover, and otherwise the known blockers.
    fn unconverged_outcome(&self) -> RolloutOutcome {
        let failures = self.failures();
        if failures.is_empty() {
            RolloutOutcome::InProgress(self.reasons())
        } else {
            RolloutOutcome::Failed(failures)
        }
    }

    /// Returns the outcome if the state of the service's update decides it. `is_superseded` says
    /// whether the service has another spec than the awaited one.
    fn update_outcome(&self, is_superseded: bool) -> Option<RolloutOutcome> {
        let name = self.name();
        let update = &self.service.update;
        let describe = |what: &str| match update.message.as_str() {
            "" => format!("service {name} {what}"),
            message => format!("service {name} {what}: {message}"),
        };
        let is_paused_by_this_change = !is_superseded && !self.is_left_paused;

        let failures = match update.state() {
            UpdateState::Updating | UpdateState::RollingBack if !is_superseded => {
                return Some(RolloutOutcome::InProgress(self.reasons()));
            }
            // The failure is reported once the rollback finishes.
            UpdateState::RollingBack => {
                return Some(RolloutOutcome::InProgress(vec![describe("is rolling back")]));
            }
            UpdateState::RolledBack
                if is_superseded
                    || new_ports::was_rolled_back(self.store, self.service, self.awaited.since) =>
            {
                vec![describe("was rolled back")]
            }
            // The leader rolls the stack back, so the user has nothing to decide.
            UpdateState::Paused
                if is_paused_by_this_change
                    && !self.must_complete
                    && self.is_rolled_back_on_failure() =>
            {
                vec![describe("failed to update")]
            }
            UpdateState::Paused
                if is_paused_by_this_change && self.service.failed_verdict().is_some() =>
            {
                let next_step = verdicts::next_step(self.store, self.service);
                [describe("failed to update")].into_iter().chain(next_step).collect()
            }
            // Resuming or rolling back only a migration does not help its dependents.
            UpdateState::Paused | UpdateState::RollbackPaused
                if is_paused_by_this_change && self.must_complete =>
            {
                vec![describe("failed")]
            }
            UpdateState::Paused if is_paused_by_this_change => vec![
                describe("update is paused"),
                format!(
                    "run \"ctl service update {name}\" to resume or \"{}\" to roll back",
                    verdicts::rollback(self.store, self.service)
                ),
            ],
            UpdateState::RollbackPaused if !self.is_left_paused => vec![
                describe("rollback is paused"),
                format!("run \"ctl service update {name}\" to resume"),
            ],
            _ if is_superseded => {
                vec![format!("service {name} was modified by another request during the rollout")]
            }
            _ => return None,
        };
        Some(RolloutOutcome::Failed(failures))
    }

    fn evaluate_job(&self) -> (RolloutOutcome, Option<Progress>) {
        let job = &self.service.job;
        let (completed, wanted) = job::completions(self.store, self.service);
        let count = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let progress = (wanted > 0 || !self.service.is_global()).then(|| Progress {
            up: count(completed),
            running: count(completed),
            next_start_at: None,
            desired: count(wanted),
            state: TaskState::Complete,
            activity: self.activity(),
        });

        let ended = job.ended_at.as_ref().map(system_time);
        let has_just_ended = ended.is_some_and(|at| at >= self.awaited.since);
        let has_all_completions = completed == wanted && wanted > 0;
        let outcome = if has_just_ended && !job.message.is_empty() {
            RolloutOutcome::Failed(vec![format!("job {}: {}", self.name(), job.message)])
        } else if ended.is_some() && completed < wanted && !job.message.is_empty() {
            let name = self.name();
            RolloutOutcome::Failed(vec![
                format!("job {name}: {}", job.message),
                format!("run \"{}\" to rerun the job", Remedy::rerun_job(name)),
            ])
        } else if job.iteration > 0 && (ended.is_some() || has_all_completions) {
            RolloutOutcome::Converged
        } else {
            // A job with bounded retries reports its failure when the run finishes.
            let policy = self.service.task_spec().restart.unwrap_or_default();
            let is_bounded =
                policy.condition() == RestartCondition::None || policy.max_attempts > 0;
            if is_bounded {
                RolloutOutcome::InProgress(self.reasons())
            } else {
                self.unconverged_outcome()
            }
        };
        (outcome, progress)
    }

    /// Returns the errors of slots that are not expected to recover soon.
    fn failures(&self) -> Vec<String> {
        let empty = self.wanted.slots.keys().filter(|slot| !self.is_filled(**slot));
        self.group_messages(empty.filter_map(|slot| Some((*slot, self.slot_failure(*slot)?))))
    }

    /// Returns the slot's error if it is not expected to recover soon.
    fn slot_failure(&self, slot: Slot) -> Option<String> {
        let newest = || self.in_slot(slot).filter(|task| self.is_newest(task));
        if newest().any(|task| task.state() == TaskState::Running && self.is_active(task)) {
            return None;
        }

        let last = newest().rfind(|task| has_exited(task))?;
        let is_recent = system_time(&last.meta.created_at) >= self.awaited.since;
        let policy = last.spec.restart.unwrap_or_default();
        let text = |otherwise: &str| match last.status.error.as_str() {
            "" => otherwise.to_owned(),
            error => error.to_owned(),
        };

        match decide(&policy, last, self.now) {
            // A retry was just requested.
            Decision::NoRestart if last.desired >= TaskState::Shutdown => None,
            // A slot that will not restart has failed, however long ago.
            Decision::NoRestart if !newest().any(|task| self.is_active(task)) => {
                Some(text("exited and will not be restarted"))
            }
            Decision::Restart { failures, .. }
                if is_recent && failures >= MAX_CONSECUTIVE_EXITS =>
            {
                Some(text(&clean_exit_message(failures)))
            }
            // Retrying is unlikely to fix a rejection.
            _ if is_recent && last.state() == TaskState::Rejected => Some(text("was rejected")),
            Decision::NoRestart | Decision::Restart { .. } => None,
        }
    }

    /// Returns the status of unfilled slots, to be shown if the wait times out.
    fn reasons(&self) -> Vec<String> {
        if let Some(hold) = self.service.update.describe_hold() {
            return vec![format!("{}: {hold}", self.name())];
        }

        let empty = self.wanted.slots.keys().filter(|slot| !self.is_filled(**slot));
        self.group_messages(empty.filter_map(|slot| {
            let newest = || self.in_slot(*slot).filter(|task| self.is_newest(task));
            let current = newest().rfind(|task| self.is_active(task));
            // The replacement task reports the restart time; the previous task has the error.
            let failed = newest().rfind(|task| has_exited(task));
            let failed = failed.map(|task| task.status.error.clone());
            let text = failed.into_iter().chain(current.map(|task| task.status_text().to_owned()));
            let text: Vec<String> = text.filter(|text| !text.is_empty()).collect();
            (!text.is_empty()).then(|| (*slot, text.join("; ")))
        }))
    }

    /// Formats slot messages, merging identical messages into one line.
    fn group_messages(&self, slots: impl Iterator<Item = (Slot, String)>) -> Vec<String> {
        let mut by_text: BTreeMap<String, Vec<Slot>> = BTreeMap::new();
        for (slot, text) in slots {
            by_text.entry(text).or_default().push(slot);
        }
        let name = self.name();
        let lines = by_text.into_iter().map(|(text, slots)| match slots[..] {
            [slot] => format!("{name}.{slot}: {text}"),
            _ => format!("{name} ({} tasks): {text}", slots.len()),
        });
        lines.collect()
    }

    /// Describes what the least advanced task is doing, or else the state of an unfinished update.
    fn activity(&self) -> String {
        let tasks = self.slots.values().flatten();
        let busy = tasks
            .filter(|task| task.is_live() && !task.is_healthy())
            .filter(|task| !self.store.is_lost(task))
            .min_by_key(|task| task.state());
        match busy {
            Some(task) => task.status_text().to_owned(),
            None if self.service.is_updated() || self.is_left_paused => String::new(),
            None => self.service.update.state().to_string(),
        }
    }
}

fn has_exited(task: &Task) -> bool {
    match task.state() {
        TaskState::Complete | TaskState::Failed | TaskState::Rejected => true,
        TaskState::Shutdown => task.status.is_stopped_by_host(),
        _ => false,
    }
}

#[cfg(test)]
mod tests;
