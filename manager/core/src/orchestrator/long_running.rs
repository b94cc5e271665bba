//! Reconciles the slots of long-running services.
//!
//! Updates proceed slot by slot, as [`super::updater`] allows. The new task is scheduled and pulls
//! its image while the old task still runs. With stop-first, the old task then stops before the new
//! task starts; with start-first, the order is reversed. A task that cannot become ready therefore
//! never takes down a running task.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::v1::{ManualStop, TaskSpec, TaskState, UpdateState};

use super::fencing::{self, Lost};
use super::leader_state::LeaderState;
use super::restart::{Decision, decide, delay_start, is_done, is_first_start, preemption_backoff};
use super::slots::{self, DesiredSlots, Eviction, EvictionRules, Slots, by_slot};
use super::update_budget::Budget;
use super::updater::{self, Plan};
use super::{
    canary, dependency, global, host_shutdown, manual_stop, mirror_outage, new_task, reaper,
    remove_task, replicated, slot_storage, stop, supersede_storage, unreachable_reason,
    writer_handover,
};
use crate::allocator::trial_task;
use crate::clock_random::{Context, earliest};
use crate::rules::{colocation, full_disk};
use crate::store::{Attachment, Changes, Predecessor, Service, ServiceMode, Slot, Store, Task};

pub(super) fn reconcile(
    store: &Store,
    service: &Service,
    leader_state: &mut LeaderState,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    let Some(stop_order) = super::stop_order::reconcile(store, service, context, changes) else {
        return Some(context.now);
    };

    let unmet = dependency::unmet(store, service);
    if unmet.is_some() && writer_handover::stop_awaited(store, service, context, changes) {
        return Some(context.now);
    }

    let mut slots = by_slot(store, service);
    let wanted = match service.mode() {
        ServiceMode::Replicated(replicas) => {
            replicated::desired_slots(store, service, replicas, &slots)
        }
        _ => global::desired_slots(store, service, &slots),
    };
    let Retired { resting, fence_expiry } =
        retire_slots(store, service, &mut slots, &wanted, leader_state, context, changes);

    let plan = updater::plan(store, service, &slots, &wanted, leader_state, context, changes);
    // `None` means that the spec has just changed; the next pass reconciles it.
    let Plan { mut budget, is_proven, is_updated, mut wake_at } = plan?;
    wake_at = earliest(earliest(wake_at, fence_expiry), stop_order.check_at);
    if stop_order.awaits_dependents {
        budget.take_over = 0;
    }

    if is_updated {
        for tasks in resting.iter().filter_map(|slot| slots.get(slot)) {
            let superseded = slot_storage::superseded_by_last(tasks, service.spec_version);
            supersede_storage(&superseded, context, changes);
        }
    }

    let unmet = unmet.or_else(|| super::run_state::unmet_indirectly(store, service));
    let (outage, outage_deadline) = mirror_outage::awaited(store, service, context.now).unzip();
    wake_at = earliest(wake_at, outage_deadline);

    let other_writer = writer_handover::waiting_reason(store, service, leader_state, context);
    if other_writer.is_some() {
        wake_at = earliest(wake_at, Some(context.now + writer_handover::CHECK_INTERVAL));
    }
    let outage = outage.or(other_writer);

    let spec = service.task_spec();
    let pass = Pass {
        store,
        service,
        spec: &spec,
        unmet: unmet.as_deref(),
        outage: outage.as_deref().or(stop_order.hold.as_deref()),
        eviction_rules: &EvictionRules::from_slots(service, &slots),
        leader_state,
        start_first: updater::may_overlap(service),
        stable_task: canary::stable_task(store, service).map(Arc::as_ref),
        is_proven,
        is_updated,
        now: context.now,
    };
    earliest(wake_at, pass.run(&slots, wanted, &mut budget, context, changes))
}

/// The result of [`retire_slots`].
struct Retired {
    /// The frozen and dormant slots, which keep their storage but get no new task.
    resting: BTreeSet<Slot>,
    /// When the next fencing lease of a removed task expires.
    fence_expiry: Option<SystemTime>,
}

/// Removes the tasks of unwanted slots or makes them dormant, and trims each slot's history.
fn retire_slots(
    store: &Store,
    service: &Service,
    slots: &mut Slots<'_>,
    wanted: &DesiredSlots,
    leader_state: &LeaderState,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Retired {
    let eligible = std::cell::LazyCell::new(|| global::Eligibility::for_service(store, service));
    let mut fence_expiry = None;
    let mut resting = wanted.frozen.clone();

    for (slot, tasks) in slots {
        let is_wanted = wanted.slots.contains_key(slot)
            || wanted.frozen.contains(slot)
            || is_completed_on_node(store, service, tasks);
        let is_dormant = if is_wanted {
            false
        } else if service.is_global() {
            global::make_dormant(store, service, &eligible, tasks, context, changes)
        } else {
            replicated::make_dormant(tasks, context, changes)
        };
        if is_dormant && tasks.iter().all(|task| task.dormant) {
            resting.insert(*slot);
        }

        let is_kept = is_wanted || is_dormant;
        if !is_kept {
            for task in tasks.iter() {
                let reason = || match service.is_global() {
                    true => global::stop_reason(store, service, task.pinned_node),
                    false => "scaled down".to_owned(),
                };
                let expires_at = remove_task(store, task, leader_state, reason, context, changes);
                fence_expiry = earliest(fence_expiry, expires_at);
            }
        }
        reaper::reap(tasks, is_kept, changes);
    }
    Retired { resting, fence_expiry }
}

/// Returns whether the slot's pinned node has completed a task of the current spec. The task is not
/// rerun when the node becomes eligible again.
fn is_completed_on_node(store: &Store, service: &Service, tasks: &[&Arc<Task>]) -> bool {
    let is_done = |task: &&&Arc<Task>| {
        is_done(task)
            && task.spec_version == service.spec_version
            && task.desired < TaskState::Shutdown
    };
    let mut nodes = tasks.iter().filter(is_done).filter_map(|task| task.pinned_node);
    nodes.any(|node| store.node(node).is_some()) && !tasks.iter().any(|task| task.is_live())
}

/// State shared by all slots of a service during one pass.
struct Pass<'a> {
    store: &'a Store,
    service: &'a Service,
    spec: &'a Arc<TaskSpec>,
    /// The waiting message for an unmet dependency, if any.
    unmet: Option<&'a str>,
    /// The waiting message for a dependency that fails over or is replaced. It also holds restarts.
    outage: Option<&'a str>,
    eviction_rules: &'a EvictionRules,
    leader_state: &'a LeaderState,
    start_first: bool,
    /// During a canary, a task of the version that the other slots keep.
    stable_task: Option<&'a Task>,
    /// Whether a task of the current spec is running successfully.
    is_proven: bool,
    /// Whether no update is in progress or paused.
    is_updated: bool,
    now: SystemTime,
}

impl Pass<'_> {
    /// Takes the next step in each wanted slot. Returns when to check again.
    fn run(
        &self,
        slots: &Slots<'_>,
        wanted: DesiredSlots,
        budget: &mut Budget,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<SystemTime> {
        let tasks_of = |slot: Slot| slots.get(&slot).map(Vec::as_slice).unwrap_or_default();

        // Update slots without a healthy task first, since that causes no downtime.
        let has_healthy_task =
            |slot: Slot| tasks_of(slot).iter().any(|task| task.is_live() && task.is_healthy());
        // Slots that free a full disk go before even those, because the others may wait for space.
        let frees_space = |slot: Slot| {
            tasks_of(slot).iter().any(|task| full_disk::update_frees_space(self.store, task))
        };
        // A canary takes the place of the canary that it supersedes.
        let is_stable = |slot: Slot| {
            let mut live = tasks_of(slot).iter().filter(|task| task.is_live());
            self.stable_task
                .is_some_and(|stable| live.all(|task| task.spec_version == stable.spec_version))
        };
        let mut order: Vec<_> = wanted.slots.into_iter().collect();
        order.sort_by_cached_key(|&(slot, _)| {
            (!frees_space(slot), is_stable(slot), has_healthy_task(slot), slot)
        });

        let mut wake_at = None;
        for (slot, node) in order {
            let slot_pass = SlotPass { pass: self, slot, node, tasks: tasks_of(slot) };
            wake_at = earliest(wake_at, slot_pass.run(budget, context, changes));
        }
        for slot in wanted.paused {
            let slot_pass = SlotPass { pass: self, slot, node: None, tasks: tasks_of(slot) };
            slot_pass.release_newest(context, changes);
        }
        wake_at
    }
}

/// One slot during one pass.
struct SlotPass<'a> {
    pass: &'a Pass<'a>,
    slot: Slot,
    /// The node to which the slot's tasks are pinned, for a global service.
    node: Option<shoal_proto::NodeId>,
    tasks: &'a [&'a Arc<Task>],
}

impl SlotPass<'_> {
    /// Takes the slot's next step. Returns when to check again.
    fn run(
        &self,
        budget: &mut Budget,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<SystemTime> {
        // Keep a lost task until its replacement is scheduled, because its node may return with its
        // data.
        let is_replaced = self.live().any(|task| task.node.is_some());
        let lost = |task: &&&Arc<Task>| task.is_live() && self.pass.store.is_lost(task);
        for task in self.tasks.iter().filter(lost).filter(|_| is_replaced) {
            stop(task, TaskState::Shutdown, unreachable_reason, context, changes);
        }

        if let Some(trial) = self.live().find(|task| trial_task::is_finished(self.pass.store, task))
        {
            let reason = || "checked the node for the task with the static address".to_owned();
            stop(trial, TaskState::Shutdown, reason, context, changes);
            return Some(self.pass.now);
        }

        let current = self.staying().find(|task| self.is_current(task));
        if let Some(failed) = self.failed_old_task(current) {
            return self.create_task((&failed.spec, failed.spec_version), context, changes);
        }

        let newest_spec = (self.pass.spec, self.pass.service.spec_version);
        if let Some(current) = current {
            if self.has_stale_storage(current) {
                let reason = || "a newer task has taken over the slot's storage".to_owned();
                stop(current, TaskState::Shutdown, reason, context, changes);
                return self.create_task(newest_spec, context, changes);
            }
            if let Some(predecessors) = self.newer_predecessors(current) {
                changes.update(context, Task { predecessors, ..(**current).clone() });
                return Some(self.pass.now);
            }
            return self.hand_over(current, budget, context, changes);
        }

        let last = slots::last(self.pass.service, self.tasks);
        if last.is_none()
            && let Some(stable) = self.pass.stable_task
            && !budget.try_begin()
        {
            // An added slot does not enlarge the canary.
            return self.create_task((&stable.spec, stable.spec_version), context, changes);
        }

        let update_has_begun = |last: &Task| self.is_current(last) || self.is_stand_in(last);
        let Some(last) = last.filter(|last| !update_has_begun(last)) else {
            // The slot is empty or already updating, so its new task needs no budget.
            return self.create_task(newest_spec, context, changes);
        };

        // A stopped service that starts has no running task to protect, so it needs no budget.
        let service = self.pass.service;
        let is_paused =
            matches!(service.update.state(), UpdateState::Paused | UpdateState::RollbackPaused);
        let is_starting = service.has_retired(last) && self.live().next().is_none();
        let may_begin_at_once = is_starting && !is_paused && !service.is_in_canary();
        if may_begin_at_once || budget.try_begin() {
            return self.create_task(newest_spec, context, changes);
        }

        // Until the slot may be updated, prefer its running task to any intended replacement.
        let runs = |task: &&Arc<Task>| task.state() == TaskState::Running;
        let running = self.staying().filter(runs).last();
        if let Some(older) = running.or_else(|| self.staying().last()) {
            return self.hand_over(older, budget, context, changes);
        }
        // The slot may not be updated yet, so replace its task using the old spec.
        self.create_task((&last.spec, last.spec_version), context, changes)
    }

    fn is_current(&self, task: &Task) -> bool {
        task.spec_version == self.pass.service.spec_version
    }

    /// Returns whether the task was created by the current update.
    fn is_from_update(&self, task: &Task) -> bool {
        let began = self.pass.service.update.started_version;
        self.is_current(task) && task.meta.created_version >= began
    }

    /// Returns whether the task is held at `Ready`, and is still preparing or waits for a dependency.
    fn is_held(&self, task: &Task) -> bool {
        task.desired == TaskState::Ready
            && (task.state() < TaskState::Ready
                || self.unmet_dependency(Some(task), task.spec_version).is_some())
    }

    /// Returns whether this is a start-first task that is not healthy yet.
    fn is_starting_first(&self, task: &Task) -> bool {
        self.pass.start_first && !task.is_healthy()
    }

    /// Returns an old-spec task that exited, was lost or must leave its node before the new spec
    /// has run successfully. It is replaced using the old spec, in case the new spec never works,
    /// while `current` keeps preparing.
    fn failed_old_task(&self, current: Option<&Arc<Task>>) -> Option<&Arc<Task>> {
        let is_older = |task: &&Arc<Task>| !self.is_current(task);
        // Tasks of intermediate specs that never ran are already marked for shutdown.
        let mut wanted =
            self.tasks.iter().copied().filter(|task| task.desired <= TaskState::Running);
        let last = wanted.rfind(is_older)?;

        let update_has_begun = match current {
            Some(current) => self.is_held(current) || self.is_starting_first(current),
            None => self.tasks.iter().any(|task| self.is_from_update(task)),
        };
        let needs_replacement = match last.state().is_terminal() {
            true => {
                let policy = last.spec.restart.unwrap_or_default();
                decide(&policy, last, self.pass.now) != Decision::NoRestart
            }
            false => self.pass.store.is_lost(last) || self.is_drained(last),
        };

        let has_old_task = self.live().any(|task| is_older(&task) && !self.is_drained(task));
        (update_has_begun && needs_replacement && !has_old_task && !self.pass.is_proven)
            .then_some(last)
    }

    /// Returns whether the task is an old-spec replacement created during the update.
    fn is_stand_in(&self, task: &Task) -> bool {
        let mut earlier = self.tasks.iter().take_while(|other| other.id != task.id);
        let update_has_begun = earlier.any(|other| self.is_from_update(other));
        update_has_begun && !self.is_current(task) && !self.pass.is_proven
    }

    /// Returns whether `current` is about to start but a newer task holds the storage that it
    /// should inherit, so that it must be recreated. Checking earlier would restart its preparation
    /// for every stand-in.
    fn has_stale_storage(&self, current: &Task) -> bool {
        let is_about_to_start = match current.state() {
            TaskState::Ready => true,
            state => state < TaskState::Ready && !self.live().any(|task| task.id != current.id),
        };
        let holders = || slot_storage::preferred_holders(self.tasks, current.spec_version);
        // A start-first task that is already released gets the volumes from its node.
        let has_missing_storage = |holder: &&Arc<Task>| {
            let is_released_on_same_node =
                current.desired == TaskState::Running && holder.node == current.node;
            holder.order() > current.order() && !(self.pass.start_first && is_released_on_same_node)
        };
        is_about_to_start && holders().first().is_some_and(has_missing_storage)
    }

    /// Returns updated predecessors for an unscheduled task if the slot's storage has changed
    /// owner.
    fn newer_predecessors(&self, current: &Task) -> Option<Vec<Predecessor>> {
        if current.node.is_some() || self.tasks.last().is_some_and(|last| last.id == current.id) {
            return None;
        }
        let latest = self.predecessors(current.spec_version);
        (latest.first()?.task != current.predecessors.first()?.task).then_some(latest)
    }

    /// Returns the predecessors for a task of `spec_version`, and marks those that it starts
    /// beside.
    fn predecessors(&self, spec_version: u64) -> Vec<Predecessor> {
        let mut all = slot_storage::predecessors(self.tasks, spec_version);
        for older in all.iter_mut().filter(|older| !older.same_spec) {
            let is_live = self.live().any(|task| task.id == older.task);
            older.start_first =
                self.pass.start_first && is_live && spec_version == self.pass.service.spec_version;
        }
        all
    }

    fn eviction(&self, task: &Task) -> Option<Eviction> {
        self.pass.eviction_rules.eviction(self.pass.store, task)
    }

    /// Returns whether the task must leave because its node is drained or its host shuts down.
    fn is_drained(&self, task: &Task) -> bool {
        matches!(self.eviction(task), Some(Eviction::Drained | Eviction::HostShutdown))
    }

    /// Returns when the fencing leases of all lost tasks in the slot will have expired.
    fn fence_expiry(&self) -> Option<SystemTime> {
        let times = self.tasks.iter().filter_map(|task| match self.lost(task) {
            Lost::Until(at) => Some(at),
            Lost::No | Lost::Gone => None,
        });
        times.max()
    }

    fn lost(&self, task: &Task) -> Lost {
        self.pass.leader_state.lost(self.pass.store, task, self.pass.now)
    }

    /// Returns the slot's live tasks, except those on a down node.
    fn live(&self) -> impl Iterator<Item = &Arc<Task>> {
        let store = self.pass.store;
        self.tasks.iter().copied().filter(|task| task.is_live() && !store.is_lost(task))
    }

    /// Returns the live tasks that need not leave their node.
    fn staying(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.live().filter(|task| self.eviction(task).is_none())
    }

    /// Returns whether the task has terminated, has failed over, or is lost and not protected by fencing.
    fn is_over(&self, task: &Task) -> bool {
        task.state().is_terminal()
            || self.lost(task) == Lost::Gone
            || self.pass.store.has_failed_over(task)
    }

    /// Returns whether `candidate`, or else a new task, may run at the same time as `other`.
    fn may_overlap(&self, candidate: Option<&Task>, other: &Task) -> bool {
        self.pass.start_first
            && other.is_live()
            && !self.pass.store.is_lost(other)
            && !writer_handover::is_undecided(self.pass.store, self.pass.service, candidate)
            && match candidate {
                Some(candidate) => !self.obstructs(other, candidate),
                None => !trial_task::holds_address_of(self.pass.store, other, self.pass.spec),
            }
    }

    /// Returns whether `old` must stop before `new` starts, even with start-first.
    fn obstructs(&self, old: &Task, new: &Task) -> bool {
        let Pass { store, service, .. } = *self.pass;
        slots::obstructs(old, new)
            || (old.id != new.id && trial_task::holds_address_of(store, old, &new.spec))
            || full_disk::needs_space_of(store, new, old)
            || writer_handover::obstructs(store, service, old, new)
    }

    /// Hands the slot over to `current`: stops the other tasks once it is ready, and starts it once
    /// they have stopped.
    fn hand_over(
        &self,
        current: &Task,
        budget: &mut Budget,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Option<SystemTime> {
        let is_obstructed = self.live().any(|other| self.obstructs(other, current));
        let is_ready = self.is_ready(current, is_obstructed) || self.waits_for_address(current);
        self.reclaim_address(current, context, changes);

        let is_unschedulable = current.node.is_none() && !current.status.error.is_empty();
        let moving = self.live().find(|task| task.id != current.id && task.moving);
        if let Some(moving) = moving.filter(|_| is_unschedulable) {
            // No other node has capacity, so cancel the move.
            changes.update(context, Task { moving: false, ..(**moving).clone() });
            let reason = || "no other node has capacity for the move".to_owned();
            stop(current, TaskState::Remove, reason, context, changes);
            return None;
        }

        // A task that is waiting for a dependency must not displace a running task.
        let awaits_dependency = self
            .unmet_dependency(Some(current), current.spec_version)
            .or(self.pass.outage)
            .is_some();
        let takes_over = is_ready
            && !awaits_dependency
            && (!self.stops_old_task(current) || budget.try_take_over(self.slot));
        let stand_in = self.stand_in(current);

        for other in self.live().filter(|task| task.id != current.id) {
            if host_shutdown::is_still_needed(self.pass.store, self.pass.service, other) {
                continue;
            }

            // Urgent evictions, such as drains, proceed even without a ready replacement.
            let is_urgent = (is_unschedulable || awaits_dependency)
                && self.eviction(other).as_ref().is_some_and(Eviction::is_urgent);
            let yields_to_stand_in = stand_in.is_some() && self.is_drained(other);
            let is_stand_in = stand_in.is_some_and(|kept| kept.id == other.id);
            let is_spare = other.state() != TaskState::Running && !is_stand_in;
            if takes_over || is_urgent || yields_to_stand_in || is_spare {
                let reason = || self.stop_reason(other, current, is_obstructed);
                stop(other, TaskState::Shutdown, reason, context, changes);
            }
        }
        self.retire_ended_tasks(current, context, changes);

        if let Some(stand_in) = stand_in.filter(|_| !takes_over) {
            self.release(stand_in, context, changes);
        }
        self.release(current, context, changes);
        self.fence_expiry()
    }

    /// Returns whether `current` has come far enough for the slot's other tasks to stop.
    fn is_ready(&self, current: &Task, is_obstructed: bool) -> bool {
        if !self.pass.start_first || is_obstructed {
            return current.state() >= TaskState::Ready;
        }
        if current.is_healthy() {
            return true;
        }
        // Waiting for health only protects a task that is healthy itself.
        current.state() == TaskState::Running && !self.live().any(|task| task.is_healthy())
    }

    /// Returns the old-spec task that serves until `current` takes over, if the update created it.
    fn stand_in(&self, current: &Task) -> Option<&Arc<Task>> {
        // A lost task may have returned; keep the most advanced task.
        self.live()
            .filter(|task| {
                task.id != current.id && !self.is_current(task) && !self.is_drained(task)
            })
            .max_by_key(|task| task.state())
            .filter(|task| self.is_stand_in(task))
    }

    /// Describes why `task` gives up its slot to `current`.
    fn stop_reason(&self, task: &Task, current: &Task, is_obstructed: bool) -> String {
        let Pass { store, service, start_first, .. } = *self.pass;
        match self.eviction(task) {
            Some(eviction) => eviction.stop_reason(),
            None if start_first && writer_handover::obstructs(store, service, task, current) => {
                "stopped first, because its data admits one writer".to_owned()
            }
            None if self.pass.start_first && is_obstructed => {
                let frees_space = full_disk::update_frees_space(self.pass.store, task);
                let held = if frees_space {
                    "disk space"
                } else if trial_task::holds_address_of(store, task, &current.spec) {
                    "static address"
                } else {
                    "host port"
                };
                format!("stopped first to free its {held}")
            }
            None if self.is_current(task) => "replaced".to_owned(),
            None => "replaced by an updated task".to_owned(),
        }
    }

    /// Releases the storage that `current` supersedes, and shuts down the other terminated tasks.
    fn retire_ended_tasks(&self, current: &Task, context: &Context<'_>, changes: &mut Changes) {
        let superseded = slot_storage::superseded_by(current, self.tasks, self.pass.is_updated);
        supersede_storage(&superseded, context, changes);

        for ended in self.tasks.iter().filter(|task| task.id != current.id) {
            if ended.state().is_terminal() && superseded.iter().all(|task| task.id != ended.id) {
                stop(ended, TaskState::Shutdown, String::new, context, changes);
            }
        }
    }

    /// Returns whether `current` needs a static address held by an older task in its slot, and cannot
    /// be a trial task. The older task must then stop before `current` is ready.
    fn waits_for_address(&self, current: &Task) -> bool {
        let store = self.pass.store;
        let mut others = self.live().filter(|other| other.id != current.id);
        current.state() == TaskState::New
            && others.any(|other| trial_task::holds_address_of(store, other, &current.spec))
            && !current.spec.networks.iter().any(|wanted| trial_task::omits(store, current, wanted))
    }

    /// Releases a lost task's static address for `current`, which would otherwise wait for the node
    /// to return.
    fn reclaim_address(&self, current: &Task, context: &Context<'_>, changes: &mut Changes) {
        if current.state() != TaskState::New {
            return;
        }
        let is_requested =
            |held: &Attachment| trial_task::requests_address(self.pass.store, &current.spec, held);
        let lost = self.tasks.iter().filter(|task| self.lost(task) == Lost::Gone);
        for lost in lost.filter(|task| task.networks.iter().any(is_requested)) {
            let mut released = (***lost).clone();
            released.networks.retain(|held| !is_requested(held));
            changes.update(context, released);
        }
    }

    /// Returns whether handing over to `current` would stop a running task of an older spec.
    fn stops_old_task(&self, current: &Task) -> bool {
        let runs = |task: &&Arc<Task>| task.state() == TaskState::Running;
        let older = |task: &Arc<Task>| !self.is_current(task);
        self.is_current(current) && self.staying().filter(runs).any(older)
    }

    /// Lets the slot's newest scheduled task start once its predecessors have stopped, regardless
    /// of its spec version.
    fn release_newest(&self, context: &Context<'_>, changes: &mut Changes) {
        if let Some(newest) = self.live().filter(|task| task.node.is_some()).last() {
            self.release(newest, context, changes);
        }
    }

    /// Returns the unmet dependency for a task of `spec_version`. As in Compose, restarts do not wait
    /// for dependencies. The return to a spec after another spec has run is not a restart.
    fn unmet_dependency(&self, candidate: Option<&Task>, spec_version: u64) -> Option<&str> {
        let reason = self.pass.unmet?;
        let others = self
            .tasks
            .iter()
            .filter(|other| candidate.is_none_or(|candidate| candidate.id != other.id));
        let service = self.pass.service;
        let mut ran = others.filter(|other| other.had_container() && !service.has_retired(other));

        let is_update_target = spec_version == service.spec_version && !service.is_updated();
        let is_restart = match is_update_target {
            // The task must still have been in use when the update began.
            true => ran.next_back().is_some_and(|last| {
                last.spec_version == spec_version
                    && (service.is_current(last)
                        || last.meta.version >= service.update.started_version)
            }),
            false => ran.any(|other| other.spec_version == spec_version),
        };
        (!is_restart || manual_stop::is_canceled(self.tasks)).then_some(reason)
    }

    fn manual_stop(&self, spec_version: u64) -> ManualStop {
        manual_stop::for_next_task(self.pass.service, self.tasks, spec_version)
    }

    /// Describes what prevents a task of `spec_version` from starting, if anything.
    fn waiting_reason_for(&self, candidate: Option<&Task>, spec_version: u64) -> Option<String> {
        if let Some(reason) = self.unmet_dependency(candidate, spec_version).or(self.pass.outage) {
            return Some(reason.to_owned());
        }
        if self.manual_stop(spec_version) == ManualStop::Inherited
            && let Some(reason) = manual_stop::waiting_reason(candidate)
        {
            return Some(reason);
        }

        if host_shutdown::was_interrupted(self.tasks.iter().copied())
            && let Some(reason) = host_shutdown::waiting_reason(
                self.pass.store,
                self.pass.service,
                candidate,
                self.pass.now,
            )
        {
            return Some(reason);
        }
        if let Some(reason) = candidate.and_then(|candidate| {
            colocation::waiting_reason(self.pass.store, &candidate.spec, Some(candidate))
        }) {
            return Some(reason);
        }

        let others = self
            .tasks
            .iter()
            .filter(|other| candidate.is_none_or(|candidate| candidate.id != other.id));
        // New-spec tasks wait for old-spec tasks, never the reverse.
        let is_older = spec_version != self.pass.service.spec_version;
        let is_queued_behind =
            |other: &Task| is_older && self.is_current(other) && self.is_held(other);
        let blocker = others.into_iter().find(|other| {
            !self.is_over(other) && !self.may_overlap(candidate, other) && !is_queued_behind(other)
        });
        blocker.map(|other| match self.lost(other) {
            Lost::Until(_) => fencing::waiting_reason(self.pass.store, other),
            Lost::No | Lost::Gone => slots::waiting_reason(other),
        })
    }

    /// Starts a held task if it is unblocked, or records what blocks it. An unscheduled replacement
    /// of a lost task is held again if that task returns, and then takes over as in an update.
    fn release(&self, task: &Task, context: &Context<'_>, changes: &mut Changes) {
        let is_released = task.desired == TaskState::Running && task.node.is_some();
        if is_released || task.desired > TaskState::Running {
            return;
        }
        let waiting_for =
            self.waiting_reason_for(Some(task), task.spec_version).unwrap_or_default();
        let may_start = waiting_for.is_empty() && !trial_task::is_trial(task);
        let desired = if may_start { TaskState::Running } else { TaskState::Ready };
        let manual_stop = self.manual_stop(task.spec_version);
        if desired != task.desired
            || waiting_for != task.waiting_for
            || manual_stop != task.manual_stop
        {
            changes.update(context, Task { desired, waiting_for, manual_stop, ..task.clone() });
        }
    }

    /// Creates a task for the slot, subject to the restart policy.
    fn create_task(
        &self,
        (spec, spec_version): (&Arc<TaskSpec>, u64),
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<SystemTime> {
        if super::finished_work::is_canceled(self.pass.store, self.pass.service) {
            return None;
        }

        let last = self.tasks.iter().rfind(|task| task.spec_version == spec_version);
        let last =
            last.filter(|task| task.desired < TaskState::Shutdown && task.state().is_terminal());
        let (failures, not_before) = match last {
            None => (0, preemption_backoff(self.tasks, context.now)),
            Some(last) => {
                let policy = spec.restart.unwrap_or_default();
                let retry =
                    mirror_outage::retry(self.pass.store, self.pass.service, last, context.now);
                match retry.unwrap_or_else(|| decide(&policy, last, context.now)) {
                    Decision::NoRestart => return None,
                    Decision::Restart { failures, at } => (failures, at),
                }
            }
        };

        if let Some(last) = last {
            stop(last, TaskState::Shutdown, String::new, context, changes);
        }

        let position = (self.slot, self.predecessors(spec_version));
        let mut task = new_task::task(self.pass.service, (spec, spec_version), position, context);
        task.spec = fencing::with_default(self.pass.store, self.pass.service, spec);
        task.pinned_node = self.node;
        task.failures = failures;
        task.manual_stop = self.manual_stop(spec_version);
        task.first_start = is_first_start(self.tasks, spec_version);
        if let Some(until) = not_before {
            delay_start(&mut task, self.tasks.last().map(|last| &***last), until);
        }

        let reason = self.waiting_reason_for(None, spec_version);
        if let Some(reason) =
            reason.or_else(|| colocation::waiting_reason(self.pass.store, spec, None))
        {
            task.desired = TaskState::Ready;
            task.waiting_for = reason;
        }
        changes.create(context, task);
        earliest(not_before, self.fence_expiry())
    }
}
