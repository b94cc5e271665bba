//! Carries an anonymous volume over to a restored or cloned service. A single replica may run in any
//! slot, so its number there can differ from the number in the original.

use shoal_proto::v1::TaskState;

use super::anonymous::is_pinning;
use super::mounts::FIRST_SLOT;
use crate::store::{Service, Slot, Store, Volume};

/// Returns the slot of a service that has a single replica.
pub(crate) fn only_slot(store: &Store, service: &Service) -> Option<Slot> {
    let tasks = store.service_tasks(service.id).filter(|task| task.desired < TaskState::Remove);
    let current = tasks.max_by_key(|task| (task.is_live(), task.meta.created_version))?;
    is_pinning(service).then_some(current.slot)
}

/// Returns `volume`, a record of `original`, with each single replica's slot exchanged for the slot
/// that `new_slot` returns for the service's name, or else for the first.
pub(crate) fn apply(
    original: &Store,
    volume: &Volume,
    new_slot: impl Fn(&str) -> Option<Slot>,
) -> Volume {
    let mut renumbered = volume.clone();
    for entry in renumbered.anonymous_mounts.iter_mut().filter(|_| volume.is_anonymous()) {
        let service = original.service_by_name(&entry.service);
        let Some(from) = service.and_then(|service| only_slot(original, service)) else { continue };
        let to = new_slot(&entry.service).unwrap_or(FIRST_SLOT);

        // The volume that a scale-down has left in the new slot makes way.
        let slot = match Slot(entry.slot) {
            slot if slot == from => to,
            slot if slot == to => from,
            slot => slot,
        };
        entry.slot = slot.0;
        renumbered.slot = Some(slot);
    }
    renumbered
}
