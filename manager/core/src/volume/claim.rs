//! Creates or updates the record of a mount when its task is assigned to a node.

use std::sync::Arc;

use shoal_proto::v1::{VolumeClaim, VolumeState, VolumeStorage};

use super::copy_id;
use super::device::new_device;
use super::placement::Requirement;
use crate::clock_random::Context;
use crate::store::{Changes, Node, Object, Store, Task, Volume};

/// Returns whether `node` has data under `name` that a new record may start with: data that is
/// neither stale nor an unconfirmed attempt to create the volume.
pub(super) fn is_adoptable(store: &Store, name: &str, node: &Node) -> bool {
    let Some(copy) = node.copy(name).filter(|copy| !copy.stale) else { return false };
    store.volume_by_name(name).is_none_or(|record| {
        !record.lists_as_stale(node.id, &copy.copy_id)
            && copy_id::volume(&copy.copy_id) != Some(record.id)
    })
}

/// Records that `task` uses the data on `node`, which `requirement` must allow. Returns the task's
/// claim, or `None` if the data needs no record.
pub(crate) fn claim(
    store: &Store,
    requirement: &Requirement,
    (task, node): (&Task, &Node),
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<VolumeClaim> {
    if !requirement.is_tracked {
        return None;
    }
    let Requirement { name, target, .. } = requirement;

    let followed = requirement.record.and_then(|id| store.volume(id));
    let old = store.volume_on(name, node.id).or(followed);
    let old = old.or_else(|| store.volume_by_name(name).filter(|old| old.storage.backup_only));
    let mut volume = match old {
        Some(old) if old.storage.backup_only => from_backup_record(old),
        Some(old) => (**old).clone(),
        None => Volume { per_node: true, ..Volume::new(name, context) },
    };

    // Another service already has data here, which takes the place of the unwritten record.
    if let Some(unwritten) = followed.filter(|followed| followed.id != volume.id) {
        volume.replicas = unwritten.replicas;
        changes.delete(&Object::Volume(Arc::clone(unwritten)));
    }

    volume.per_node &= task.pinned_node.is_some();
    volume.mirror_bytes = volume.mirror_bytes.max(store.declared_mirror_bytes(&requirement.source));
    if volume.node != Some(node.id) {
        place_on(store, &mut volume, name, node, context);
    }

    if volume.services().all(|service| *service == *task.service_name) {
        volume.source.clone_from(&requirement.source);
        volume.slot = requirement.slot;
    }
    // Jobs number their slots without bound.
    let slot = if task.job_iteration == 0 { Some(task.slot) } else { requirement.slot };
    volume.add_user(&task.service_name, slot, target);
    if let Some(entry) = &requirement.takes_over {
        let entries = &mut volume.anonymous_mounts;
        entries.retain(|other| (&other.service, other.slot) != (&entry.service, entry.slot));
        entries.push(entry.clone());
    }

    let mut entries = volume.anonymous_mounts.iter();
    let entry =
        entries.find(|entry| entry.service == *task.service_name && entry.slot == task.slot.0);
    let claim = VolumeClaim {
        target: target.clone(),
        name: name.clone(),
        volume_id: volume.id.to_string(),
        copy_id: volume.copy_id.clone(),
        implicit: requirement.is_implicit,
        takes_over: entry.map(|entry| entry.takes_over.clone()).unwrap_or_default(),
    };
    if old.is_none_or(|old| **old != volume) {
        changes.put(context, volume);
    }
    Some(claim)
}

/// Converts a record that existed only for backups. Its mount has become writable or local, so the
/// data needs an identity from now on.
pub(crate) fn from_backup_record(old: &Volume) -> Volume {
    let repository_name = old.storage.repository_name.clone();
    let storage = VolumeStorage { repository_name, ..VolumeStorage::default() };
    Volume { storage, node: None, state: VolumeState::New, per_node: true, ..old.clone() }
}

/// Gives the volume a new copy on `node`, which starts with the data under `name` if it may.
fn place_on(
    store: &Store,
    volume: &mut Volume,
    name: &str,
    node: &Node,
    context: &mut Context<'_>,
) {
    let adopts =
        volume.state == VolumeState::New && !volume.is_path() && is_adoptable(store, name, node);
    let state = if adopts { VolumeState::Adopting } else { volume.state };
    volume.relocate(node, volume.next_copy_id(node, context), state);

    volume.mirror = match volume.is_unwritten() {
        true => new_device(volume, node, context),
        false => None,
    };
}
