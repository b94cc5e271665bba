//! Selects the slots of replicated services.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::TaskState;

use super::slots::{DesiredSlots, Slots};
use super::stopped;
use crate::clock_random::Context;
use crate::store::{Changes, Service, Slot, Store, Task};
use crate::volume::mounts;

/// Returns the slots to fill. Prefers slots with a healthy task, then with any live task, then with
/// only history, then dormant slots, then new slots. Lower numbers win ties. Slots with their own
/// volumes are always numbered from 1, so that the replica count determines the volumes in use.
pub(super) fn desired_slots(
    store: &Store,
    service: &Service,
    replicas: u64,
    slots: &Slots<'_>,
) -> DesiredSlots {
    if mounts::has_slot_volumes(store, service) {
        let slots = (1..=replicas).map(|number| (Slot(number), None)).collect();
        return DesiredSlots { slots, ..DesiredSlots::default() };
    }
    let rank = |tasks: &[&Arc<Task>]| {
        let live = tasks.iter().filter(|task| task.is_live() && !store.is_lost(task));
        match live.map(|task| task.is_healthy()).max() {
            Some(true) => Some(0),
            Some(false) => Some(1),
            None => {
                let kept = tasks.iter().filter(|task| task.desired < TaskState::Remove);
                kept.map(|task| if task.dormant { 3 } else { 2 }).min()
            }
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

/// Stops the tasks of a slot that was scaled down and marks them dormant if it has anonymous
/// volumes, so that scaling up continues with the data. Returns whether the slot is dormant.
pub(super) fn make_dormant(
    tasks: &[&Arc<Task>],
    context: &Context<'_>,
    changes: &mut Changes,
) -> bool {
    let kept = || tasks.iter().filter(|task| task.desired < TaskState::Remove);
    if !kept().any(|task| task.has_anonymous_volumes() && !task.storage_superseded) {
        return false;
    }
    for task in kept().filter(|task| !task.dormant) {
        let stopped = stopped(task, TaskState::Shutdown, || "scaled down".to_owned(), context);
        changes.update(context, Task { dormant: true, ..stopped });
    }
    true
}
