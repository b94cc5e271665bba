//! Preempts lower-priority tasks to free capacity for higher-priority tasks.
//!
//! Preemption only applies to a lack of CPU, memory, PIDs or generic resources. It stops as few
//! tasks as possible, of the lowest priority, on a single node. Capacity that is being freed goes
//! to the first task that claims it and is not freed twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::v1::{GenericReservation, TaskState};
use shoal_proto::{NodeId, TaskId};

use super::filter;
use super::node_usage::{Amounts, Loads, NodeLoad};
use super::task_group::TaskGroup;
use crate::store::{Store, Task};

/// Preemption state for one scheduler run. Tracks claims, by node and kind, on generic resources
/// that are not free yet. Other claims are included in the node loads.
#[derive(Debug, Default)]
pub(super) struct Preemption {
    claims: BTreeMap<NodeId, BTreeMap<String, u64>>,
    /// Resources claimed in this run that older tasks will hand over. The loads count them twice.
    handed_over: BTreeMap<NodeId, Amounts>,
    /// Tasks preempted in this run, which the store does not reflect yet.
    preempted: BTreeSet<TaskId>,
}

/// Cost of a preemption: the highest victim priority, the number of victims and the node ID.
type Cost = (i32, usize, NodeId);

/// A preemption option: its cost, its victims and the older tasks that hand over resources.
type Candidate = (Cost, Vec<Arc<Task>>, Vec<Arc<Task>>);

/// A plan to free capacity for a task.
pub(super) struct PreemptionPlan {
    /// Tasks to stop.
    pub(super) victims: Vec<Arc<Task>>,
    /// The task as it will be assigned, including the generic resources that are already free.
    pub(super) promised: Task,
    /// Status message for the waiting task.
    pub(super) message: String,
}

impl Preemption {
    /// Plans the cheapest preemption for `task`. Returns `None` if preemption cannot help.
    pub(super) fn plan(
        &mut self,
        store: &Store,
        group: &mut TaskGroup,
        task: &Task,
        loads: &Loads,
    ) -> Option<PreemptionPlan> {
        let ((_, _, node), victims, older) = loads
            .iter()
            .filter_map(|load| self.candidate(store, group, task, load))
            .min_by_key(|(cost, ..)| *cost)?;

        self.preempted.extend(victims.iter().map(|victim| victim.id));
        let handed_over = self.handed_over.entry(node).or_default();
        for older in &older {
            *handed_over = handed_over.plus(Amounts::reserved(&older.spec));
        }

        let load = loads.at(loads.index_of(node)?);
        let promised = self.promise(task, load, &older);
        let message =
            format!("waiting for lower-priority tasks to stop on {}", load.node.spec.name);
        Some(PreemptionPlan { victims, promised, message })
    }

    /// Returns the preemption that lets `task` run on a node that only lacks capacity.
    fn candidate(
        &self,
        store: &Store,
        group: &mut TaskGroup,
        task: &Task,
        load: &NodeLoad,
    ) -> Option<Candidate> {
        if task.pinned_node.is_some_and(|node| node != load.node.id) {
            return None;
        }
        let handed_over = group.handed_over(store, task, load.node.id);
        let shortage = filter::capacity(task, load, handed_over.as_ref());
        if !shortage.is_some_and(|refusal| refusal.is_capacity())
            || filter::eligibility(group, task, load, handed_over.as_ref()).is_some()
        {
            return None;
        }

        let older: Vec<Arc<Task>> = filter::older(handed_over.as_ref())
            .iter()
            .filter(|older| !self.preempted.contains(&older.id))
            .cloned()
            .collect();
        let victims = self.victims(store, task, load, &older)?;

        let highest = victims.iter().map(|victim| victim.spec.priority).max();
        let cost = (highest.unwrap_or(i32::MIN), victims.len(), load.node.id);
        Some((cost, victims, older))
    }

    /// Returns `task` as it will be assigned to the node, and claims the generic resources that are
    /// neither free yet nor handed over by the tasks `older`.
    fn promise(&mut self, task: &Task, load: &NodeLoad, older: &[Arc<Task>]) -> Task {
        let mut promised = task.clone();
        promised.node = Some(load.node.id);
        promised.status.set_state(TaskState::Assigned);

        let claims = self.claims.entry(load.node.id).or_default();
        for wanted in &task.spec.generic_reservations {
            let free = u64::try_from(load.generic_free(&wanted.kind)).unwrap_or(0);
            let count = free.min(wanted.count);
            let part = GenericReservation { count, ..wanted.clone() };
            promised.generic_resources.extend(load.pick_generic(&part, &[]));

            let taken_over: i64 = older.iter().map(|older| held(older, &wanted.kind)).sum();
            let taken_over = u64::try_from(taken_over).unwrap_or(0);
            *claims.entry(wanted.kind.clone()).or_default() +=
                (wanted.count - count).saturating_sub(taken_over);
        }
        promised
    }

    /// Selects the tasks to stop so that `task` fits on the node. The list is empty if tasks that
    /// are already stopping free enough. Resources of `older` count as free.
    fn victims(
        &self,
        store: &Store,
        task: &Task,
        load: &NodeLoad,
        older: &[Arc<Task>],
    ) -> Option<Vec<Arc<Task>>> {
        let has_lower_priority = |other: &&Arc<Task>| {
            other.spec.priority < task.spec.priority && !other.state().is_terminal()
        };
        let (mut ending, mut running): (Vec<&Arc<Task>>, Vec<&Arc<Task>>) = store
            .node_tasks(load.node.id)
            .filter(|other| !other.state().is_terminal())
            .filter(|other| older.iter().all(|older| older.id != other.id))
            .partition(|other| {
                other.desired > TaskState::Running || self.preempted.contains(&other.id)
            });
        running.retain(has_lower_priority);
        // Stop the lowest priority first, and among equals the newest task.
        running.sort_by_key(|other| {
            (other.spec.priority, std::cmp::Reverse(other.meta.created_version), other.id)
        });

        let mut free = Free::new(load, task, self.claims.get(&load.node.id));
        let handed_over = self.handed_over.get(&load.node.id).copied().unwrap_or_default();
        free.amounts = free.amounts.plus(handed_over);
        ending.drain(..).chain(older).for_each(|other| free.add(other));

        let mut victims = Vec::new();
        let mut running = running.into_iter();
        while !free.is_enough(task) {
            let victim = running.next()?;
            free.add(victim);
            victims.push(Arc::clone(victim));
        }

        // Drop victims that later victims made unnecessary.
        let mut index = 0;
        while index < victims.len() {
            free.remove(&victims[index]);
            if free.is_enough(task) {
                victims.remove(index);
            } else {
                free.add(&victims[index]);
                index += 1;
            }
        }
        Some(victims)
    }
}

/// The resources that would be free on a node after preemption.
struct Free {
    amounts: Amounts,
    generic: BTreeMap<String, i64>,
}

/// Returns the number of units of a generic resource that the task holds.
fn held(task: &Task, kind: &str) -> i64 {
    let held = task.generic_resources.iter().filter(|resource| resource.kind == kind);
    held.map(|resource| resource.count as i64 + resource.names.len() as i64).sum()
}

impl Free {
    fn new(load: &NodeLoad, task: &Task, claims: Option<&BTreeMap<String, u64>>) -> Self {
        let generic = task.spec.generic_reservations.iter().map(|wanted| {
            let free = load.generic_free(&wanted.kind);
            let claimed = claims.and_then(|claims| claims.get(&wanted.kind)).copied();
            (wanted.kind.clone(), free - claimed.unwrap_or(0) as i64)
        });
        Self { amounts: load.available(), generic: generic.collect() }
    }

    fn add(&mut self, task: &Task) {
        self.amounts = self.amounts.plus(Amounts::reserved(&task.spec));
        self.generic.iter_mut().for_each(|(kind, free)| *free += held(task, kind));
    }

    fn remove(&mut self, task: &Task) {
        self.amounts = self.amounts.minus(Amounts::reserved(&task.spec));
        self.generic.iter_mut().for_each(|(kind, free)| *free -= held(task, kind));
    }

    fn is_enough(&self, task: &Task) -> bool {
        let wanted = task.spec.generic_reservations.iter();
        let mut generic = wanted.filter_map(|wanted| {
            Some((self.generic.get(&wanted.kind)?, i64::try_from(wanted.count).ok()?))
        });
        filter::lacking(Amounts::reserved(&task.spec), self.amounts).is_none()
            && generic.all(|(free, wanted)| *free >= wanted)
    }
}
