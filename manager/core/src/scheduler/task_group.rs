//! Node selection for a task group: tasks with the same service and spec, and therefore the same
//! requirements.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::v1::{
    Affinity, NodeAvailability, NodeState, PlacementStrategy, PortSpec, TaskSpec, TaskState,
};
use shoal_proto::{Advice, NodeId, ServiceId};

use super::colocation::{self, ColocatedService, Colocations};
use super::filter::{self, Rejection};
use super::node_usage::{Amounts, Loads, NodeLoad};
use super::spread::{Groups, Tree};
use crate::rules::placement::{PlacementRules, Subject, flapping_until, is_movable, spread_levels};
use crate::store::{Node, Slot, Store, Task};
use crate::volume::anonymous::task_has_data;
use crate::volume::device::incapability;
use crate::volume::placement::Requirement;
use crate::volume::unavailable::WaitReason;

/// Sort key for candidate nodes; lower is better. In order: whether the node is flapping; whether
/// the group's tasks keep failing on it; the number of unmet preferences and co-located services
/// that would not fit; two load measures; and the node ID. Spreading prefers fewer tasks of the
/// service, then fewer tasks overall, excluding those being replaced. Packing prefers fuller nodes.
pub(super) type Rank = (bool, bool, usize, u64, u64, NodeId);

/// The reason why no node can run a task.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Unschedulable {
    #[error("no suitable node (its node was removed)")]
    NodeRemoved,
    /// The filters rejected every node. Holds the number of nodes for each reason.
    #[error("{}", explain(.0))]
    Filtered(BTreeMap<Rejection, usize>),
    /// The filters rejected the nodes that have the task's data, which `locations` describe.
    #[error("{}; {}", explain(.refusals), .locations.join("; "))]
    Pinned { refusals: BTreeMap<Rejection, usize>, locations: Vec<String>, advice: Option<Advice> },
}

impl From<Unschedulable> for WaitReason {
    fn from(error: Unschedulable) -> Self {
        let cause = error.to_string();
        match error {
            Unschedulable::Pinned { advice, .. } => Self { cause, advice },
            Unschedulable::NodeRemoved | Unschedulable::Filtered(_) => cause.into(),
        }
    }
}

/// A task group and its cached state for one scheduler run.
pub(super) struct TaskGroup {
    pub(super) service: ServiceId,
    spec_version: u64,
    spec: Arc<TaskSpec>,
    ports: Vec<PortSpec>,
    pub(super) rules: PlacementRules,
    /// The nodes that accept the tasks even though they are drained or paused.
    pub(super) last_resorts: Vec<NodeId>,
    /// The node that accepts the current task although its disk is full.
    pub(super) full_node: Option<NodeId>,
    pub(super) needs_encryption: bool,
    /// The protocol version that a node needs for the tasks.
    pub(super) protocol: u32,
    pub(super) host_features: std::collections::BTreeSet<shoal_proto::v1::HostFeature>,
    pub(super) max_per_node: Option<u64>,
    /// Where the current task finds its data.
    pub(super) volumes: Vec<Requirement>,
    /// The services whose namespaces or volumes are shared, each with the provider for the current
    /// task.
    pub(super) providers: Vec<(String, Option<Arc<Task>>)>,
    /// Services that must be co-located with this group.
    colocated: Vec<ColocatedService>,
    affinities: Vec<AffinityRule>,
    /// Whether the strategy is to fill nodes, rather than to spread the tasks.
    packs: bool,
    /// The service's task counts for each spread preference.
    groups: Groups,
    /// Number of the service's tasks on each node that are stopping or being replaced.
    departing: BTreeMap<NodeId, usize>,
    /// Ranked candidate nodes, built lazily for the first task without task-specific requirements.
    tree: Option<Tree>,
    /// The service's live tasks by slot.
    by_slot: Option<BTreeMap<Slot, Vec<Arc<Task>>>>,
    /// Cached error once no suitable node is left.
    refusal: Option<Unschedulable>,
}

/// An affinity or anti-affinity rule with its current task counts.
struct AffinityRule {
    service: String,
    /// Topology key, or `None` for the node itself.
    topology: Option<Subject>,
    /// The topology key as written in the spec, for messages.
    topology_text: String,
    anti: bool,
    preferred: bool,
    /// Whether the rule targets the group's own service.
    is_own: bool,
    /// Number of the target's tasks per topology value.
    counts: BTreeMap<String, usize>,
}

/// Resources on a node that a task will inherit from the older tasks in its slot.
pub(super) struct HandedOver {
    pub(super) older: Vec<Arc<Task>>,
    pub(super) amounts: Amounts,
    /// For each rule in [`TaskGroup::affinities`], the number of the slot's older tasks that it
    /// counts for this node.
    affinities: Vec<usize>,
}

impl TaskGroup {
    pub(super) fn new(
        store: &Store,
        task: &Task,
        loads: &Loads,
        colocations: &mut Colocations,
    ) -> Self {
        let placement = task.spec.placement();
        let own_name = store.service(task.service).map(|service| service.spec.name.as_str());
        let affinities = placement
            .affinities
            .iter()
            .map(|affinity| AffinityRule::new(store, affinity, own_name, loads));

        let departing = departing_counts(store, task.service);
        let on_last_resort = store
            .mirrored_volumes()
            .filter(|volume| volume.mirror.iter().any(|mirror| mirror.last_resort));
        let last_resorts = on_last_resort
            .filter_map(|volume| volume.node)
            .filter(|node| store.is_last_resort(*node, &task.service_name));

        let levels = spread_levels(&task.spec);
        Self {
            service: task.service,
            spec_version: task.spec_version,
            spec: Arc::clone(&task.spec),
            ports: task.ports.clone(),
            rules: PlacementRules::for_task(store, task),
            host_features: crate::rules::host_features::required(
                store,
                &task.spec,
                &Default::default(),
            ),
            last_resorts: last_resorts.collect(),
            full_node: None,
            needs_encryption: crate::rules::encryption::is_needed_by(store, &task.spec),
            protocol: crate::rules::version::task_protocol(&task.spec),
            max_per_node: match placement.max_replicas_per_node {
                0 => None,
                bound => Some(bound),
            },
            volumes: Vec::new(),
            providers: select_providers(store, task),
            colocated: colocations.for_service(store, task.service),
            affinities: affinities.collect(),
            packs: placement.strategy() == PlacementStrategy::Pack,
            groups: Groups::new(levels, loads, |load| staying(load, task.service, &departing)),
            departing,
            tree: None,
            by_slot: None,
            refusal: None,
        }
    }

    pub(super) fn contains(&self, task: &Task) -> bool {
        self.service == task.service
            && self.spec_version == task.spec_version
            && (Arc::ptr_eq(&self.spec, &task.spec) || self.spec == task.spec)
            && self.ports == task.ports
    }

    /// Returns the index of the best node for `task`, or the reason why none is suitable. `placed`
    /// holds the tasks already scheduled in this run.
    pub(super) fn find(
        &mut self,
        (store, placed): (&Store, &[Task]),
        task: &Task,
        loads: &Loads,
        now: SystemTime,
    ) -> Result<usize, Unschedulable> {
        if let Some(node) = self.pinned_node((store, placed), task) {
            return self.check_pinned_node(store, task, loads.index_of(node), loads);
        }
        if let Some(index) = self.storage_node(store, task, loads, now) {
            return Ok(self
                .emptier_node(store, task, loads.at(index), loads, now)
                .unwrap_or(index));
        }

        // A held task may inherit resources from its slot, so it cannot use the shared ranking.
        let can_share_ranking = self.volumes.iter().all(Requirement::allows_any_node)
            && !self.wants_mirror()
            && self.providers.is_empty()
            && self.colocated.is_empty();
        if task.desired < TaskState::Running || !can_share_ranking {
            return self.scan(store, task, loads, now);
        }

        self.best_from_shared_ranking(store, task, loads, now)
    }

    /// Returns the index of `node` if only its full disk keeps `task` off it.
    pub(super) fn check_full_node(
        &mut self,
        (store, placed): (&Store, &[Task]),
        task: &Task,
        node: NodeId,
        loads: &Loads,
    ) -> Option<usize> {
        if self.pinned_node((store, placed), task).is_some_and(|pinned| pinned != node) {
            return None;
        }
        self.full_node = Some(node);
        let checked = self.check_pinned_node(store, task, loads.index_of(node), loads);
        self.full_node = None;
        checked.ok()
    }

    /// Locates the tasks that `task` is co-located with, and returns the only node that it may use,
    /// if there is such a node.
    fn pinned_node(&mut self, (store, placed): (&Store, &[Task]), task: &Task) -> Option<NodeId> {
        if !self.providers.is_empty() {
            self.providers = select_providers(store, task);
        }
        self.colocated.iter_mut().for_each(|service| service.locate_task(store, placed, task.slot));
        task.pinned_node.or_else(|| colocation::mirror_node(store, &self.colocated, task))
    }

    /// Finds the best node in the ranking that the group's tasks share.
    fn best_from_shared_ranking(
        &mut self,
        store: &Store,
        task: &Task,
        loads: &Loads,
        now: SystemTime,
    ) -> Result<usize, Unschedulable> {
        if let Some(error) = &self.refusal {
            return Err(error.clone());
        }

        let mut tree = match self.tree.take() {
            Some(tree) => tree,
            None => {
                let ranked =
                    loads.iter().map(|load| self.rank_lower_bound(load, now)).zip(0..).collect();
                Tree::new(&self.groups, ranked, loads)
            }
        };
        let refused = |index: usize| filter::rejection(self, task, loads.at(index), None).is_some();
        let found = tree.take(&refused, &|index| self.rank(loads.at(index), now));
        self.tree = Some(tree);

        // If the ranking has no node left, a full scan collects the reasons for the error.
        match found {
            Some(index) => Ok(index),
            None => {
                let scanned = self.scan(store, task, loads, now);
                scanned.inspect_err(|error| self.refusal = Some(error.clone()))
            }
        }
    }

    /// Returns the node that has a predecessor's writable layer and anonymous volumes, if the task
    /// can run there. Skips a node that the slot was moved or preempted from, and a node that keeps
    /// rejecting the task unless it has written anonymous volumes.
    fn storage_node(
        &mut self,
        store: &Store,
        task: &Task,
        loads: &Loads,
        now: SystemTime,
    ) -> Option<usize> {
        let earlier =
            || task.predecessors.iter().filter_map(|predecessor| store.task(predecessor.task));
        let was_last_rejected =
            earlier().max_by_key(|old| old.order())?.state() == TaskState::Rejected;
        let any_had_container = earlier().any(|old| old.had_container());

        earlier().filter(|old| old.had_container() || !any_had_container).find_map(|old| {
            // Never abandon anonymous volumes because of changed preferences or a rejection: any
            // local user can cause a rejection by binding a port.
            let may_leave = !task_has_data(store, old);
            let placement_changed = may_leave && old.spec.placement != task.spec.placement;
            if old.moving || old.preempted || placement_changed {
                return None;
            }

            let index = loads.index_of(old.node?)?;
            let load = loads.at(index);
            let keeps_rejecting = may_leave
                && was_last_rejected
                && load.keeps_failing((self.service, self.spec_version), now);
            let handed_over = self.handed_over(store, task, load.node.id);
            let fits = filter::rejection(self, task, load, handed_over.as_ref()).is_none();
            (fits && !keeps_rejecting).then_some(index)
        })
    }

    /// Returns a node that spreads the service better than `current`, if the task is part of an
    /// update and would inherit nothing there: an update discards the writable layer anyway.
    fn emptier_node(
        &mut self,
        store: &Store,
        task: &Task,
        current: &NodeLoad,
        loads: &Loads,
        now: SystemTime,
    ) -> Option<usize> {
        let crowding = |group: &Self, load: &NodeLoad| {
            let mut counts = group.groups.counts(load);
            counts.push(staying(load, group.service, &group.departing));
            counts
        };
        let mut earlier =
            task.predecessors.iter().filter_map(|predecessor| store.task(predecessor.task));
        let inherits = earlier.any(|last| {
            let inherits_layer = last.had_container() && last.spec_version == task.spec_version;
            task_has_data(store, last) || inherits_layer
        });
        let is_alone = crowding(self, current).iter().all(|count| *count == 0);
        if inherits || is_alone || !is_movable(&task.spec) || !self.colocated.is_empty() {
            return None;
        }

        let index = self.scan(store, task, loads, now).ok()?;
        let best = loads.at(index);
        let (is_flapping, fails, ..) = self.rank(best, now);
        let is_better = crowding(self, best) < crowding(self, current);
        (is_better && !is_flapping && !fails).then_some(index)
    }

    /// Returns a waiting reason if the node with the slot's anonymous volumes is unschedulable. Even a
    /// task that may fail over waits, because the condition is temporary and any container can fill a
    /// disk.
    pub(super) fn waits_for_storage_node(&self, store: &Store, task: &Task) -> Option<String> {
        let last = store.task(task.predecessors.first()?.task)?;
        let node = store.node(last.node?)?;
        let is_bound = task_has_data(store, last) && !last.moving && !last.preempted;
        if !is_bound || task.pinned_node.is_some() || self.rules.violation(node).is_some() {
            return None;
        }
        // The task must follow its mirror, so waiting would not bring the volumes back.
        if store.has_failed_over(last) {
            return None;
        }

        // When a stopped service starts, the user expects its data. It therefore waits even for a
        // down or paused node, which a failover would leave.
        let is_start = last.state().is_terminal() && store.service(task.service)?.has_retired(last);
        let remedy = "drain the node to start without them";
        let state = match (node.status.state(), node.spec.availability()) {
            (_, NodeAvailability::Drain) => return None,
            _ if node.is_shutting_down() => "shut down".to_owned(),
            (NodeState::Unknown, _) => "not connected yet".to_owned(),
            (NodeState::Ready, NodeAvailability::Active) => {
                format!("unschedulable ({})", node.condition()?)
            }
            _ if !is_start => return None,
            (NodeState::Down, _) => format!("down; {remedy}"),
            (NodeState::Ready, NodeAvailability::Pause) => format!("paused; {remedy}"),
        };
        Some(format!("its volumes are on {}, which is {state}", node.spec.name))
    }

    /// Checks the only node that the task may use. `index` is `None` if that node was removed.
    fn check_pinned_node(
        &mut self,
        store: &Store,
        task: &Task,
        index: Option<usize>,
        loads: &Loads,
    ) -> Result<usize, Unschedulable> {
        let Some(index) = index else {
            return Err(Unschedulable::NodeRemoved);
        };
        let load = loads.at(index);
        let handed_over = self.handed_over(store, task, load.node.id);
        match filter::rejection(self, task, load, handed_over.as_ref()) {
            None => Ok(index),
            Some(refusal) => Err(Unschedulable::Filtered(BTreeMap::from([(refusal, 1)]))),
        }
    }

    fn wants_mirror(&self) -> bool {
        self.volumes.iter().any(|volume| volume.wants_mirror)
    }

    /// Finds the best node by checking every node that has the task's data.
    fn scan(
        &mut self,
        store: &Store,
        task: &Task,
        loads: &Loads,
        now: SystemTime,
    ) -> Result<usize, Unschedulable> {
        let mut refusals: BTreeMap<Rejection, usize> = BTreeMap::new();
        let mut best: Option<(_, usize)> = None;
        let candidates: Vec<usize> =
            match self.volumes.iter().find_map(|volume| volume.only.as_ref()) {
                Some(nodes) => nodes.iter().filter_map(|node| loads.index_of(*node)).collect(),
                None => (0..loads.iter().count()).collect(),
            };

        for index in candidates {
            let load = loads.at(index);
            let handed_over = self.handed_over(store, task, load.node.id);
            if let Some(refusal) = filter::rejection(self, task, load, handed_over.as_ref()) {
                *refusals.entry(refusal).or_default() += 1;
                continue;
            }
            let is_incapable = self.wants_mirror() && incapability(&load.node).is_some();
            let rank = (is_incapable, self.groups.counts(load), self.rank(load, now));
            if best.as_ref().is_none_or(|(best, _)| rank < *best) {
                best = Some((rank, index));
            }
        }

        match best {
            Some((_, index)) => Ok(index),
            None => Err(self.explain(refusals, store)),
        }
    }

    /// Returns a lower bound of the node's rank that is cheap to compute. The tree filters and ranks
    /// only the nodes that reach its top.
    fn rank_lower_bound(&self, load: &NodeLoad, now: SystemTime) -> Rank {
        if self.packs || !self.affinities.is_empty() || self.departing.contains_key(&load.node.id) {
            return self.rank(load, now);
        }
        (false, false, 0, 0, load.tasks as u64, load.node.id)
    }

    fn rank(&self, load: &NodeLoad, now: SystemTime) -> Rank {
        let is_flapping = flapping_until(&load.node, now).is_some();
        let fails = load.keeps_failing((self.service, self.spec_version), now);
        let unmet = self.affinities.iter().filter(|rule| rule.preferred && !rule.is_met(load, 0));
        let lacks_capacity_for_colocated = !self.colocated.is_empty()
            && !colocation::have_capacity(&self.colocated, &self.spec, load);
        let unmet = unmet.count()
            + self.colocated.iter().filter(|service| !service.fits(load)).count()
            + usize::from(lacks_capacity_for_colocated);

        let departing = self.departing.get(&load.node.id).copied().unwrap_or(0);
        let staying = staying(load, self.service, &self.departing);
        // A lower rank is better, so packing inverts its measures to prefer fuller nodes.
        let (first, second) = match self.packs {
            false => (staying as u64, load.tasks.saturating_sub(departing) as u64),
            true => (u64::MAX - load.fullness(), u64::MAX - load.tasks as u64),
        };
        (is_flapping, fails, unmet, first, second, load.node.id)
    }

    /// Returns the first required affinity or anti-affinity rule that the node violates.
    pub(super) fn affinity_refusal(
        &self,
        load: &NodeLoad,
        handed_over: Option<&HandedOver>,
    ) -> Option<Rejection> {
        let replaced =
            |position: usize| handed_over.map_or(0, |handed_over| handed_over.affinities[position]);
        let mut required = self.affinities.iter().enumerate().filter(|(_, rule)| !rule.preferred);
        let (_, rule) =
            required.find(|(position, rule)| !rule.is_met(load, replaced(*position)))?;
        let (service, topology) = (rule.service.clone(), rule.topology_text.clone());
        Some(match rule.anti {
            true => Rejection::AntiAffinity { service, topology },
            false => Rejection::Affinity { service, topology },
        })
    }

    /// Returns what the task would inherit on `node` from older tasks in its slot, or `None` if it
    /// replaces none. Stopping tasks are excluded, because their resources may be promised to
    /// another task.
    pub(super) fn handed_over(
        &mut self,
        store: &Store,
        task: &Task,
        node: NodeId,
    ) -> Option<HandedOver> {
        if task.desired >= TaskState::Running {
            return None;
        }

        let service = self.service;
        let by_slot = self.by_slot.get_or_insert_with(|| {
            let mut by_slot: BTreeMap<Slot, Vec<Arc<Task>>> = BTreeMap::new();
            for task in store.service_tasks(service).filter(|task| task.is_live()) {
                by_slot.entry(task.slot).or_default().push(Arc::clone(task));
            }
            by_slot
        });
        let of_slot: Vec<&Arc<Task>> =
            by_slot.get(&task.slot)?.iter().filter(|older| older.id != task.id).collect();
        if of_slot.is_empty() {
            return None;
        }

        let value = |rule: &AffinityRule, node| rule.value(store.node(node)?);
        let affinities =
            self.affinities.iter().map(|rule| match (rule.is_own, value(rule, node)) {
                (true, Some(here)) => {
                    let nodes = of_slot.iter().filter_map(|older| older.node);
                    nodes.filter(|node| value(rule, *node).as_ref() == Some(&here)).count()
                }
                _ => 0,
            });
        let affinities = affinities.collect();

        let here = of_slot.into_iter().filter(|older| older.node == Some(node));
        let older: Vec<Arc<Task>> = here.cloned().collect();
        let amounts = older.iter().fold(Amounts::default(), |amounts, older| {
            amounts.plus(Amounts::reserved(&older.spec))
        });
        Some(HandedOver { older, amounts, affinities })
    }

    /// Records that a task of this group was assigned to the node.
    pub(super) fn placed(&mut self, load: &NodeLoad) {
        self.groups.add(load, 1);
        for rule in self.affinities.iter_mut().filter(|rule| rule.is_own) {
            if let Some(value) = rule.value(&load.node) {
                *rule.counts.entry(value).or_default() += 1;
            }
        }
    }

    fn explain(&self, refusals: BTreeMap<Rejection, usize>, store: &Store) -> Unschedulable {
        let mut locations: Vec<_> =
            self.volumes.iter().filter_map(|volume| volume.location(store)).collect();
        if locations.is_empty() {
            return Unschedulable::Filtered(refusals);
        }

        locations.dedup();
        let advice = self.volumes.iter().find_map(|volume| volume.remedy(store));
        Unschedulable::Pinned { refusals, locations, advice }
    }
}

/// Counts the service's tasks per node that are stopping or being replaced. They still hold
/// resources but do not count toward spreading.
fn departing_counts(store: &Store, service: ServiceId) -> BTreeMap<NodeId, usize> {
    let slot = |task: &Task| (task.slot, task.job_iteration);
    let mut newest = BTreeMap::new();
    for task in store.service_tasks(service).filter(|task| task.is_live()) {
        let newest = newest.entry(slot(task)).or_insert_with(|| task.order());
        *newest = (*newest).max(task.order());
    }

    let mut departing = BTreeMap::new();
    for task in store.service_tasks(service).filter(|task| task.holds_resources()) {
        let stays = task.is_live() && newest.get(&slot(task)) == Some(&task.order());
        if let Some(node) = task.node.filter(|_| !stays) {
            *departing.entry(node).or_default() += 1;
        }
    }
    departing
}

/// Returns the number of the service's tasks that will remain on the node.
fn staying(load: &NodeLoad, service: ServiceId, departing: &BTreeMap<NodeId, usize>) -> usize {
    let departing = departing.get(&load.node.id).copied().unwrap_or(0);
    load.service_task_count(service).saturating_sub(departing)
}

/// Selects the tasks whose namespaces or volumes `task` will share.
fn select_providers(store: &Store, task: &Task) -> Vec<(String, Option<Arc<Task>>)> {
    let of = crate::rules::colocation::of(store, task).into_iter();
    of.map(|(service, other)| (service.to_owned(), other.cloned())).collect()
}

impl AffinityRule {
    /// Counts the tasks of the rule's target. `own_name` names the service that has the rule.
    fn new(store: &Store, affinity: &Affinity, own_name: Option<&str>, loads: &Loads) -> Self {
        let mut rule = Self {
            service: affinity.service.clone(),
            topology: affinity.topology.parse::<Subject>().ok(),
            topology_text: affinity.topology.clone(),
            anti: affinity.anti,
            preferred: affinity.preferred,
            is_own: own_name == Some(affinity.service.as_str()),
            counts: BTreeMap::new(),
        };

        let target = store.service_by_name(&affinity.service).map(|service| service.id);
        for load in loads.iter() {
            let count = target.map_or(0, |target| load.service_task_count(target));
            if let Some(value) = rule.value(&load.node).filter(|_| count > 0) {
                *rule.counts.entry(value).or_default() += count;
            }
        }
        rule
    }

    /// Returns the node's value for the rule's topology key, such as its zone.
    fn value(&self, node: &Node) -> Option<String> {
        match &self.topology {
            None => Some(node.id.to_string()),
            Some(subject) => subject.value(node),
        }
    }

    /// Returns whether the node satisfies the rule. `replaced` is the number of counted tasks that
    /// the new task will replace.
    fn is_met(&self, load: &NodeLoad, replaced: usize) -> bool {
        let here = self.value(&load.node).and_then(|value| self.counts.get(&value)).copied();
        let here = here.unwrap_or(0);
        // The first task of a service with self-affinity may go anywhere.
        let is_first = self.is_own && self.counts.is_empty();
        match self.anti {
            true => here <= replaced,
            false => here > 0 || is_first,
        }
    }
}

fn explain(refusals: &BTreeMap<Rejection, usize>) -> String {
    if refusals.is_empty() {
        return "no suitable node (the cluster has none)".to_owned();
    }
    let counts: Vec<String> =
        refusals.iter().map(|(refusal, count)| refusal.describe(*count)).collect();
    format!("no suitable node ({})", counts.join(", "))
}
