//! Groups a service's tasks by slot and determines which tasks must leave their node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::v1::{PortSpec, TaskState};

use super::host_shutdown;
use crate::rules::colocation;
use crate::rules::placement::{PlacementRules, Violation};
use crate::store::{Service, Slot, Store, Task};

/// A service's tasks by slot, the oldest first.
pub(super) type Slots<'a> = BTreeMap<Slot, Vec<&'a Arc<Task>>>;

pub(super) fn by_slot<'a>(store: &'a Store, service: &Service) -> Slots<'a> {
    let mut slots = Slots::new();
    for task in store.service_tasks(service.id) {
        slots.entry(task.slot).or_default().push(task);
    }
    for tasks in slots.values_mut() {
        tasks.sort_by_key(|task| task.order());
    }
    slots
}

/// The slots that a service should have.
#[derive(Debug, Default)]
pub(super) struct DesiredSlots {
    /// The slots to fill, each with the node that it is pinned to, if any.
    pub(super) slots: BTreeMap<Slot, Option<NodeId>>,
    /// Slots that are left untouched, for example because their node is down.
    pub(super) frozen: BTreeSet<Slot>,
    /// The untouched slots on paused nodes. Their existing tasks continue.
    pub(super) paused: BTreeSet<Slot>,
}

/// Returns the slot's most recent task. After a rollback, this may be an older task that outlived
/// newer ones. Returns `None` for a dormant slot, which is filled like a new slot with the current
/// spec.
pub(super) fn last<'t>(service: &Service, tasks: &[&'t Arc<Task>]) -> Option<&'t Arc<Task>> {
    let stays = |task: &&&Arc<Task>| {
        task.desired <= TaskState::Running && task.spec_version == service.spec_version
    };
    let any = || tasks.iter().rfind(|task| task.desired < TaskState::Remove);
    tasks.iter().rfind(stays).or_else(any).copied().filter(|task| !task.dormant)
}

/// Returns whether `old` must stop before its replacement `new` starts, even with start-first: both
/// need the same host port, and `new` is on the same node or has found no other node.
pub(super) fn obstructs(old: &Task, new: &Task) -> bool {
    let needs_same_node = match new.node {
        Some(_) => new.node == old.node,
        None => !new.status.error.is_empty(),
    };
    let is_fixed = |port: &&PortSpec| port.is_fixed_host_port();
    let is_held = |port: &PortSpec| old.ports.iter().filter(is_fixed).any(|own| own.overlaps(port));
    old.id != new.id && needs_same_node && new.ports.iter().filter(is_fixed).any(is_held)
}

/// Returns the waiting message for a task that starts once `old` has stopped.
pub(super) fn waiting_reason(old: &Task) -> String {
    format!("waiting for the old {}.{} to stop", old.service_name, old.slot)
}

/// The reason why a task must leave its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Eviction {
    /// The node is being drained.
    Drained,
    /// The node's host is shutting down, and the task is next to stop.
    HostShutdown,
    /// The node no longer meets the given constraint.
    ConstraintViolated(String),
    /// The task is being moved by rebalancing.
    Moving,
    /// The container of the given service, whose namespaces or volumes the task shares, is gone.
    ProviderGone(String),
}

impl Eviction {
    /// Returns whether the task must stop even if no replacement can run.
    pub(super) fn is_urgent(&self) -> bool {
        *self != Self::Moving
    }

    pub(super) fn stop_reason(&self) -> String {
        match self {
            Self::Drained => "node is drained".to_owned(),
            Self::ConstraintViolated(rule) => format!("node no longer meets constraint {rule}"),
            Self::HostShutdown => host_shutdown::STOP_REASON.to_owned(),
            Self::Moving => "moved to rebalance the service".to_owned(),
            Self::ProviderGone(service) => {
                format!("recreated with {service}, whose namespaces or volumes it shares")
            }
        }
    }
}

/// Placement rules for each spec version of a service, parsed once per pass.
pub(super) struct EvictionRules {
    rules: BTreeMap<u64, PlacementRules>,
}

impl EvictionRules {
    pub(super) fn from_slots(service: &Service, slots: &Slots<'_>) -> Self {
        let mut rules = BTreeMap::new();
        for task in slots.values().flatten().filter(|task| task.is_live()) {
            let parse = || PlacementRules::ignoring_image(service, &task.spec);
            rules.entry(task.spec_version).or_insert_with(parse);
        }
        Self { rules }
    }

    pub(super) fn eviction(&self, store: &Store, task: &Task) -> Option<Eviction> {
        if store.is_on_drained_node(task) {
            return Some(Eviction::Drained);
        }
        if host_shutdown::is_due(store, task) {
            return Some(Eviction::HostShutdown);
        }
        if let Some(service) = colocation::stale_provider(store, task) {
            return Some(Eviction::ProviderGone(service.to_owned()));
        }
        if task.moving {
            return Some(Eviction::Moving);
        }
        let rules = self.rules.get(&task.spec_version).filter(|rules| !rules.is_empty())?;
        match rules.violation(store.node(task.node?)?)? {
            Violation::Constraint(text) => Some(Eviction::ConstraintViolated(text)),
            // A task that is already on the node is not evicted for its platform.
            Violation::Platform | Violation::Image(_) => None,
        }
    }
}
