//! The control loop that records the anonymous volumes that tasks report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::v1::{AnonymousMount, TaskState, VolumeClaim, VolumeState};
use shoal_proto::volume::{anonymous_creator, target_hash};
use shoal_proto::{ServiceId, VolumeId};

use super::{belongs_to, has_data, listed_mount, of_service, record, stack_name};
use crate::clock_random::Context;
use crate::store::{Changes, Event, Object, Service, Slot, Store, Task, Volume, cluster_protocol};

/// The first protocol version whose managers store [`AnonymousMount`]s.
const FIRST_PROTOCOL: u32 = 12;

/// Returns whether anonymous volumes get records. Without one, nothing keeps a task with its data.
pub(crate) fn is_active(store: &Store) -> bool {
    cluster_protocol(store) >= FIRST_PROTOCOL
}

/// Adds the services whose records `event` may affect to `queue`.
pub(crate) fn enqueue(store: &Store, event: &Event, queue: &mut BTreeSet<ServiceId>) {
    let Event::Put { old, new } = event else { return };
    match (old, new) {
        (old, Object::Task(task)) => {
            let is_unchanged = matches!(old, Some(Object::Task(old))
                if old.status.anonymous_volumes == task.status.anonymous_volumes
                    && old.state() == task.state()
                    && old.desired == task.desired);
            let has_records = || store.service_volumes(&task.service_name).next().is_some();
            if !is_unchanged && (task.has_anonymous_volumes() || has_records()) {
                queue.insert(task.service);
            }
        }
        (Some(Object::Service(old)), Object::Service(new))
            if (&old.spec.name, old.stack) != (&new.spec.name, new.stack) =>
        {
            queue.insert(new.id);
        }
        (Some(Object::Cluster(old)), Object::Cluster(new))
            if old.state.protocol != new.state.protocol =>
        {
            queue.extend(store.services().map(|service| service.id));
        }
        _ => {}
    }
}

/// Brings the records of a service's anonymous volumes up to date with its slots' current tasks.
pub(crate) fn run(store: &Store, id: ServiceId, context: &mut Context<'_>, changes: &mut Changes) {
    // The volumes of a job belong to one run.
    let Some(service) = store.service(id).filter(|service| !service.is_job()) else { return };
    if !is_active(store) {
        return;
    }

    let current = current_tasks(store, service);
    let mut records = existing_records(store, service);
    for volume in records.values_mut() {
        update_entries(store, service, &current, volume);
    }

    let mut tasks = Vec::new();
    for task in current.values() {
        let mut claims = task.volume_claims.clone();
        for name in &task.status.anonymous_volumes {
            let Some(id) = find_or_create(store, task, name, &mut records, context) else {
                continue;
            };
            let Some(volume) = records.get_mut(&id) else { continue };
            mark_mounted(store, service, task, volume);
            if claims.iter().all(|claim| claim.name != *name) {
                claims.push(claim(volume));
            }
        }
        if claims != task.volume_claims {
            tasks.push(Task { volume_claims: claims, ..(***task).clone() });
        }
    }

    for volume in records.into_values() {
        if store.volume(volume.id).is_none_or(|old| **old != volume) {
            changes.put(context, volume);
        }
    }
    for task in tasks {
        changes.update(context, task);
    }
}

/// Returns the task of each slot whose volumes the slot continues with.
fn current_tasks<'a>(store: &'a Store, service: &Service) -> BTreeMap<Slot, &'a Arc<Task>> {
    let rank = |task: &Task| (task.is_live(), task.order());
    let mut current: BTreeMap<Slot, &Arc<Task>> = BTreeMap::new();
    for task in store.service_tasks(service.id) {
        // A task that could not start may have dropped its volumes from its status.
        let has_started = task.has_anonymous_volumes()
            || matches!(task.state(), TaskState::Running | TaskState::Complete);
        let is_kept = !task.storage_superseded && task.desired < TaskState::Remove;
        if task.had_container() && has_started && is_kept {
            let best = current.entry(task.slot).or_insert(task);
            if rank(task) > rank(best) {
                *best = task;
            }
        }
    }
    current
}

/// Returns the records with an entry for `service`. Only claims lead to those of a renamed service.
fn existing_records(store: &Store, service: &Service) -> BTreeMap<VolumeId, Volume> {
    let claimed = store.service_tasks(service.id).flat_map(|task| task.volumes());
    let claimed = claimed.filter_map(|id| store.volume(id)).filter(|volume| {
        volume.anonymous_mounts.iter().any(|entry| belongs_to(store, entry, service))
    });

    let mut records = BTreeMap::new();
    for volume in of_service(store, service).map(|(volume, _)| volume).chain(claimed) {
        records.entry(volume.id).or_insert_with(|| (**volume).clone());
    }
    records
}

/// Follows a rename, and updates or drops the entries that the current tasks do not report.
fn update_entries(
    store: &Store,
    service: &Service,
    current: &BTreeMap<Slot, &Arc<Task>>,
    volume: &mut Volume,
) {
    for mut entry in std::mem::take(&mut volume.anonymous_mounts) {
        if belongs_to(store, &entry, service) {
            stack_name(store, service).clone_into(&mut entry.stack);
            if entry.service != service.spec.name {
                entry.service.clone_from(&service.spec.name);
                volume.add_user(&entry.service, Some(Slot(entry.slot)), &entry.target);
            }

            let task = current.get(&Slot(entry.slot));
            if task.is_some_and(|task| !follow_task(store, task, volume, &mut entry)) {
                continue;
            }
        }
        volume.anonymous_mounts.push(entry);
    }
}

/// Updates `entry` from the slot's current task. Returns `false` if the slot has left the volume.
fn follow_task(store: &Store, task: &Task, volume: &Volume, entry: &mut AnonymousMount) -> bool {
    if !volume.is_anonymous() {
        let is_claimed =
            task.volume_claims.iter().any(|claim| claim.implicit && claim.name == volume.name);
        entry.unmounted = !is_claimed;
        // Another source at the target has ended the use of the data.
        return listed_mount(&task.spec, entry)
            .is_none_or(|mount| mount.is_anonymous() || mount.source == volume.source);
    }

    // A restore creates a record for the tasks to come.
    let is_awaited = volume.is_unwritten()
        || volume.backup.unrestored
        || volume.running_operation().is_some()
        || volume.meta.created_version > task.meta.created_version;
    let names = &task.status.anonymous_volumes;
    if is_awaited || names.contains(&volume.name) {
        return true;
    }

    entry.unmounted = true;
    let is_replaced = names.iter().any(|name| target_hash(name) == target_hash(&volume.name));
    !is_replaced && has_data(store, volume)
}

/// Adds the record of the task's volume `name` to `records`. Returns `None` if the task does not have
/// the current copy.
fn find_or_create(
    store: &Store,
    task: &Task,
    name: &str,
    records: &mut BTreeMap<VolumeId, Volume>,
    context: &mut Context<'_>,
) -> Option<VolumeId> {
    // A node must not be able to claim a named volume.
    anonymous_creator(name)?;
    let node = store.node(task.node?)?;
    let claim = task.volume_claims.iter().find(|claim| claim.name == name);

    if let Some(known) = record(store, task, name) {
        let is_current = known.node == task.node
            && known.state != VolumeState::Removed
            && claim.is_none_or(|claim| claim.copy_id == known.copy_id);
        return is_current.then(|| records.entry(known.id).or_insert_with(|| (**known).clone()).id);
    }
    if claim.is_some() || records.values().any(|volume| volume.name == name) {
        return None;
    }

    let per_node = task.pinned_node.is_some();
    let mut volume = Volume { per_node, ..Volume::new(name, context) };
    volume.relocate(node, volume.next_copy_id(node, context), VolumeState::Adopting);
    Some(records.entry(volume.id).or_insert(volume).id)
}

/// Records that `task` mounts the anonymous volume.
fn mark_mounted(store: &Store, service: &Service, task: &Task, volume: &mut Volume) {
    let target = volume.anonymous_mounts.first().map(|entry| entry.target.clone());
    let target = target.or_else(|| Some(volume.users.first()?.target.clone())).unwrap_or_default();
    volume.slot = Some(task.slot);
    volume.add_user(&service.spec.name, Some(task.slot), &target);
    volume.anonymous_mounts = vec![AnonymousMount {
        service: service.spec.name.clone(),
        service_id: service.id.to_string(),
        stack: stack_name(store, service).to_owned(),
        slot: task.slot.0,
        target,
        unmounted: false,
        image: task.spec.container().image.clone(),
        constraints: task.spec.placement().constraints.clone(),
        takes_over: String::new(),
    }];
}

fn claim(volume: &Volume) -> VolumeClaim {
    let entry = volume.anonymous_mounts.first();
    VolumeClaim {
        target: entry.map(|entry| entry.target.clone()).unwrap_or_default(),
        name: volume.name.clone(),
        volume_id: volume.id.to_string(),
        copy_id: volume.copy_id.clone(),
        implicit: true,
        takes_over: String::new(),
    }
}
