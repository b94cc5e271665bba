//! The control loop that keeps volume records in step with node reports and services, and stops
//! tasks whose copy is no longer current.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::v1::{Mount, NodeState, TaskState, VolumeState, VolumeUser};
use shoal_proto::{Timestamp, VolumeId};

use super::placement::{is_unclaimed, newer_copy};
use super::{
    anonymous, copy_id, describe, device, diverged_copy, mirror_copy, mounts, user_images,
};
use crate::clock_random::Context;
use crate::store::{Changes, Event, Object, Service, ServiceMode, Slot, Store, Task, Volume};

/// Maximum length of a mount target that a node reports.
const MAX_TARGET_CHARS: usize = 4096;

/// Returns every record that exists or that a task claims.
pub(crate) fn all(store: &Store) -> impl Iterator<Item = VolumeId> {
    store.volumes().map(|volume| volume.id).chain(store.tasks().flat_map(|task| task.volumes()))
}

/// Adds the records that `event` may affect to `queue`.
pub(crate) fn enqueue(store: &Store, event: &Event, queue: &mut BTreeSet<VolumeId>) {
    if let Event::Put { old: Some(Object::Service(old)), new: Object::Service(new) } = event
        && (&old.spec, old.removing) == (&new.spec, new.removing)
    {
        return;
    }

    let id = |volume: &Arc<Volume>| volume.id;
    for object in event.objects() {
        match object {
            Object::Volume(volume) => {
                queue.insert(volume.id);
                let local = volume.node.map(|node| format!("{}@{node}", volume.name));
                queue.extend(local.and_then(|name| store.volume_by_name(&name)).map(id));
            }
            Object::Task(task) if event.progress().is_none() => queue.extend(task.volumes()),
            Object::Service(service) => {
                queue.extend(store.service_volumes(&service.spec.name).map(id))
            }
            Object::Node(node) => {
                queue.extend(store.node_volumes(node.id).map(id));
                let copies = node.description.volumes.values();
                queue.extend(copies.filter_map(|copy| copy_id::volume(&copy.copy_id)));
                if node.description.volumes_outdated && store.unreported_node().is_none() {
                    queue.extend(store.volumes().map(id));
                }
            }
            _ => {}
        }
    }
}

/// Returns when to reconcile a record again, even if nothing changes.
pub(crate) fn due_at(store: &Store, id: VolumeId, now: SystemTime) -> Option<SystemTime> {
    let volume = store.volume(id)?;
    let awaited = volume
        .stale_copies
        .iter()
        .filter_map(|stale| diverged_copy::awaited_until(store, volume, stale, now));
    awaited.chain(volume.result_kept_until(now)).min()
}

/// Reconciles one record, which may have been deleted.
pub(crate) fn run(store: &Store, id: VolumeId, context: &mut Context<'_>, changes: &mut Changes) {
    stop_outdated_tasks(store, id, context, changes);
    let Some(old) = store.volume(id) else { return };
    stop_stranded_providers(store, old, context, changes);
    // The storage loop maintains these records, except for those that a failed restore has left.
    let is_leftover = old.is_unwritten() && old.running_operation().is_none();
    if old.storage.backup_only && !is_leftover {
        return;
    }

    let mut volume = (**old).clone();
    for user in &mut volume.users {
        user.former = !is_mounted(store, old, user);
    }
    user_images::observe(store, &mut volume);
    observe_current_copy(store, &mut volume);
    device::follow_size(store, &mut volume, context);
    mirror_copy::observe(store, &mut volume);
    date_stale_copies(&mut volume);
    observe_stale_copies(store, &mut volume, context.now);

    if is_forgotten(store, &volume) {
        return changes.delete(&Object::Volume(Arc::clone(old)));
    }

    let is_unused = volume.running_operation().is_none()
        && volume.result_kept_until(context.now).is_none()
        && volume.services().next().is_none()
        && store.volume_tasks(id).next().is_none();
    if is_unused && volume.state == VolumeState::Removed && volume.mirror.is_none() {
        volume.detach(VolumeState::New, context);
    }

    // A replicated service's volume of the same name has been moved to this node.
    let on_node = volume.node.and_then(|node| store.volume_on(&volume.name, node));
    let is_displaced = on_node.is_some_and(|other| other.id != id);
    // Data on the volume's own node is not listed as stale, because the next task replaces it.
    let own_copy = volume.node.and_then(|node| store.node(node)?.copy(&volume.name));
    let has_no_copies =
        own_copy.is_none() && volume.stale_copies.is_empty() && store.unreported_node().is_none();
    let is_obsolete = is_unused && volume.is_unwritten() && has_no_copies;

    if is_displaced || is_obsolete {
        changes.delete(&Object::Volume(Arc::clone(old)));
    } else if volume != **old {
        changes.update(context, volume);
    }
}

/// Returns whether the record of an anonymous volume has no data to account for. No later service can
/// ask for its name.
fn is_forgotten(store: &Store, volume: &Volume) -> bool {
    let is_named_by_a_spec = volume.services().any(|name| {
        let service = store.service_by_name(name);
        service.is_some_and(|service| {
            mounts::of_service(service).any(|mount| mount.source == volume.name)
        })
    });
    if !volume.is_anonymous() || is_named_by_a_spec || volume.running_operation().is_some() {
        return false;
    }

    let node = volume.node.and_then(|id| store.node(id));
    let is_awaited = volume.anonymous_mounts.iter().any(|entry| !entry.unmounted)
        && !volume.per_node
        && volume.holds_data();
    match (volume.state, node) {
        (VolumeState::Removed, _) => {
            let is_missed = |service: &Arc<Service>| {
                volume.backup.unrestored
                    || (is_awaited && anonymous::waits_for_data(store, service))
            };
            !volume.services().filter_map(|name| store.service_by_name(name)).any(is_missed)
        }
        (VolumeState::New | VolumeState::Reset, _) => false,
        // A recovery removes the lost nodes before it restores their volumes.
        (_, None) => !is_awaited && !store.is_paused() && !store.holds_tasks(),
        (VolumeState::Adopting, Some(node)) => {
            node.status.state() == NodeState::Ready
                && node.copy(&volume.name).is_none()
                && store.volume_tasks(volume.id).next().is_none()
        }
        (VolumeState::Ready, Some(_)) => false,
    }
}

fn stop_outdated_tasks(store: &Store, id: VolumeId, context: &Context<'_>, changes: &mut Changes) {
    let current = store.volume(id).map(|volume| &volume.copy_id);
    let volume_id = id.to_string();
    for task in store.volume_tasks(id).filter(|task| task.is_live()) {
        let mut claims = task.volume_claims.iter().filter(|claim| claim.volume_id == volume_id);
        if let Some(claim) = claims.find(|claim| Some(&claim.copy_id) != current) {
            let stop_reason = format!("{} was replaced by another copy", describe(&claim.name));
            let desired = TaskState::Shutdown;
            changes.update(context, Task { desired, stop_reason, ..(**task).clone() });
        }
    }
}

/// Stops the tasks on a mirror's former primary whose namespaces or volumes its users share. The
/// users cannot start until those tasks have followed the mirror.
fn stop_stranded_providers(
    store: &Store,
    volume: &Volume,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let Some(standby) = volume.standby() else { return };

    let mut pending = Vec::from_iter(volume.services());
    let mut providers = BTreeSet::new();
    while let Some(name) = pending.pop() {
        let named =
            store.service_by_name(name).map(|service| service.spec.task().colocated_services());
        pending.extend(named.into_iter().flatten().filter(|name| providers.insert(*name)));
    }

    let providers = providers.into_iter().filter_map(|name| store.service_by_name(name));
    let single = providers.filter(|service| service.mode() == ServiceMode::Replicated(1));
    for task in single.flat_map(|service| store.service_tasks(service.id)) {
        let has_listed_claims = task.volume_claims.iter().any(|claim| !claim.implicit);
        if task.node == Some(standby) && task.is_live() && !has_listed_claims {
            let stop_reason = format!("{volume} has moved to {}", volume.node_name);
            let desired = TaskState::Shutdown;
            changes.update(context, Task { desired, stop_reason, ..(**task).clone() });
        }
    }
}

/// Returns whether the user's service exists and mounts the volume.
fn is_mounted(store: &Store, volume: &Volume, user: &VolumeUser) -> bool {
    let service = store.service_by_name(&user.service).filter(|service| !service.removing);
    let Some(service) = service else { return false };
    let mut entries = volume.anonymous_mounts.iter();
    if entries.any(|entry| !entry.unmounted && anonymous::belongs_to(store, entry, service)) {
        return true;
    }

    let slot = user.slots.first().copied().map_or(mounts::FIRST_SLOT, Slot);
    let overlaps = |mount: &Mount| {
        let source = mounts::source(service, mount, slot);
        source.is_some_and(|source| mounts::overlap(&source, &volume.name))
    };
    // The cheap comparison almost always succeeds, and each of the service's mounts has a record.
    let all = || mounts::of_service(service);
    all().any(|mount| mount.source == volume.source && mount.is_node_local())
        || all().any(|mount| mount.is_node_local() && overlaps(mount))
}

/// Applies the report of the record's own node. No other node can change the state.
fn observe_current_copy(store: &Store, volume: &mut Volume) {
    let Some(node) = volume.node.and_then(|node| store.node(node)) else { return };
    volume.node_name.clone_from(&node.spec.name);
    let copy = node.description.volumes.get(&volume.name);
    let Some(copy) = copy.filter(|copy| copy.copy_id == volume.copy_id && !copy.stale) else {
        return;
    };
    // A tombstone does not say what was deleted.
    if !copy.removed {
        volume.empty = copy.empty;
    }
    if !copy.anonymous_target.is_empty() {
        observe_target(volume, &copy.anonymous_target);
    }

    // After a restore, the volume may since have been created and used on another node.
    let may_be_elsewhere = || {
        let is_unknown = store.unreported_node().is_some() && !volume.per_node;

        (is_unknown && volume.is_unwritten()) || newer_copy(store, volume).is_some()
    };
    if copy.removed {
        volume.state = VolumeState::Removed;
    } else if volume.state != VolumeState::Ready && !may_be_elsewhere() {
        // The node has kept a plain volume that was created by hand after the task was scheduled.
        if volume.state == VolumeState::New && copy.mirror.is_none() {
            volume.mirror = None;
        }
        volume.state = VolumeState::Ready;
    }
}

/// Fills in the mount target of an anonymous volume, which a task's status lacks.
fn observe_target(volume: &mut Volume, reported: &str) {
    let entries = volume.anonymous_mounts.iter_mut().map(|entry| &mut entry.target);
    let users = volume.users.iter_mut().map(|user| &mut user.target);
    for target in entries.chain(users).filter(|target| target.is_empty()) {
        *target = reported.chars().filter(|c| !c.is_control()).take(MAX_TARGET_CHARS).collect();
    }
}

/// Records when the previous copy was superseded, which is when the current copy was created.
fn date_stale_copies(volume: &mut Volume) {
    // A generation is normally the creation time in milliseconds.
    let seconds = (copy_id::generation(&volume.copy_id) / 1000).cast_signed();
    let superseded = volume.stale_copies.iter_mut();
    let superseded =
        superseded.filter(|stale| copy_id::supersedes(&volume.copy_id, &stale.copy_id));
    if let Some(previous) = superseded.max_by_key(|stale| copy_id::generation(&stale.copy_id)) {
        // A node can inflate the generation.
        let seconds = seconds.min(volume.meta.updated_at.seconds);
        previous.superseded_at.get_or_insert(Timestamp { seconds, nanos: 0 });
    }
}

/// Drops the stale copies that were deleted, and lists older copies that have appeared, for example
/// on a host that has rejoined.
fn observe_stale_copies(store: &Store, volume: &mut Volume, now: SystemTime) {
    let mut awaited = volume.stale_copies.clone();
    awaited.retain(|stale| diverged_copy::awaited_until(store, volume, stale, now).is_some());
    let name = volume.name.clone();
    volume.stale_copies.retain(|stale| {
        let node = stale.node_id.parse().ok().and_then(|id| store.node(id));
        let Some(node) = node.filter(|node| node.status.state() == NodeState::Ready) else {
            return true;
        };
        awaited.contains(stale)
            || node.copy(&name).is_some_and(|copy| copy.copy_id == stale.copy_id)
    });

    if volume.per_node {
        return;
    }
    for (node, copy) in store.copies(&name) {
        // A reset also rejects the copies that nodes had not reported since a restore.
        let is_rejected = volume.state == VolumeState::Reset
            && !volume.is_path()
            && (1..copy_id::generation(&volume.copy_id))
                .contains(&copy_id::generation(&copy.copy_id))
            && is_unclaimed(store, volume, node.id);
        // A former standby has the identity that was current when it was replaced.
        let was_standby = copy.stale && copy.mirror.is_some() && copy.copy_id == volume.copy_id;
        let is_stale =
            is_rejected || was_standby || copy_id::supersedes(&volume.copy_id, &copy.copy_id);

        let is_awaited = awaited.iter().any(|stale| stale.node_id == node.id.to_string());
        if !volume.has_role_on(node.id) && is_stale && !is_awaited {
            volume.add_stale(node, &copy.copy_id);
        }
    }
}
