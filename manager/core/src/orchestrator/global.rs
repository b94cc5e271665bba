//! Global services: one slot on each eligible node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::v1::{NodeAvailability, NodeState, TaskState};

use super::slots::{DesiredSlots, Slots};
use super::{slot_storage, stopped};
use crate::clock_random::Context;
use crate::rules::colocation::ProviderNodes;
use crate::rules::placement::{PlacementRules, Violation};
use crate::store::{Changes, Node, Service, Slot, Store, Task};
use crate::volume::mounts;

/// Determines the nodes that should run a global service: those that meet its placement rules and
/// host the services that it is co-located with.
#[derive(Debug, Default)]
pub(super) struct Eligibility<'a> {
    rules: PlacementRules,
    hosts: ProviderNodes<'a>,
    /// The nodes that have the service's project paths. `None` stands for a removed node.
    project_nodes: Vec<Option<NodeId>>,
}

impl<'a> Eligibility<'a> {
    pub(super) fn for_service(store: &Store, service: &'a Service) -> Self {
        let Some(task) = &service.spec.task else { return Self::default() };
        let project = mounts::of_task(task).filter(|mount| !mount.node_id.is_empty());
        let project_nodes = project.map(|mount| Some(store.host(&mount.node_id)?.id)).collect();
        let mut rules = PlacementRules::for_service(service);
        // An image or a placement that suits no node must stall its update, rather than remove every
        // task. The new tasks stay pending, because the scheduler applies their own rules.
        if !suits_any_node(store, &rules) {
            rules = PlacementRules::ignoring_image(service, task);
            if !suits_any_node(store, &rules) {
                rules = outdated_rules(store, service).unwrap_or(rules);
            }
        }
        Self { rules, hosts: ProviderNodes::for_spec(store, task), project_nodes }
    }

    /// Returns whether `node` should run the service. A paused node only keeps a task that it has.
    fn fits(&self, node: &Node, has_task: bool) -> bool {
        let is_available = match node.spec.availability() {
            NodeAvailability::Active => true,
            NodeAvailability::Pause => has_task,
            NodeAvailability::Drain => false,
        };
        is_available
            && self.project_nodes.iter().all(|id| *id == Some(node.id))
            && self.rules.violation(node).is_none()
            && self.hosts.missing_on(node.id).is_none()
    }

    /// Returns whether a new task of the service should be created on `node`.
    pub(super) fn accepts_new_task(&self, node: &Node) -> bool {
        // Unreachable nodes get no new tasks.
        is_up(node) && self.fits(node, false)
    }
}

fn suits_any_node(store: &Store, rules: &PlacementRules) -> bool {
    store.nodes().any(|node| rules.violation(node).is_none())
}

/// Returns the rules of the latest earlier spec that suits a node and whose tasks are still wanted.
fn outdated_rules(store: &Store, service: &Service) -> Option<PlacementRules> {
    let specs: BTreeMap<_, _> = store
        .service_tasks(service.id)
        .filter(|task| task.spec_version != service.spec_version)
        .filter(|task| task.desired <= TaskState::Running)
        .map(|task| (task.spec_version, &task.spec))
        .collect();
    let rules = specs.into_values().map(|spec| PlacementRules::ignoring_image(service, spec));
    rules.rev().find(|rules| suits_any_node(store, rules))
}

fn is_up(node: &Node) -> bool {
    node.status.state() == NodeState::Ready && !node.is_shutting_down()
}

/// Returns the desired slots, one per node with a stable slot number. Slots on down nodes are left
/// untouched, because their tasks may still be running.
pub(super) fn desired_slots(store: &Store, service: &Service, slots: &Slots<'_>) -> DesiredSlots {
    let eligible = Eligibility::for_service(store, service);
    let mut slot_by_node: BTreeMap<NodeId, Slot> = BTreeMap::new();
    let mut taken: BTreeSet<Slot> = BTreeSet::new();
    for (slot, tasks) in slots {
        taken.insert(*slot);
        let desired = tasks.iter().rfind(|task| task.desired < TaskState::Remove);
        if let Some(node) = desired.and_then(|task| task.pinned_node) {
            slot_by_node.entry(node).or_insert(*slot);
        }
    }

    let mut desired = DesiredSlots::default();
    let mut next = 1;
    for node in store.nodes() {
        let slot = slot_by_node.get(&node.id).copied();
        if node.status.state() == NodeState::Down || node.is_shutting_down() {
            desired.frozen.extend(slot);
            continue;
        }
        if !eligible.fits(node, slot.is_some()) {
            continue;
        }
        // A paused node gets no new tasks, so its slot is neither updated nor restarted.
        if node.spec.availability() == NodeAvailability::Pause {
            desired.frozen.extend(slot);
            desired.paused.extend(slot);
            continue;
        }

        // A node without a slot gets the lowest free number.
        let slot = slot.unwrap_or_else(|| {
            while !taken.insert(Slot(next)) {
                next += 1;
            }
            Slot(next)
        });
        desired.slots.insert(slot, Some(node.id));
    }
    desired
}

/// Stops a slot's tasks and marks them dormant if their node is drained or ineligible, so that the
/// node keeps their storage. Returns whether the slot is dormant.
pub(super) fn make_dormant(
    store: &Store,
    service: &Service,
    eligible: &Eligibility<'_>,
    tasks: &[&Arc<Task>],
    context: &Context<'_>,
    changes: &mut Changes,
) -> bool {
    let Some(node) = tasks.last().and_then(|task| store.node(task.pinned_node?)) else {
        return false;
    };
    if eligible.fits(node, true) || slot_storage::holders(tasks).is_empty() {
        return false;
    }
    for task in tasks.iter().filter(|task| !task.dormant && task.desired < TaskState::Remove) {
        let reason = || stop_reason(store, service, task.pinned_node);
        let stopped = stopped(task, TaskState::Shutdown, reason, context);
        changes.update(context, Task { dormant: true, ..stopped });
    }
    true
}

/// Counts the ready nodes that should run a task of the service.
pub(super) fn count(store: &Store, service: &Service) -> u64 {
    let eligible = Eligibility::for_service(store, service);
    let nodes_with_task: BTreeSet<NodeId> = store
        .service_tasks(service.id)
        .filter(|task| task.is_live())
        .filter_map(|task| task.pinned_node)
        .collect();
    let nodes = store.nodes().filter(|node| is_up(node));
    nodes.filter(|node| eligible.fits(node, nodes_with_task.contains(&node.id))).count() as u64
}

/// Returns the stop reason for a task whose node is no longer eligible.
pub(super) fn stop_reason(store: &Store, service: &Service, node: Option<NodeId>) -> String {
    let Eligibility { rules, hosts, .. } = Eligibility::for_service(store, service);
    let node = node.and_then(|node| store.node(node));
    let is_drained = node.is_some_and(|node| node.spec.availability() == NodeAvailability::Drain);
    let violation = node.and_then(|node| rules.violation(node));
    if let Some(Violation::Image(platforms)) = &violation {
        return format!("node cannot run an image for {platforms}");
    }
    if is_drained {
        return "node is drained".to_owned();
    }

    let suitable_node = if violation.is_none() { node } else { None };
    match suitable_node.and_then(|node| hosts.missing_on(node.id)) {
        Some(other) => format!("node no longer has a task of co-located service {other}"),
        None => "node no longer meets the placement constraints".to_owned(),
    }
}

/// Explains why no node is eligible for the service.
pub(super) fn no_node_reason(store: &Store, service: &Service) -> String {
    let Eligibility { rules, hosts, project_nodes } = Eligibility::for_service(store, service);
    let alone = Eligibility { rules, hosts: ProviderNodes::default(), project_nodes };
    let mut fit = store.nodes().filter(|node| alone.accepts_new_task(node));
    match fit.find_map(|node| hosts.missing_on(node.id)) {
        Some(other) => format!("no eligible node has a task of co-located service {other}"),
        None => "no eligible node".to_owned(),
    }
}
