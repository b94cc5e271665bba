//! The places of a service, and the tasks that have been in each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::v1::TaskState;

use crate::colocation;
use crate::placement::{Broken, Rules};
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

/// Which slots there shall be.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    /// With the only node that each may be on, if there is one.
    pub(super) slots: BTreeMap<Slot, Option<NodeId>>,
    /// Left as they are: nobody knows what becomes of their nodes.
    pub(super) asleep: BTreeSet<Slot>,
    /// Of those, the ones whose nodes get no other task: what they have goes on.
    pub(super) paused: BTreeSet<Slot>,
}

/// The task that a slot has had last. After a rollback that may be one which has outlived those that were made after it.
/// None where its node is back from a drain: that is filled as a new one is, whatever has been deployed since.
pub(super) fn last<'t>(service: &Service, tasks: &[&'t Arc<Task>]) -> Option<&'t Arc<Task>> {
    let stays = |task: &&&Arc<Task>| {
        task.desired <= TaskState::Running && task.spec_version == service.spec_version
    };
    let any = || tasks.iter().rfind(|task| task.desired < TaskState::Remove);
    tasks.iter().rfind(stays).or_else(any).copied().filter(|task| !task.dormant)
}

/// Why a task is to go from its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Leaving {
    /// The node is to be emptied.
    Drained,
    /// The node breaks one of its rules by now.
    Unfit(String),
    /// There is more room elsewhere.
    Moving,
    /// It shares namespaces or volumes with a container of that service, which has gone.
    Alone(String),
}

impl Leaving {
    /// It must go, also when nothing else can take over.
    pub(super) fn is_urgent(&self) -> bool {
        *self != Self::Moving
    }

    pub(super) fn words(&self) -> String {
        match self {
            Self::Drained => "its node is drained".to_owned(),
            Self::Unfit(rule) => format!("its node does not meet {rule} any more"),
            Self::Moving => "moved to a node with more room".to_owned(),
            Self::Alone(service) => {
                format!("made anew with {service}, whose namespaces or volumes it shares")
            }
        }
    }
}

/// The rules of a service's specs, parsed once a pass.
pub(super) struct Fit {
    rules: BTreeMap<u64, Rules>,
}

impl Fit {
    pub(super) fn of(slots: &Slots<'_>) -> Self {
        let mut rules = BTreeMap::new();
        for task in slots.values().flatten().filter(|task| task.is_live()) {
            rules.entry(task.spec_version).or_insert_with(|| Rules::of(&task.spec));
        }
        Self { rules }
    }

    pub(super) fn leaving(&self, store: &Store, task: &Task) -> Option<Leaving> {
        if store.is_leaving(task) {
            return Some(Leaving::Drained);
        }
        if let Some(service) = colocation::lost(store, task) {
            return Some(Leaving::Alone(service.to_owned()));
        }
        if task.moving {
            return Some(Leaving::Moving);
        }
        let rules = self.rules.get(&task.spec_version).filter(|rules| !rules.is_empty())?;
        match rules.broken(store.node(task.node?)?)? {
            Broken::Constraint(text) => Some(Leaving::Unfit(text)),
            // It runs there.
            Broken::Platform => None,
        }
    }
}
