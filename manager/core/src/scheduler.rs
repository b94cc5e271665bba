//! Assigns each pending task to a node, or records why no node is suitable.
//!
//! Each filter is a small, stateless rule ([`filter`]). Nodes that pass all filters are ranked
//! ([`task_group`]) by the spread or pack strategy. A task that fits nowhere may preempt
//! lower-priority tasks ([`preemption`]). Generic resources are assigned together with the node.
//! Decisions only commit if the task and node versions are unchanged.
//!
//! Node loads are cached between runs and updated from committed events.

mod capacity;
mod colocation;
mod filter;
mod generic_resources;
mod node_usage;
mod preemption;
mod relocation;
mod spread;
mod task_group;
mod volume_warning;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::v1::TaskState;
use shoal_proto::{NodeId, ServiceId};

use crate::clock_random::{Context, earliest};
use crate::rules::full_disk;
use crate::rules::placement::image_platforms;
use crate::store::{Changes, ColocatedTask, Event, Node, Object, Store, Task};
use crate::volume::unavailable::WaitReason;
use crate::volume::{claim, placement};
pub use capacity::{NodeCapacity, node_capacity};
use colocation::Colocations;
use node_usage::Loads;
use preemption::Preemption;
pub(crate) use relocation::{relocation_refusal, standing_refusal};
use task_group::TaskGroup;

/// The scheduler and its cache of node loads.
#[derive(Debug, Default)]
pub struct Scheduler {
    loads: Loads,
    /// Store version that the loads reflect.
    version: u64,
}

impl Scheduler {
    /// Creates a scheduler with node loads computed from `store`.
    #[must_use]
    pub fn new(store: &Store) -> Self {
        Self { loads: Loads::from_store(store), version: store.version() }
    }

    /// Updates the node loads from a commit's events. `version` is the store version after the
    /// commit. Commits that are already reflected are ignored.
    pub fn observe(&mut self, version: u64, events: &[Event]) {
        if version <= self.version {
            return;
        }
        self.version = version;

        for event in events {
            let (old, new) = match event {
                Event::Put { old, new } => (old.as_ref(), Some(new)),
                Event::Deleted(old) => (Some(old), None),
            };
            match (old, new) {
                (old @ (None | Some(Object::Task(_))), Some(Object::Task(new))) => {
                    if let Some(Object::Task(old)) = old {
                        self.loads.remove(old);
                    }
                    self.loads.add(new);
                }
                (Some(Object::Task(old)), None) => self.loads.remove(old),
                (_, Some(Object::Node(node))) => self.loads.put_node(node),
                (Some(Object::Node(node)), None) => self.loads.remove_node(node.id),
                _ => {}
            }
        }
    }

    /// Schedules all pending tasks that are due. `store` must be the last observed commit plus the
    /// current pass's changes. Returns the earliest time at which a task's restart delay expires.
    pub fn run(
        &mut self,
        store: &Store,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<SystemTime> {
        let mut wake_at = None;
        let mut due = Vec::new();
        for task in store.pending_tasks() {
            match task.held_until(context.now) {
                Some(at) => wake_at = earliest(wake_at, Some(at)),
                None => due.push(task),
            }
        }
        if due.is_empty() {
            return wake_at;
        }
        sort_queue(&mut due);

        let mut pass = Pass {
            store,
            with_claims: store.clone(),
            loads: &mut self.loads,
            colocations: Colocations::default(),
            preemption: Preemption::default(),
            provisional: Vec::new(),
            used_nodes: BTreeSet::new(),
        };

        let mut group: Option<TaskGroup> = None;
        let needs_platforms = image_platforms::are_needed(store);
        for task in due {
            if needs_platforms && image_platforms::is_awaited(store, task) {
                let reason = "looking up the image's platforms".to_owned();
                Pass::hold(task, reason.into(), context, changes);
                continue;
            }
            if !group.as_ref().is_some_and(|group| group.contains(task)) {
                group = Some(TaskGroup::new(store, task, pass.loads, &mut pass.colocations));
            }
            if let Some(group) = &mut group {
                pass.place(group, task, context, changes);
            }
        }

        pass.finish(changes);
        wake_at
    }
}

/// Sorts tasks by descending priority, then by task group, oldest group first.
fn sort_queue(tasks: &mut [&Arc<Task>]) {
    let mut oldest: BTreeMap<(ServiceId, u64), u64> = BTreeMap::new();
    for task in tasks.iter() {
        let created = task.meta.created_version;
        let known = oldest.entry((task.service, task.spec_version)).or_insert(created);
        *known = (*known).min(created);
    }
    tasks.sort_by_key(|task| {
        let group = (task.service, task.spec_version);
        (Reverse(task.spec.priority), oldest.get(&group).copied(), group, task.id)
    });
}

/// The state of one scheduler run.
struct Pass<'a> {
    store: &'a Store,
    /// `store` plus this run's volume records and the tasks that claim them.
    with_claims: Store,
    loads: &'a mut Loads,
    colocations: Colocations,
    preemption: Preemption,
    /// Uncommitted tasks that were temporarily added to the loads.
    provisional: Vec<Task>,
    /// Nodes that were assigned a task.
    used_nodes: BTreeSet<NodeId>,
}

impl Pass<'_> {
    /// Assigns the task to a node. If none is suitable, tries preemption and records why it waits.
    fn place(
        &mut self,
        group: &mut TaskGroup,
        task: &Arc<Task>,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) {
        let storage_wait = group.waits_for_storage_node(self.store, task);
        let written = &mut self.colocations.written;
        group.volumes = match placement::for_task_cached(&self.with_claims, task, written) {
            Ok(requirements) => requirements,
            Err(reason) => {
                let reason = storage_wait.map_or_else(|| reason.reason(), WaitReason::from);
                return Self::hold(task, reason, context, changes);
            }
        };
        // A pinned task waits in any case, with advice about its data.
        let is_pinned =
            group.volumes.iter().any(|volume| volume.is_implicit && volume.only.is_some());
        let storage_wait = storage_wait.filter(|_| !is_pinned);

        let state = (self.store, self.provisional.as_slice());
        let found = match &storage_wait {
            Some(reason) => Err(WaitReason::from(reason.clone())),
            None => group.find(state, task, self.loads, context.now).map_err(WaitReason::from),
        };
        let on_full_node = |reason| {
            let node = full_disk::last_resort(self.store, task);
            node.and_then(|node| group.check_full_node(state, task, node, self.loads)).ok_or(reason)
        };
        let mut reason = match found.or_else(on_full_node) {
            Ok(index) => return self.assign(group, index, task, context, changes),
            Err(reason) if storage_wait.is_some() => {
                return Self::hold(task, reason, context, changes);
            }
            Err(reason) => reason,
        };

        let preemption = self.preemption.plan(self.store, group, task, self.loads);
        if let Some(plan) = preemption {
            for victim in plan.victims {
                let mut victim = (*victim).clone();
                victim.desired = TaskState::Shutdown;
                let (name, slot) = (&task.service_name, task.slot);
                let priority = task.spec.priority;
                victim.preempted = true;
                victim.stop_reason = format!("preempted by {name}.{slot} of priority {priority}");
                changes.update(context, victim);
            }
            // Reserve the capacity so that lower-priority tasks cannot take it.
            self.loads.add(&plan.promised);
            self.provisional.push(plan.promised);
            reason = plan.message.into();
        }
        Self::hold(task, reason, context, changes);
    }

    /// Records why the task stays pending.
    fn hold(task: &Task, reason: WaitReason, context: &Context<'_>, changes: &mut Changes) {
        let error = reason.to_string();
        let (cause, remedy) = match reason.advice {
            Some(advice) => (reason.cause, advice.remedies.into_iter().next()),
            None => (String::new(), None),
        };

        let old = &task.status;
        if error != old.error || cause != old.cause || remedy != old.remedy {
            let mut held = task.clone();
            held.status.message = "waiting for a node".to_owned();
            held.status.error = error;
            held.status.cause = cause;
            held.status.remedy = remedy;
            changes.update(context, held);
        }
    }

    /// Assigns the task to the node at `index`, with its volume claims and generic resources.
    fn assign(
        &mut self,
        group: &mut TaskGroup,
        index: usize,
        task: &Task,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) {
        let mut placed = task.clone();
        let node = Arc::clone(&self.loads.at(index).node);
        self.claim_volumes(group, &mut placed, &node, context, changes);

        let load = self.loads.at(index);
        placed.node = Some(load.node.id);
        let handed_over = group.handed_over(self.store, task, load.node.id);
        let older = filter::older(handed_over.as_ref());
        let reserved = task.spec.generic_reservations.iter();
        placed.generic_resources =
            reserved.filter_map(|wanted| load.pick_generic(wanted, older)).collect();

        let providers = group.providers.iter();
        let providers = providers.filter_map(|(service, other)| {
            let other = other.as_ref()?;
            Some(ColocatedTask { service: service.clone(), task: other.id, slot: other.slot })
        });
        placed.colocated_tasks = providers.collect();

        placed.status.set_state(TaskState::Assigned);
        placed.status.since = Some(context.stamp());
        placed.status.message = format!("assigned to {}", load.node.spec.name);
        placed.status.error.clear();
        placed.status.cause.clear();
        placed.status.remedy = None;
        placed.volume_warning =
            volume_warning::for_placement(self.store, task, &node).unwrap_or_default();

        self.used_nodes.insert(load.node.id);
        group.placed(load);
        self.loads.add(&placed);
        self.provisional.push(placed.clone());

        let has_claims = !placed.volume_claims.is_empty();
        let recorded = changes.as_slice().len();
        changes.update(context, placed);
        if has_claims {
            self.preview(changes, recorded);
        }
    }

    fn claim_volumes(
        &mut self,
        group: &TaskGroup,
        task: &mut Task,
        node: &Node,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) {
        for requirement in &group.volumes {
            let recorded = changes.as_slice().len();
            let claim =
                claim::claim(&self.with_claims, requirement, (task, node), context, changes);
            task.volume_claims.extend(claim);
            self.preview(changes, recorded);
        }
    }

    /// Makes the changes from index `first` on visible to the remaining tasks of this run.
    fn preview(&mut self, changes: &Changes, first: usize) {
        // A conflict recurs when the changes are staged, and is handled there.
        let _ =
            self.with_claims.apply(self.store.version() + 1, changes.as_slice()[first..].to_vec());
    }

    /// Adds version preconditions for the nodes used and reverts the temporary loads. They are
    /// counted again once committed.
    fn finish(self, changes: &mut Changes) {
        for node in &self.used_nodes {
            if let Some(node) = self.store.node(*node) {
                changes.expect(&Object::Node(Arc::clone(node)));
            }
        }
        for task in &self.provisional {
            self.loads.remove(task);
        }
    }
}

#[cfg(test)]
mod tests;
