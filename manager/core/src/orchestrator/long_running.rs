//! Services whose tasks are to run for ever: which task fills each slot.
//!
//! An update goes slot by slot as [`super::updater`] allows: the new task gets its node and its
//! image while the old one still runs, then the old one stops, then the new one starts; or, start
//! first, the new one runs before the old one stops. A task that can't get ready therefore never
//! costs a running one.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::v1::{TaskSpec, TaskState};

use super::fencing::{self, Lost};
use super::leader_state::Memory;
use super::restart::{Decision, brake, decide, hold, is_done};
use super::slots::{self, Fit, Leaving, by_slot};
use super::update_budget::Budget;
use super::updater::{self, Plan};
use super::{
    dependency, global, new_task, out_of_reach, reaper, replicated, slot_storage, spend, stop,
    take_away,
};
use crate::context::{Context, earliest};
use crate::store::{Attachment, Changes, Predecessor, Service, ServiceMode, Slot, Store, Task};
use crate::{allocator, colocation};

pub(super) fn reconcile(
    store: &Store,
    service: &Service,
    memory: &mut Memory,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    let mut slots = by_slot(store, service);
    let wanted = match service.mode() {
        ServiceMode::Replicated(replicas) => replicated::wanted(store, replicas, &slots),
        _ => global::wanted(store, service, &slots),
    };
    let eligible = std::cell::LazyCell::new(|| global::Eligible::of(store, service));
    let mut fences_fall = None;
    let mut resting = wanted.asleep.clone();
    for (slot, tasks) in &mut slots {
        let is_wanted = wanted.slots.contains_key(slot)
            || wanted.asleep.contains(slot)
            || is_done_there(store, service, tasks);
        let is_dormant =
            !is_wanted && global::put_by(store, service, &eligible, tasks, context, changes);
        if is_dormant && tasks.iter().all(|task| task.dormant) {
            resting.insert(*slot);
        }
        let is_wanted = is_wanted || is_dormant;
        if !is_wanted {
            for task in tasks.iter() {
                let reason = || match service.is_global() {
                    true => global::words(store, service, task.only_node),
                    false => "scaled down".to_owned(),
                };
                let falls = take_away(store, task, memory, reason, context, changes);
                fences_fall = earliest(fences_fall, falls);
            }
        }
        reaper::reap(tasks, is_wanted, changes);
    }
    let plan = updater::plan(store, service, &slots, &wanted, memory, context, changes);
    // It has another spec now: the next pass is about that.
    let Plan { mut budget, start_first, is_proven, is_updated, mut wake_at } = plan?;
    wake_at = earliest(wake_at, fences_fall);
    for tasks in resting.iter().filter_map(|slot| slots.get(slot)).filter(|_| is_updated) {
        spend(&slot_storage::passed_by_last(tasks, service.spec_version), context, changes);
    }
    let unmet = dependency::unmet(store, service);
    let spec = service.task_spec();
    let pass = Pass {
        store,
        service,
        spec: &spec,
        unmet: unmet.as_deref(),
        fit: &Fit::of(&slots),
        memory,
        start_first: start_first && !spec.fenced,
        is_proven,
        is_updated,
        now: context.now,
    };
    // What does not run is updated first: it costs nobody anything.
    let runs = |slot: &Slot| {
        let tasks = slots.get(slot).map(Vec::as_slice).unwrap_or_default();
        tasks.iter().any(|task| task.is_live() && task.state() == TaskState::Running)
    };
    let mut order: Vec<_> = wanted.slots.into_iter().collect();
    order.sort_by_key(|(slot, _)| (Reverse(!runs(slot)), *slot));
    for (slot, node) in order {
        let tasks = slots.get(&slot).map(Vec::as_slice).unwrap_or_default();
        let at = SlotPass { pass: &pass, slot, node, tasks }.run(&mut budget, context, changes);
        wake_at = earliest(wake_at, at);
    }
    for slot in wanted.paused {
        let tasks = slots.get(&slot).map(Vec::as_slice).unwrap_or_default();
        SlotPass { pass: &pass, slot, node: None, tasks }.let_run(context, changes);
    }
    wake_at
}

/// Whether a node of its own has done what the newest spec is for: it does not do it again when it comes back into
/// service.
fn is_done_there(store: &Store, service: &Service, tasks: &[&Arc<Task>]) -> bool {
    let is_done = |task: &&&Arc<Task>| {
        is_done(task)
            && task.spec_version == service.spec_version
            && task.desired < TaskState::Shutdown
    };
    let mut nodes = tasks.iter().filter(is_done).filter_map(|task| task.only_node);
    nodes.any(|node| store.node(node).is_some()) && !tasks.iter().any(|task| task.is_live())
}

/// What all slots of a service have in common.
struct Pass<'a> {
    store: &'a Store,
    service: &'a Service,
    spec: &'a Arc<TaskSpec>,
    unmet: Option<&'a str>,
    fit: &'a Fit,
    memory: &'a Memory,
    start_first: bool,
    /// A task of the newest spec runs well.
    is_proven: bool,
    /// No update goes on, and none is paused.
    is_updated: bool,
    now: SystemTime,
}

struct SlotPass<'a> {
    pass: &'a Pass<'a>,
    slot: Slot,
    node: Option<shoal_proto::NodeId>,
    tasks: &'a [&'a Arc<Task>],
}

impl SlotPass<'_> {
    fn run(
        &self,
        budget: &mut Budget,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<SystemTime> {
        // Until another has a place its node may come back, with all that it has.
        let is_replaced = self.live().any(|task| task.node.is_some());
        let lost = |task: &&&Arc<Task>| task.is_live() && self.pass.store.is_lost(task);
        for task in self.tasks.iter().filter(lost).filter(|_| is_replaced) {
            stop(task, TaskState::Shutdown, out_of_reach, context, changes);
        }
        let current = self.staying().find(|task| self.is_current(task));
        if let Some(fallen) = self.fallen(current) {
            return self.fill((&fallen.spec, fallen.spec_version), context, changes);
        }
        let newest = (self.pass.spec, self.pass.service.spec_version);
        if let Some(current) = current {
            if self.lacks_files(current) {
                let reason = || "another has gone on with the slot's files meanwhile".to_owned();
                stop(current, TaskState::Shutdown, reason, context, changes);
                return self.fill(newest, context, changes);
            }
            if let Some(predecessors) = self.newer_predecessors(current) {
                changes.update(context, Task { predecessors, ..(**current).clone() });
                return Some(self.pass.now);
            }
            return self.settle(current, budget, context, changes);
        }
        let last = slots::last(self.pass.service, self.tasks);
        let has_begun = |last: &Task| self.is_current(last) || self.stands_in(last);
        let Some(last) = last.filter(|last| !has_begun(last)) else {
            return self.fill(newest, context, changes);
        };
        if budget.begin() {
            return self.fill(newest, context, changes);
        }
        // What runs goes on until then, whatever was to take over from it.
        let runs = |task: &&Arc<Task>| task.state() == TaskState::Running;
        let running = self.staying().filter(runs).last();
        if let Some(older) = running.or_else(|| self.staying().last()) {
            return self.settle(older, budget, context, changes);
        }
        // It is not its turn: what failed or has to go is replaced by its like.
        self.fill((&last.spec, last.spec_version), context, changes)
    }

    fn is_current(&self, task: &Task) -> bool {
        task.spec_version == self.pass.service.spec_version
    }

    /// Made in the course of the update that goes on.
    fn is_of_update(&self, task: &Task) -> bool {
        let began = self.pass.service.update.started_version;
        self.is_current(task) && task.meta.created_version >= began
    }

    /// It gets ready, and no further before it is told.
    fn is_held(&self, task: &Task) -> bool {
        task.desired == TaskState::Ready && task.state() < TaskState::Ready
    }

    /// It starts first, and does not run yet.
    fn is_on_its_way(&self, task: &Task) -> bool {
        self.pass.start_first && task.state() < TaskState::Running
    }

    /// What ran of an older spec and was lost, or has to leave its node, before a task of the newest has run well, which
    /// none may ever do: its like takes its place, while `current` goes on getting ready.
    fn fallen(&self, current: Option<&Arc<Task>>) -> Option<&Arc<Task>> {
        let is_older = |task: &&Arc<Task>| !self.is_current(task);
        // Tasks of a spec in between, which never ran either, have been told to stop.
        let mut wanted =
            self.tasks.iter().copied().filter(|task| task.desired <= TaskState::Running);
        let last = wanted.rfind(is_older)?;
        let has_begun = match current {
            Some(current) => self.is_held(current) || self.is_on_its_way(current),
            None => self.tasks.iter().any(|task| self.is_of_update(task)),
        };
        let is_lost = match last.state().is_terminal() {
            true => {
                let policy = last.spec.restart.unwrap_or_default();
                decide(&policy, last, self.pass.now) != Decision::Leave
            }
            false => self.pass.store.is_lost(last) || self.is_drained(last),
        };
        let has_like = self.live().any(|task| is_older(&task) && !self.is_drained(task));
        (has_begun && is_lost && !has_like && !self.pass.is_proven).then_some(last)
    }

    /// Whether it has taken the place of one that has fallen.
    fn stands_in(&self, task: &Task) -> bool {
        let mut earlier = self.tasks.iter().take_while(|one| one.id != task.id);
        let has_begun = earlier.any(|one| self.is_of_update(one));
        has_begun && !self.is_current(task) && !self.pass.is_proven
    }

    /// Whether it is about to start, and one that has come after it has the files that it would go on with. Who is made now
    /// is told of that one. Not before: it would begin to get ready anew with each that stands in.
    fn lacks_files(&self, current: &Task) -> bool {
        let is_next = match current.state() {
            TaskState::Ready => true,
            state => state < TaskState::Ready && !self.live().any(|task| task.id != current.id),
        };
        let wanted = || slot_storage::wanted_by(self.tasks, current.spec_version);
        // One that is told to run does so meanwhile, and its node gives it the volumes that are there.
        let is_lacking = |holder: &&Arc<Task>| {
            let has_them = current.desired == TaskState::Running && holder.node == current.node;
            holder.order() > current.order() && !(self.pass.start_first && has_them)
        };
        is_next && wanted().first().is_some_and(is_lacking)
    }

    /// One without a place is to go where the slot's files are by now.
    fn newer_predecessors(&self, current: &Task) -> Option<Vec<Predecessor>> {
        if current.node.is_some() || self.tasks.last().is_some_and(|last| last.id == current.id) {
            return None;
        }
        let now = self.predecessors(current.spec_version);
        (now.first()?.task != current.predecessors.first()?.task).then_some(now)
    }

    fn predecessors(&self, spec_version: u64) -> Vec<Predecessor> {
        let mut all = slot_storage::predecessors(self.tasks, spec_version);
        for older in all.iter_mut().filter(|one| !one.same_spec) {
            let is_live = self.live().any(|one| one.id == older.task);
            older.beside =
                self.pass.start_first && is_live && spec_version == self.pass.service.spec_version;
        }
        all
    }

    fn leaving(&self, task: &Task) -> Option<Leaving> {
        self.pass.fit.leaving(self.pass.store, task)
    }

    fn is_drained(&self, task: &Task) -> bool {
        self.leaving(task) == Some(Leaving::Drained)
    }

    /// When the first task that is fenced off may be replaced.
    fn fences_fall(&self) -> Option<SystemTime> {
        let times = self.tasks.iter().filter_map(|task| match self.lost(task) {
            Lost::Until(at) => Some(at),
            Lost::No | Lost::Gone => None,
        });
        times.max()
    }

    fn lost(&self, task: &Task) -> Lost {
        self.pass.memory.lost(self.pass.store, task, self.pass.now)
    }

    fn live(&self) -> impl Iterator<Item = &Arc<Task>> {
        let store = self.pass.store;
        self.tasks.iter().copied().filter(|task| task.is_live() && !store.is_lost(task))
    }

    /// Live ones that need not go from their node.
    fn staying(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.live().filter(|task| self.leaving(task).is_none())
    }

    /// It has ended, or is out of reach and may run or not.
    fn is_over(&self, task: &Task) -> bool {
        task.state().is_terminal() || self.lost(task) == Lost::Gone
    }

    /// Whether a task may run although another of its slot does.
    fn may_overlap(&self, other: &Task) -> bool {
        self.pass.start_first && other.is_live() && !self.pass.store.is_lost(other)
    }

    /// The slot's task is there: the others go when it can take over, and it runs when they have
    /// gone.
    fn settle(
        &self,
        current: &Task,
        budget: &mut Budget,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Option<SystemTime> {
        let is_ready = match self.pass.start_first {
            true => current.state() >= TaskState::Running,
            false => current.state() >= TaskState::Ready,
        };
        let is_ready = is_ready || self.waits_for_address(current);
        self.take_address(current, context, changes);
        let has_no_place = current.node.is_none() && !current.status.error.is_empty();
        let moving = self.live().find(|task| task.id != current.id && task.moving);
        if let Some(moving) = moving.filter(|_| has_no_place) {
            // There is no more room elsewhere: it stays where it is.
            changes.update(context, Task { moving: false, ..(**moving).clone() });
            let reason = || "there was no room to move to".to_owned();
            stop(current, TaskState::Remove, reason, context, changes);
            return None;
        }
        // What waits for another service takes nothing from what runs.
        let waits = self.unmet(Some(current), current.spec_version).is_some();
        let takes_over =
            is_ready && !waits && (!self.ends_older(current) || budget.take_over(self.slot));
        // One that was out of reach may be back, and goes on.
        let older = self.live().filter(|one| one.id != current.id && !self.is_current(one));
        let older = older.filter(|one| !self.is_drained(one));
        let stand_in = older.max_by_key(|other| other.state()).filter(|one| self.stands_in(one));
        for other in self.live().filter(|task| task.id != current.id) {
            let leaving = self.leaving(other);
            // A node that is to be emptied is, also when nothing else can take over.
            let evicted = (has_no_place || waits)
                && leaving.as_ref().is_some_and(Leaving::is_urgent)
                || stand_in.is_some() && self.is_drained(other);
            let is_kept = stand_in.is_some_and(|kept| kept.id == other.id);
            if takes_over || evicted || (other.state() != TaskState::Running && !is_kept) {
                let reason = || match leaving {
                    Some(leaving) => leaving.words(),
                    None if self.is_current(other) => "replaced".to_owned(),
                    None => "replaced by one of a newer spec".to_owned(),
                };
                stop(other, TaskState::Shutdown, reason, context, changes);
            }
        }
        let passed = slot_storage::passed_by(current, self.tasks, self.pass.is_updated);
        spend(&passed, context, changes);
        for ended in self.tasks.iter().filter(|task| task.id != current.id) {
            if ended.state().is_terminal() && passed.iter().all(|one| one.id != ended.id) {
                stop(ended, TaskState::Shutdown, String::new, context, changes);
            }
        }
        if let Some(stand_in) = stand_in.filter(|_| !takes_over) {
            self.release(stand_in, context, changes);
        }
        self.release(current, context, changes);
        self.fences_fall()
    }

    /// Whether it asks for an address that an older task of its slot has: that one goes first then, whatever
    /// the order, and before anything is known of the new one.
    fn waits_for_address(&self, current: &Task) -> bool {
        let mut others = self.live().filter(|other| other.id != current.id);
        current.state() == TaskState::New
            && others.any(|other| other.networks.iter().any(|held| self.asks_for(current, held)))
    }

    /// Whether it asks for that very address.
    fn asks_for(&self, task: &Task, held: &Attachment) -> bool {
        task.spec.networks.iter().any(|wanted| {
            let network = wanted.network_id.parse().ok();
            let network = network.and_then(|id| self.pass.store.network(id));
            network.is_some_and(|network| {
                let address = allocator::wanted(network, wanted);
                network.id == held.network
                    && address.is_ok_and(|address| address.parse() == Ok(held.address.addr()))
            })
        })
    }

    /// What is lost keeps no address that the slot's new task asks for: that would wait for its node.
    fn take_address(&self, current: &Task, context: &Context<'_>, changes: &mut Changes) {
        if current.state() != TaskState::New {
            return;
        }
        let asked = |held: &Attachment| self.asks_for(current, held);
        let lost = self.tasks.iter().filter(|task| self.lost(task) == Lost::Gone);
        for lost in lost.filter(|task| task.networks.iter().any(asked)) {
            let mut left = (***lost).clone();
            left.networks.retain(|held| !asked(held));
            changes.update(context, left);
        }
    }

    /// Whether one of an older spec that could go on stops when the current one takes over.
    fn ends_older(&self, current: &Task) -> bool {
        let runs = |task: &&Arc<Task>| task.state() == TaskState::Running;
        let older = |task: &Arc<Task>| !self.is_current(task);
        self.is_current(current) && self.staying().filter(runs).any(older)
    }

    /// The newest of its tasks runs once those before it have gone, whatever spec it is of.
    fn let_run(&self, context: &Context<'_>, changes: &mut Changes) {
        if let Some(newest) = self.live().filter(|task| task.node.is_some()).last() {
            self.release(newest, context, changes);
        }
    }

    /// The service that a task of that spec waits for, in words. Where one like it has run before, it is a
    /// restart, which as in Compose waits for nobody.
    fn unmet(&self, own: Option<&Task>, spec_version: u64) -> Option<&str> {
        let has_run = |other: &&Arc<Task>| {
            let is_own = own.is_some_and(|own| own.id == other.id);
            !is_own && other.spec_version == spec_version && other.had_container()
        };
        self.pass.unmet.filter(|_| !self.tasks.iter().any(has_run))
    }

    /// What keeps a new task of that spec from running, in words; none when nothing does.
    fn blocked(&self, own: Option<&Task>, spec_version: u64) -> Option<String> {
        if let Some(words) = self.unmet(own, spec_version) {
            return Some(words.to_owned());
        }
        if let Some(words) =
            own.and_then(|own| colocation::unmet(self.pass.store, &own.spec, Some(own)))
        {
            return Some(words);
        }
        let others = self.tasks.iter().filter(|other| own.is_none_or(|own| own.id != other.id));
        // One of the newest spec waits for those of an older one, and not the other way round.
        let is_older = spec_version != self.pass.service.spec_version;
        let waits = |other: &Task| is_older && self.is_current(other) && self.is_held(other);
        let blocker = others
            .into_iter()
            .find(|other| !self.is_over(other) && !self.may_overlap(other) && !waits(other));
        blocker.map(|other| match self.lost(other) {
            Lost::Until(_) => fencing::words(self.pass.store, other),
            Lost::No | Lost::Gone => {
                format!("waiting for the old {}.{} to stop", other.service_name, other.slot)
            }
        })
    }

    /// Lets a held task run once nothing stands in its way, or says what does. One that follows a lost one and has
    /// found no place is held again when that is back: then it takes over from it, as in any update.
    fn release(&self, task: &Task, context: &Context<'_>, changes: &mut Changes) {
        let is_on_its_way = task.desired == TaskState::Running && task.node.is_some();
        if is_on_its_way || task.desired > TaskState::Running {
            return;
        }
        let waiting_for = self.blocked(Some(task), task.spec_version).unwrap_or_default();
        let desired = if waiting_for.is_empty() { TaskState::Running } else { TaskState::Ready };
        if desired != task.desired || waiting_for != task.waiting_for {
            changes.update(context, Task { desired, waiting_for, ..task.clone() });
        }
    }

    /// Makes a task for the slot.
    fn fill(
        &self,
        (spec, spec_version): (&Arc<TaskSpec>, u64),
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<SystemTime> {
        let last = self.tasks.iter().rfind(|task| task.spec_version == spec_version);
        let last =
            last.filter(|task| task.desired < TaskState::Shutdown && task.state().is_terminal());
        let (failures, not_before) = match last {
            None => (0, brake(self.tasks, context.now)),
            Some(last) => {
                let policy = spec.restart.unwrap_or_default();
                match decide(&policy, last, context.now) {
                    Decision::Leave => return None,
                    Decision::Restart { failures, at } => (failures, at),
                }
            }
        };
        if let Some(last) = last {
            stop(last, TaskState::Shutdown, String::new, context, changes);
        }
        let place = (self.slot, self.predecessors(spec_version));
        let mut task = new_task::task(self.pass.service, (spec, spec_version), place, context);
        task.only_node = self.node;
        task.failures = failures;
        if let Some(until) = not_before {
            hold(&mut task, self.tasks.last().map(|last| &***last), until);
        }
        let words = self.blocked(None, spec_version);
        if let Some(words) = words.or_else(|| colocation::unmet(self.pass.store, spec, None)) {
            task.desired = TaskState::Ready;
            task.waiting_for = words;
        }
        changes.create(context, task);
        earliest(not_before, self.fences_fall())
    }
}
