//! Determines which volumes are used together, and by which services and tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::TaskId;

use super::anonymous;
use crate::store::{Service, Store, Task, Volume};

/// Returns the services that use any of the volumes.
pub(crate) fn services<'a>(
    store: &'a Store,
    volumes: &'a [Arc<Volume>],
) -> impl Iterator<Item = &'a Arc<Service>> {
    let names: BTreeSet<&str> = volumes.iter().flat_map(|volume| volume.services()).collect();
    let services = names.into_iter().filter_map(|name| store.service_by_name(name));
    services.filter(|service| !service.removing)
}

/// Returns the tasks of `service` whose slots use any of the volumes, including terminated tasks.
pub(crate) fn tasks<'a>(
    store: &'a Store,
    service: &'a Service,
    volumes: &'a [Arc<Volume>],
) -> impl Iterator<Item = &'a Arc<Task>> {
    store.service_tasks(service.id).filter(|task| {
        volumes.iter().any(|volume| {
            volume.slot.is_none_or(|slot| slot == task.slot)
                && volume.services().any(|name| name == service.spec.name)
        })
    })
}

/// Returns `volumes` followed by the volumes and host paths that must be on the same node.
pub(crate) fn closure(store: &Store, volumes: &[Arc<Volume>]) -> Vec<Arc<Volume>> {
    let mut group = volumes.to_vec();
    let Some(node) = volumes.iter().find_map(|volume| volume.node) else { return group };
    let mut others: Vec<&Arc<Volume>> = store.node_volumes(node).collect();
    others.retain(|other| {
        other.node == Some(node) && group.iter().all(|member| member.id != other.id)
    });
    // A task on another node creates an empty anonymous volume again.
    let is_replaceable =
        |other: &Volume| other.is_anonymous() && !anonymous::has_data(store, other);
    others.retain(|other| !other.storage.backup_only && !is_replaceable(other));

    let mut next = 0;
    while let Some(member) = group.get(next).cloned() {
        group.extend(others.extract_if(.., |other| are_tied(store, &member, other)).cloned());
        next += 1;
    }
    group
}

/// Returns whether one task, or two co-located tasks, use both volumes.
pub(crate) fn are_tied(store: &Store, a: &Volume, b: &Volume) -> bool {
    let services = |volume: &Volume| -> BTreeSet<&str> {
        let users = volume.services().filter_map(|name| store.service_by_name(name));
        let users = users.filter(|service| !service.is_global());
        users.flat_map(|service| providers(service).chain([service.spec.name.as_str()])).collect()
    };
    a.slot.zip(b.slot).is_none_or(|(a, b)| a == b) && !services(a).is_disjoint(&services(b))
}

/// Returns the services whose namespaces or volumes `service` shares.
pub(crate) fn providers(service: &Service) -> impl Iterator<Item = &str> {
    service.spec.task.iter().flat_map(|spec| spec.colocated_services())
}

/// Returns the tasks that may have the current copy of any of the volumes mounted, with that volume.
pub(crate) fn users<'a>(
    store: &'a Store,
    volumes: &'a [Arc<Volume>],
) -> BTreeMap<TaskId, (&'a Arc<Task>, &'a Arc<Volume>)> {
    let mut users = BTreeMap::new();
    for volume in volumes {
        users.extend(store.volume_tasks(volume.id).map(|task| (task.id, (task, volume))));
        // With `volumes_from`, a task mounts the volumes of another service.
        let neighbors = volume.node.into_iter().flat_map(|node| store.node_tasks(node));
        for task in neighbors.filter(|task| task.holds_resources()) {
            let mut providers = task.spec.volumes_from.iter();
            if providers.any(|from| volume.services().any(|service| service == from.service)) {
                users.insert(task.id, (task, volume));
            }
        }
    }

    users.retain(|_, (task, volume)| task.is_live() || task.node == volume.node);
    users
}
