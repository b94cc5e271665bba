//! Relates the records of anonymous volumes to the slots that use them.
//!
//! An anonymous volume has an ordinary record under its generated name. No spec mentions that name, so
//! the record lists its slot in an [`AnonymousMount`]. A named volume that takes over the data gets such
//! an entry too, so that the slot still finds the data after a rollback.

pub(crate) mod recorder;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::v1::{AnonymousMount, Mount, TaskSpec, VolumeState};
use shoal_proto::volume::target_hash;

use super::mounts;
use crate::store::{Service, ServiceMode, Slot, Store, Task, Volume};

/// A record with its entry for one slot.
pub(crate) type SlotVolume<'a> = (&'a Arc<Volume>, &'a AnonymousMount);

/// Returns the name of the service's stack, or an empty string.
pub(crate) fn stack_name<'a>(store: &'a Store, service: &Service) -> &'a str {
    service.stack.and_then(|id| store.stack(id)).map_or("", |stack| &stack.spec.name)
}

/// Returns whether `entry` is for `service`, or for a removed service in whose place it was deployed.
pub(crate) fn belongs_to(store: &Store, entry: &AnonymousMount, service: &Service) -> bool {
    match entry.service_id.parse().ok().and_then(|id| store.service(id)) {
        Some(owner) => owner.id == service.id,
        None => entry.service == service.spec.name && entry.stack == stack_name(store, service),
    }
}

/// Returns the records that have an entry for `service`, with that entry.
pub(crate) fn of_service<'a>(
    store: &'a Store,
    service: &'a Service,
) -> impl Iterator<Item = SlotVolume<'a>> {
    let records = store.service_volumes(&service.spec.name);
    let entries =
        records.flat_map(|volume| volume.anonymous_mounts.iter().map(move |entry| (volume, entry)));
    entries.filter(move |(_, entry)| belongs_to(store, entry, service))
}

/// Returns the anonymous volumes that the slots of `service` mount and have written to.
pub(crate) fn written<'a>(
    store: &'a Store,
    service: &'a Service,
) -> impl Iterator<Item = SlotVolume<'a>> {
    of_service(store, service).filter(|(volume, entry)| {
        volume.is_anonymous() && !entry.unmounted && has_data(store, volume)
    })
}

/// Returns the records for the next task of `slot`, at most one for each target.
pub(crate) fn of_slot<'a>(
    store: &'a Store,
    service: &'a Service,
    slot: Slot,
) -> Vec<SlotVolume<'a>> {
    let with_slot =
        |slot: u64| of_service(store, service).filter(move |(_, entry)| entry.slot == slot);
    let mut found: Vec<SlotVolume<'a>> = with_slot(slot.0).collect();

    // A recreated service starts with slot 1.
    if found.is_empty() && is_pinning(service) {
        let is_vacant =
            |slot: &u64| store.service_tasks(service.id).all(|task| task.slot.0 != *slot);
        let former = written(store, service).map(|(_, entry)| entry.slot).filter(is_vacant).min();
        found.extend(former.into_iter().flat_map(with_slot));
    }

    found.sort_by_key(|(volume, _)| Reverse(volume.meta.created_version));
    let mut seen = BTreeSet::new();
    found.retain(|(volume, _)| seen.insert(target_hash(&volume.name).unwrap_or(&volume.name)));
    found
}

/// Returns whether the tasks of `service` wait for their anonymous volumes. Several replicas are taken
/// to be interchangeable, and fail over.
pub(crate) fn is_pinning(service: &Service) -> bool {
    matches!(service.mode(), ServiceMode::Replicated(0 | 1))
}

/// Returns whether a task of `service` starts only with the written anonymous volumes of its slot.
/// That includes several replicas with mirrors, because a mirror comes back to such data.
pub(crate) fn waits_for_data(store: &Store, service: &Service) -> bool {
    is_pinning(service)
        || mounts::of_service(service).any(|mount| store.declared_mirror_bytes(&mount.source) > 0)
}

/// Returns whether written anonymous volumes keep `service` on their node.
pub(crate) fn is_pinned(store: &Store, service: &Service) -> bool {
    is_pinning(service) && written(store, service).next().is_some()
}

/// Returns whether an anonymous volume may have data that its slot needs.
pub(crate) fn has_data(store: &Store, volume: &Volume) -> bool {
    let node = volume.node.and_then(|id| store.node(id));
    // A record from a cluster backup does not know about later writes.
    let is_outdated = node.is_some_and(|node| node.description.volumes_outdated);
    volume.holds_data() || (is_outdated && volume.state == VolumeState::Ready)
}

/// Returns the record of the anonymous volume `name` of `task`.
pub(crate) fn record<'a>(store: &'a Store, task: &Task, name: &str) -> Option<&'a Arc<Volume>> {
    task.node.and_then(|node| store.volume_on(name, node)).or_else(|| store.volume_by_name(name))
}

/// Returns whether the task's node may have written data in the task's anonymous volumes.
pub(crate) fn task_has_data(store: &Store, task: &Task) -> bool {
    task.status.anonymous_volumes.iter().any(|name| match record(store, task, name) {
        Some(volume) => volume.node == task.node && has_data(store, volume),
        // A claim without a record means that the volume was deleted.
        None => task.volume_claims.iter().all(|claim| claim.name != *name),
    })
}

/// Returns the mount that `spec` has at the entry's target.
pub(crate) fn listed_mount<'a>(spec: &'a TaskSpec, entry: &AnonymousMount) -> Option<&'a Mount> {
    mounts::of_task(spec).find(|mount| Path::new(&mount.target) == Path::new(&entry.target))
}

/// Returns whether a task of `spec` is expected to mount the entry's volume. Only nodes know the
/// `VOLUME` paths of an image.
pub(crate) fn is_wanted(spec: &TaskSpec, entry: &AnonymousMount) -> bool {
    match listed_mount(spec, entry) {
        Some(mount) => mount.is_anonymous() && !mount.disposable,
        None => !entry.unmounted || entry.image == spec.container().image,
    }
}

/// Returns the mount of `spec` whose named volume will take over the data of the anonymous volume.
pub(crate) fn heir<'a>(
    store: &Store,
    service: &Service,
    spec: &'a TaskSpec,
    (volume, entry): SlotVolume<'_>,
) -> Option<&'a Mount> {
    if !volume.is_anonymous() || entry.unmounted {
        return None;
    }

    let is_vacant = |mount: &Mount| {
        let Some(name) = mounts::slot_source(store, service, mount, Slot(entry.slot)) else {
            return false;
        };
        let is_relevant = |node: Option<NodeId>| !volume.per_node || node == volume.node;
        let mut records = store.volumes_named(&name).filter(|record| is_relevant(record.node));
        let mut copies = store.copies(&name).filter(|(node, _)| is_relevant(Some(node.id)));
        records.all(|record| !record.holds_data() && !was_mounted_beside(record, volume, service))
            && copies.all(|(node, copy)| Some(node.id) == volume.node && copy.empty)
    };

    // The mount closest to the target hides the others.
    let mut candidates: Vec<&Mount> =
        mounts::of_task(spec).filter(|mount| mount.can_take_over(&entry.target)).collect();
    candidates.sort_by_key(|mount| mount.target.len().abs_diff(entry.target.len()));
    let mount = candidates.first().copied()?;
    let is_in_the_way = listed_mount(spec, entry).is_some_and(|listed| listed != mount)
        && Path::new(&entry.target).starts_with(&mount.target);
    let is_mirrored = store.declared_mirror_bytes(&mount.source) > 0;
    (!is_in_the_way && !is_mirrored && is_vacant(mount)).then_some(mount)
}

/// Returns whether `service` has been using the named volume and the anonymous volume side by side.
fn was_mounted_beside(named: &Volume, anonymous: &Volume, service: &Service) -> bool {
    named.user(&service.spec.name).is_some_and(|user| !user.former)
        && named.anonymous_mounts.iter().all(|entry| entry.takes_over != anonymous.name)
}

/// Describes how to let the users of an anonymous volume start without it from now on.
pub(crate) fn disposable_advice(volume: &Volume, quote: char) -> Option<String> {
    let entry = volume.anonymous_mounts.first().filter(|_| volume.is_anonymous())?;
    let target = match entry.target.as_str() {
        "" => "PATH".to_owned(),
        path if path
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte)) =>
        {
            path.to_owned()
        }
        path => format!("{path:?}"),
    };
    Some(format!(
        "for a cache, add {quote}- {{type: volume, target: {target}, x-shoal-disposable: true}}{quote} \
         to the service's volumes"
    ))
}
