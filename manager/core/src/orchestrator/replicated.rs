//! Selects the slots of replicated services.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::TaskState;

use super::slots::{DesiredSlots, Slots};
use crate::store::{Slot, Store, Task};

/// Returns the slots to fill. Prefers slots with a healthy task, then with any live task, then with
/// only history, then new slots. Lower numbers win ties.
pub(super) fn desired_slots(store: &Store, replicas: u64, slots: &Slots<'_>) -> DesiredSlots {
    let rank = |tasks: &[&Arc<Task>]| {
        let live = tasks.iter().filter(|task| task.is_live() && !store.is_lost(task));
        match live.map(|task| task.is_healthy()).max() {
            Some(true) => Some(0),
            Some(false) => Some(1),
            None if tasks.iter().any(|task| task.desired < TaskState::Remove) => Some(2),
            None => None,
        }
    };
    let mut ranked: Vec<(u8, Slot)> =
        slots.iter().filter_map(|(slot, tasks)| rank(tasks).map(|rank| (rank, *slot))).collect();
    ranked.sort_unstable();
    let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
    let mut desired: BTreeMap<Slot, _> =
        ranked.into_iter().take(replicas).map(|(_, slot)| (slot, None)).collect();
    let mut number = 1;
    while desired.len() < replicas {
        desired.insert(Slot(number), None);
        number += 1;
    }
    DesiredSlots { slots: desired, ..DesiredSlots::default() }
}
