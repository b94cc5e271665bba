//! Placement for the volumes that a slot uses without naming them. See [`crate::volume::anonymous`].

use std::collections::BTreeSet;

use shoal_proto::v1::{AnonymousMount, NodeAvailability, NodeState, VolumeState};

use super::{Request, Requirement, Unavailable, require_record};
use crate::rules::cutover;
use crate::rules::placement::PlacementRules;
use crate::store::{Task, Volume};
use crate::volume::anonymous::{self, SlotVolume, has_data, is_wanted, waits_for_data};

/// Adds the slot's anonymous volumes to `all`, the requirements of the mounts that the task lists.
pub(super) fn add(
    request: &Request<'_>,
    task: &Task,
    all: &mut Vec<Requirement>,
) -> Result<(), Unavailable> {
    let Request { store, service, spec, .. } = *request;
    let is_migrating = cutover::of(store, service).is_some();
    for (volume, entry) in request.slot_volumes() {
        // A migration brings its own data. That of a removed service of the same name stays unused.
        if is_migrating && entry.service_id != service.id.to_string() {
            continue;
        }

        let heir = anonymous::heir(store, service, spec, (volume, entry));
        let heir = heir.and_then(|mount| all.iter_mut().find(|own| own.target == mount.target));
        let is_needed = (heir.is_some() && has_data(store, volume))
            || (is_wanted(spec, entry) && request.needs(task, volume, entry));

        // Even an empty volume may get data while its task stops.
        if let Some(heir) = heir {
            heir.takes_over = Some(AnonymousMount {
                slot: request.slot.0,
                target: heir.target.clone(),
                unmounted: true,
                takes_over: volume.name.clone(),
                ..entry.clone()
            });
        }
        if !is_needed || all.iter().any(|listed| listed.name == volume.name) {
            continue;
        }

        let mut requirement = Requirement {
            name: volume.name.clone(),
            is_tracked: true,
            is_implicit: true,
            slot: volume.slot.map(|_| request.slot),
            source: volume.source.clone(),
            target: entry.target.clone(),
            ..Requirement::default()
        };
        require_record(store, volume, &mut requirement)?;
        request.check_filled(&requirement)?;
        all.push(requirement);
    }
    Ok(())
}

impl<'a> Request<'a> {
    fn slot_volumes(&self) -> Vec<SlotVolume<'a>> {
        if self.service.is_job() {
            return Vec::new();
        }
        let Some(node) = self.pinned_node else {
            return anonymous::of_slot(self.store, self.service, self.slot);
        };

        // The slots of a global service get new numbers when it is deployed again.
        let mut targets = BTreeSet::new();
        let all = anonymous::of_service(self.store, self.service);
        all.filter(|(volume, entry)| volume.node == Some(node) && targets.insert(&entry.target))
            .collect()
    }

    /// Returns whether the task must have the volume, rather than inherit it if it happens to stay.
    fn needs(&self, task: &Task, volume: &Volume, entry: &AnonymousMount) -> bool {
        let store = self.store;
        if !volume.is_anonymous() {
            // No container has used a new volume, so the data is still in the anonymous volume.
            return volume.state != VolumeState::New;
        }
        if volume.is_unwritten() || volume.held_by().is_some() || volume.backup.unrestored {
            return true;
        }

        let node = volume.node.and_then(|id| store.node(id));
        let ready = node.filter(|node| node.status.state() == NodeState::Ready);
        // The task that reported the volume may have failed before it was created.
        let is_unconfirmed = volume.state == VolumeState::Adopting
            && ready.is_some_and(|node| node.copy(&volume.name).is_none());
        if !has_data(store, volume) || is_unconfirmed {
            return false;
        }

        let constraints = &self.spec.placement().constraints;
        let is_excluded = node.is_some_and(|node| {
            PlacementRules::from_constraints(constraints).violation(node).is_some()
        });
        if waits_for_data(store, self.service) {
            // A deploy has consent to change the constraints so that the task leaves its data.
            let has_consent = entry.service_id == self.service.id.to_string()
                && entry.constraints != *constraints;
            return !(is_excluded && has_consent);
        }

        // Other tasks fail over. They follow only a volume that was moved, restored or left to them.
        let mut earlier = task.predecessors.iter().filter_map(|earlier| store.task(earlier.task));
        let is_inherited = earlier.any(|earlier| {
            earlier.node == volume.node && earlier.status.anonymous_volumes.contains(&volume.name)
        });
        let is_usable = ready.is_some_and(|node| {
            node.spec.availability() == NodeAvailability::Active
                && node.copy(&volume.name).is_some_and(|copy| copy.copy_id == volume.copy_id)
        });
        !is_inherited && is_usable && !is_excluded
    }
}
