//! Reconciles jobs. Each run continues until enough tasks have succeeded.

mod outdated;
pub(super) mod start_order;
pub(super) mod time_limit;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::v1::{ConcurrencyPolicy, RestartCondition, RestartPolicy, TaskSpec, TaskState};

use super::fencing::Lost;
use super::leader_state::LeaderState;
use super::restart::{Decision, decide, delay_start, preemption_backoff};
use super::slots::{DesiredSlots, Slots, by_slot};
use super::{
    cron, dependency, global, host_shutdown, new_task, reaper, remove_task, slot_storage, stop,
    supersede_storage, unreachable_reason,
};
use crate::clock_random::{Context, earliest};
use crate::rules::placement::PlacementRules;
use crate::rules::{colocation, revision};
use crate::store::{Changes, Service, ServiceMode, Slot, Store, Task};

pub(super) fn reconcile(
    store: &Store,
    service: &Service,
    leader_state: &LeaderState,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    let mut slots = by_slot(store, service);
    let wanted = desired_slots(store, service, &slots);
    let wake_at = match cron::evaluate(store, service, context) {
        cron::CronDecision::Wait(at) => at,
        // The next pass reconciles the updated service.
        cron::CronDecision::Changed(new) => {
            changes.update(context, *new);
            return None;
        }
    };

    let fence_expiry =
        retire_tasks(store, service, &mut slots, &wanted, leader_state, context, changes);
    let older_deadline = time_limit::stop_older_runs(store, service, &slots, context, changes);
    let wake_at = earliest(earliest(wake_at, fence_expiry), older_deadline);
    if service.job.iteration == 0 {
        return wake_at;
    }

    let deadline = time_limit::deadline(store, service);
    if deadline.is_some_and(|deadline| deadline <= context.now) {
        let mut timed_out = service.clone();
        timed_out.job.timed_out = true;
        // The next pass stops the tasks.
        changes.update(context, timed_out);
        return None;
    }

    let awaited = start_order::waiting_reason(store, service, context.now);
    let recheck_at = awaited.as_ref().map(|_| context.now + start_order::CHECK_INTERVAL);
    let wake_at = earliest(earliest(wake_at, deadline), recheck_at);

    let unmet = dependency::unmet(store, service);
    let unmet = unmet.or_else(|| super::run_state::unmet_indirectly(store, service)).or(awaited);
    let mut run = Run {
        store,
        service,
        leader_state,
        is_exclusive: service.task_spec().fenced && !allows_older_runs(service),
        spec: service.task_spec(),
        unmet: unmet.as_deref(),
        concurrent: match service.mode() {
            ServiceMode::ReplicatedJob { concurrent, .. } => concurrent,
            _ => u64::MAX,
        },
        live: 0,
        completed: 0,
        errors: Vec::new(),
        wake_at,
    };

    // Process occupied slots first, because they count toward the concurrency limit.
    let tasks_of = |slot: &Slot| slots.get(slot).map(Vec::as_slice).unwrap_or_default();
    let now = context.now;
    let (occupied, vacant): (Vec<_>, Vec<_>) = wanted.slots.iter().partition(|(slot, _)| {
        tasks_of(slot).iter().any(|task| occupies_slot(store, service, leader_state, task, now))
    });
    for (slot, node) in occupied.into_iter().chain(vacant) {
        run.reconcile_slot(*slot, *node, tasks_of(slot), context, changes);
    }

    if allows_older_runs(service) {
        outdated::replace_in_older_runs(service, &slots, &wanted, context, changes);
    }

    run.end(wanted.slots.len(), context, changes);
    run.wake_at
}

/// Returns whether earlier runs may continue beside the latest run.
fn allows_older_runs(service: &Service) -> bool {
    let schedule = service.spec.schedule.as_ref();
    schedule.is_some_and(|schedule| schedule.concurrency() == ConcurrencyPolicy::Allow)
}

/// Removes the tasks of unwanted slots, stops those of earlier runs, and trims each slot's history.
/// Returns when the next fencing lease of a removed task expires.
fn retire_tasks(
    store: &Store,
    service: &Service,
    slots: &mut Slots<'_>,
    wanted: &DesiredSlots,
    leader_state: &LeaderState,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    let allows_older = allows_older_runs(service);
    let mut fence_expiry = None;
    for (slot, tasks) in slots {
        // Keep completed slots, so that the task is not rerun when its node becomes eligible again.
        let is_completed_on_node = has_completed(service, tasks)
            && tasks
                .iter()
                .filter_map(|task| task.pinned_node)
                .any(|node| store.node(node).is_some());
        let is_wanted =
            wanted.slots.contains_key(slot) || wanted.frozen.contains(slot) || is_completed_on_node;

        for task in tasks.iter() {
            let is_older = task.job_iteration != service.job.iteration;
            let may_continue = is_older && allows_older;
            if !is_wanted && !may_continue {
                let reason = || "no longer needed by the job run".to_owned();
                let expires_at = remove_task(store, task, leader_state, reason, context, changes);
                fence_expiry = earliest(fence_expiry, expires_at);
            } else if is_older && !allows_older && task.is_live() {
                let reason = || "a newer run has started".to_owned();
                stop(task, TaskState::Shutdown, reason, context, changes);
            }
        }
        reaper::reap(tasks, is_wanted, changes);
    }
    fence_expiry
}

/// Returns whether the task occupies its slot in the current run, even if it is stopping or
/// unreachable but still fenced.
fn occupies_slot(
    store: &Store,
    service: &Service,
    leader_state: &LeaderState,
    task: &Task,
    now: SystemTime,
) -> bool {
    task.job_iteration == service.job.iteration
        && !task.state().is_terminal()
        && leader_state.lost(store, task, now) != Lost::Gone
}

/// Returns whether the task is live, reachable and part of the current run.
fn is_active_in_run(store: &Store, service: &Service, task: &Task) -> bool {
    task.job_iteration == service.job.iteration && task.is_live() && !store.is_lost(task)
}

pub(super) fn desired_slots(store: &Store, service: &Service, slots: &Slots<'_>) -> DesiredSlots {
    match service.mode() {
        ServiceMode::ReplicatedJob { completions, .. } => DesiredSlots {
            slots: (1..=completions).map(|number| (Slot(number), None)).collect(),
            ..DesiredSlots::default()
        },
        _ => {
            let mut wanted = global::desired_slots(store, service, slots);
            if service.job.ended_at.is_some() {
                // A node that joins after the run has finished waits for the next run.
                let took_part = |slot: &Slot| {
                    let mut tasks = slots.get(slot).into_iter().flatten();
                    tasks.any(|task| task.job_iteration == service.job.iteration)
                };
                let late: Vec<Slot> =
                    wanted.slots.keys().filter(|slot| !took_part(slot)).copied().collect();
                for slot in late {
                    wanted.slots.remove(&slot);
                    wanted.frozen.insert(slot);
                }
            }
            wanted
        }
    }
}

/// Returns the number of completed slots and the total number of slots in the latest run.
pub(super) fn completions(store: &Store, service: &Service) -> (u64, u64) {
    let slots = by_slot(store, service);
    let wanted = desired_slots(store, service, &slots).slots;
    let completed = slots
        .iter()
        .filter(|(slot, tasks)| wanted.contains_key(slot) && has_completed(service, tasks));
    (completed.count() as u64, wanted.len() as u64)
}

/// Returns whether the latest run completed successfully.
pub(super) fn has_succeeded(store: &Store, service: &Service) -> bool {
    let (completed, wanted) = completions(store, service);
    // A run without eligible nodes has not succeeded: a node may become eligible later.
    let could_run = wanted > 0 || service.job.ended_at.is_some();
    service.job.iteration > 0 && could_run && completed >= wanted
}

fn has_completed(service: &Service, tasks: &[&Arc<Task>]) -> bool {
    let mut of_run = tasks.iter().filter(|task| task.job_iteration == service.job.iteration);
    of_run.any(|task| task.state() == TaskState::Complete)
}

/// The latest run of a job during one pass.
struct Run<'a> {
    store: &'a Store,
    service: &'a Service,
    leader_state: &'a LeaderState,
    spec: Arc<TaskSpec>,
    /// The waiting message for an unmet dependency, if any.
    unmet: Option<&'a str>,
    /// Whether a slot must wait until the previous run's task has certainly stopped.
    is_exclusive: bool,
    /// Maximum number of occupied slots.
    concurrent: u64,
    /// Number of occupied slots seen so far.
    live: u64,
    completed: usize,
    /// Last errors of the slots that will not be retried.
    errors: Vec<String>,
    wake_at: Option<SystemTime>,
}

impl Run<'_> {
    /// Advances the slot's tasks, and creates a task if the slot is vacant and has not completed.
    fn reconcile_slot(
        &mut self,
        slot: Slot,
        node: Option<shoal_proto::NodeId>,
        tasks: &[&Arc<Task>],
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) {
        if has_completed(self.service, tasks) {
            self.completed += 1;
            self.tidy_completed_slot(tasks, context, changes);
            return;
        }

        let (of_run, older): (Vec<&&Arc<Task>>, Vec<_>) =
            tasks.iter().partition(|task| task.job_iteration == self.service.job.iteration);
        let mut is_taken = false;
        for task in older {
            is_taken |= self.awaits_older_task(task, context.now);
        }
        for task in of_run {
            is_taken |= self.advance_task(task, tasks, context, changes);
        }

        if is_taken {
            self.live += 1;
        } else if super::finished_work::is_canceled(self.store, self.service) {
            self.errors.push(self.service.update.cancellation.clone());
        } else {
            self.fill(slot, node, tasks, context, changes);
        }
    }

    /// Stops the replacements that were created before the completion was reported, and supersedes
    /// the storage of earlier attempts.
    fn tidy_completed_slot(
        &self,
        tasks: &[&Arc<Task>],
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        let is_spare = |task: &&&Arc<Task>| {
            task.job_iteration == self.service.job.iteration && task.state() < TaskState::Starting
        };
        for task in tasks.iter().filter(is_spare) {
            let reason = || "the previous task already completed".to_owned();
            stop(task, TaskState::Shutdown, reason, context, changes);
        }

        if let Some(done) = tasks.iter().rfind(|task| task.state() == TaskState::Complete) {
            supersede_other_storage(done, tasks, context, changes);
        }
    }

    /// Returns whether the slot must wait for `task`, which belongs to an earlier run.
    fn awaits_older_task(&mut self, task: &Task, now: SystemTime) -> bool {
        if !self.is_exclusive || task.state().is_terminal() {
            return false;
        }

        let lost = self.leader_state.lost(self.store, task, now);
        if let Lost::Until(at) = lost {
            self.wake_at = earliest(self.wake_at, Some(at));
        }
        lost != Lost::Gone
    }

    /// Stops or releases a task of the current run. Returns whether it still occupies its slot.
    fn advance_task(
        &mut self,
        task: &Task,
        slot: &[&Arc<Task>],
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> bool {
        let lost = self.leader_state.lost(self.store, task, context.now);
        if lost != Lost::No {
            stop(task, TaskState::Shutdown, unreachable_reason, context, changes);
            let Lost::Until(at) = lost else { return false };
            self.wake_at = earliest(self.wake_at, Some(at));
            return true;
        }
        if task.state().is_terminal() {
            return false;
        }
        if !task.is_live() {
            return true;
        }

        if self.service.job.timed_out {
            stop(task, TaskState::Shutdown, time_limit::reason, context, changes);
        } else if self.store.is_on_drained_node(task) {
            let reason = || "node is drained".to_owned();
            stop(task, TaskState::Shutdown, reason, context, changes);
        } else if let Some(rule) = self.imposed_violation(task) {
            let reason = || format!("node no longer meets constraint {rule}");
            stop(task, TaskState::Shutdown, reason, context, changes);
        } else if outdated::is_replaceable(self.service, task) {
            stop(task, TaskState::Shutdown, outdated::reason, context, changes);
        } else {
            self.release(task, slot, context, changes);
            supersede_other_storage(task, slot, context, changes);
        }
        true
    }

    /// Returns the imposed constraint that the node of `task` violates. A job's own constraints do
    /// not interrupt it.
    fn imposed_violation(&self, task: &Task) -> Option<String> {
        let rules = PlacementRules::from_imposed(&self.service.imposed_constraints);
        rules.imposed_violation(self.store.node(task.node?)?).map(str::to_owned)
    }

    /// Describes what prevents `task`, or else a new task, from starting.
    fn waits_for(
        &self,
        task: Option<&Task>,
        slot: &[&Arc<Task>],
        now: SystemTime,
    ) -> Option<String> {
        let unmet = self.unmet.map(str::to_owned);
        if unmet.is_none()
            && host_shutdown::was_interrupted(slot.iter().copied())
            && let Some(reason) = host_shutdown::waiting_reason(self.store, self.service, task, now)
        {
            return Some(reason);
        }
        unmet.or_else(|| colocation::waiting_reason(self.store, &self.spec, task))
    }

    /// Starts a held task if it is unblocked, or records what blocks it.
    fn release(
        &self,
        task: &Task,
        slot: &[&Arc<Task>],
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        let waiting_for = self.waits_for(Some(task), slot, context.now).unwrap_or_default();
        let desired = if waiting_for.is_empty() { TaskState::Running } else { TaskState::Ready };
        // Never hold back a task that was already released.
        if task.desired < TaskState::Running
            && (desired != task.desired || waiting_for != task.waiting_for)
        {
            changes.update(context, Task { desired, waiting_for, ..task.clone() });
        }
    }

    /// Creates a task for the slot, subject to the restart policy and the concurrency limit.
    fn fill(
        &mut self,
        slot: Slot,
        node: Option<shoal_proto::NodeId>,
        tasks: &[&Arc<Task>],
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) {
        if self.service.job.timed_out {
            self.errors.push(time_limit::reason());
            return;
        }

        let mut failures = 0;
        let mut not_before = preemption_backoff(tasks, context.now);
        let mut of_run =
            tasks.iter().filter(|task| task.job_iteration == self.service.job.iteration);
        // Lost tasks were already marked for shutdown.
        let last = of_run.next_back().map(|last| &***last);
        let last = last.filter(|last| last.state().is_terminal());
        if let Some(last) = last.filter(|last| last.desired < TaskState::Shutdown) {
            match decide(&policy(&self.spec), last, context.now) {
                Decision::NoRestart => {
                    self.errors.push(format!(
                        "{}.{slot}: {}",
                        last.service_name,
                        last.status_text()
                    ));
                    return;
                }
                Decision::Restart { failures: count, at } => {
                    failures = count;
                    not_before = at;
                }
            }
        }

        if self.live >= self.concurrent {
            return;
        }
        if let Some(last) = last {
            stop(last, TaskState::Shutdown, String::new, context, changes);
        }
        self.live += 1;

        // A run inherits no storage from the previous run.
        let of_run: Vec<&Arc<Task>> = tasks
            .iter()
            .filter(|task| task.job_iteration == self.service.job.iteration)
            .copied()
            .collect();
        let spec = (&self.spec, self.service.spec_version);
        let position = (slot, slot_storage::predecessors(&of_run, self.service.spec_version));
        let mut task = new_task::task(self.service, spec, position, context);
        task.pinned_node = node;
        task.failures = failures;

        if let Some(until) = not_before {
            delay_start(&mut task, last, until);
        }
        if let Some(reason) = self.waits_for(None, tasks, context.now) {
            task.desired = TaskState::Ready;
            task.waiting_for = reason;
        }

        self.wake_at = earliest(self.wake_at, not_before);
        changes.create(context, task);
    }

    /// Marks the run as finished, or reopens it if work remains.
    fn end(&self, slots: usize, context: &Context<'_>, changes: &mut Changes) {
        let is_replicated = matches!(self.service.mode(), ServiceMode::ReplicatedJob { .. });
        // A global run without any slots stays open, because nodes may become eligible later.
        let lacks_eligible_nodes =
            slots == 0 && !is_replicated && self.service.job.ended_at.is_none();
        let is_over = !lacks_eligible_nodes && self.completed + self.errors.len() == slots;
        let was_over = self.service.job.ended_at.is_some();
        if is_over == was_over {
            return;
        }

        let mut service = self.service.clone();
        if is_over {
            service.job.ended_at = Some(context.stamp());
        } else {
            revision::reopen_run(&mut service, context);
        }
        service.job.message = match (is_over, self.errors.first()) {
            (true, Some(first)) => {
                format!("{} of {slots} tasks failed; {first}", self.errors.len())
            }
            _ => String::new(),
        };
        changes.update(context, service);
    }
}

/// Releases the storage in the slot that `current` supersedes.
fn supersede_other_storage(
    current: &Task,
    tasks: &[&Arc<Task>],
    context: &Context<'_>,
    changes: &mut Changes,
) {
    // A job has no rolling updates, so no storage is kept for a rollback.
    let is_updated = true;
    supersede_storage(&slot_storage::superseded_by(current, tasks, is_updated), context, changes);
}

/// Returns the job's restart policy, adjusted so that successful tasks are never restarted.
fn policy(spec: &TaskSpec) -> RestartPolicy {
    let mut policy = spec.restart.unwrap_or_default();
    if policy.condition() == RestartCondition::Any {
        policy.set_condition(RestartCondition::OnFailure);
    }
    policy
}

/// Counts the slots with a running task in the latest run.
pub(super) fn running(store: &Store, service: &Service) -> u64 {
    let tasks = store.service_tasks(service.id).filter(|task| {
        task.state() == TaskState::Running && is_active_in_run(store, service, task)
    });
    tasks.map(|task| (task.slot, ())).collect::<BTreeMap<_, _>>().len() as u64
}
