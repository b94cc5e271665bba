//! Creates the records of a clone's volumes, and starts the operations that fill them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::v1::{AnonymousMount, BackupJob, Mount, MountType, VolumeState};
use shoal_proto::volume::{SINGLE_FILE, TARGET_HASH_LEN, target_hash};
use shoal_proto::{NodeId, TaskId, stable_hash};

use super::{CloneError, Original};
use crate::backup_policy;
use crate::clock_random::Context;
use crate::deploy::CloneNames;
use crate::restore::volume_restore::{self, Fill};
use crate::rules::lookup;
use crate::store::{Changes, Object, Service, Store, Volume};
use crate::volume::mounts::{self, FIRST_SLOT};
use crate::volume::{describe, renumbering};
use crate::volume_operation::{self, start_copy};

/// A record of the original, and the record of its copy.
pub(super) type Pair = (Arc<Volume>, Volume);

impl Original<'_> {
    /// Returns the records of a mount: one, or one for each slot or node.
    pub(super) fn records(&self, service: &Service, mount: &Mount) -> Vec<&Arc<Volume>> {
        let name = mounts::source(service, mount, FIRST_SLOT).filter(|_| mount.is_node_local());
        let Some(name) = name else { return Vec::new() };
        let used = self.store.service_volumes(&service.spec.name).filter(|record| {
            (record.name == name || record.source == mount.source)
                && record.services().any(|user| user == service.spec.name)
        });
        // A service that has not run yet, such as a cron job, is not a user, so look up by name.
        let unused = match self.store.host(&mount.node_id) {
            Some(node) => self.store.volume_on(&name, node.id),
            None => self.store.volume_by_name(&name),
        };
        let mut all: Vec<_> = used.collect();
        if all.is_empty() {
            all.extend(unused);
        }
        all.retain(|record| !record.storage.backup_only);
        all
    }

    /// Returns the job that restores `record` from the backup, if the clone is from a backup.
    fn job(&self, record: &Volume) -> Option<&BackupJob> {
        self.backup?
            .volumes
            .iter()
            .find(|saved| saved.volume.id == record.id)
            .map(|saved| &saved.job)
    }

    /// Returns whether the clone must receive the data of `record`.
    pub(super) fn has_data(&self, record: &Volume) -> bool {
        match self.backup {
            Some(point) => {
                let is_expected =
                    backup_policy::has_policy(self.store, record) && point.lacks(record);
                self.job(record).is_some() || is_expected
            }
            // The data of an import, or of another clone, may still be on its way.
            None => !record.is_unwritten() || record.operation.is_some(),
        }
    }

    /// Works like [`Self::has_data`] for an anonymous volume. A node may not have reported the first
    /// write yet, so only an unreachable volume is trusted to be empty.
    fn has_anonymous_data(&self, record: &Volume) -> bool {
        let is_lost = self.backup.is_none()
            && volume_operation::reachable_node(self.store, record).is_none()
            && (record.per_node || !record.holds_data());
        self.has_data(record) && !is_lost
    }
}

/// Starts filling the volumes of the clone, which `store` includes. Returns the operations' IDs.
pub(super) fn fill(
    store: &Store,
    original: &Original<'_>,
    names: CloneNames<'_>,
    warnings: &mut Vec<String>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<BTreeSet<String>, CloneError> {
    let pairs = pairs(store, original, names, warnings, context)?;
    let filled: BTreeSet<String> = pairs.iter().map(|(_, new)| new.name.clone()).collect();
    let declared =
        lookup::stack(store, names.clone)?.spec.volumes.iter().filter(|volume| !volume.external);
    for name in filled.iter().chain(declared.map(|volume| &volume.name)).collect::<BTreeSet<_>>() {
        free_name(store, name, changes)?;
    }

    if let Some(stack) = changes.stack_mut() {
        Arc::make_mut(&mut stack.spec).clone_origin.get_or_insert_default().volumes.extend(filled);
    }

    start_operations(store, original, names, pairs, context, changes)?;
    let started = changes.objects_mut().filter_map(|object| match object {
        Object::Volume(volume) => Some(volume.running_operation()?.id.clone()),
        _ => None,
    });
    Ok(started.collect())
}

/// Checks that no volume named `name` has data, and deletes the records that an earlier clone of the
/// same name has left.
pub(super) fn free_name(
    store: &Store,
    name: &str,
    changes: &mut Changes,
) -> Result<(), CloneError> {
    let is_used = |old: &Arc<Volume>| {
        let has_data = !old.is_unwritten()
            && old.state != VolumeState::Removed
            && !old.only_remembers_images();
        has_data || old.running_operation().is_some()
    };
    if store.copies(name).any(|(_, copy)| !copy.stale) || store.volumes_named(name).any(is_used) {
        return Err(CloneError::VolumeExists(name.to_owned()));
    }

    store.volumes_named(name).for_each(|old| changes.delete(&Object::Volume(Arc::clone(old))));
    Ok(())
}

/// Starts one copy for each node with live originals, or the restore of the backup's snapshots.
pub(super) fn start_operations(
    store: &Store,
    original: &Original<'_>,
    names: CloneNames<'_>,
    pairs: Vec<Pair>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), CloneError> {
    let mut fills = Vec::new();
    let mut by_node = BTreeMap::<Option<NodeId>, Vec<Pair>>::new();
    for (old, volume) in pairs {
        let Some(mut job) = original.job(&old).cloned() else {
            if original.backup.is_some() {
                return Err(CloneError::NoSnapshot(old.to_string()));
            }
            by_node.entry(old.node).or_default().push((old, volume));
            continue;
        };

        for command in
            job.policy.iter_mut().flat_map(|policy| policy.load.iter_mut().chain(&mut policy.dump))
        {
            command.service = names.own(&command.service);
        }
        fills.push(Fill { node: volume.node, volume, job });
    }

    for pairs in by_node.values() {
        start_copy(store, pairs, context, changes)?;
    }
    if !fills.is_empty() {
        volume_restore::fill(store, fills, context, changes)?;
    }
    Ok(())
}

/// Matches the mounts of both stacks by service and target. Warns of the data that is not copied.
pub(super) fn pairs(
    store: &Store,
    original: &Original<'_>,
    names: CloneNames<'_>,
    warnings: &mut Vec<String>,
    context: &mut Context<'_>,
) -> Result<Vec<Pair>, CloneError> {
    let mut pairs = BTreeMap::<String, Pair>::new();
    // The original's source for each volume of the clone. Those with a copy are removed below.
    let mut without_data = BTreeMap::new();
    for old in original.services() {
        // The branch of a preview may have dropped the service.
        let Some(new) = store.service_by_name(&names.own(&old.spec.name)) else { continue };
        for (from, to) in matching_mounts(old, new) {
            without_data.insert(&to.source, &from.source);
            for record in
                original.records(old, from).into_iter().filter(|record| original.has_data(record))
            {
                let Some(copy) = record_of_copy(store, record, (new, to), context) else {
                    continue;
                };
                let (source, copy) =
                    pairs.entry(copy.unique_name()).or_insert((Arc::clone(record), copy));
                if source.id != record.id {
                    return Err(CloneError::SameVolume(copy.name.clone()));
                }
                copy.add_user(&new.spec.name, record.slot, &to.target);
            }
        }
    }

    add_anonymous_volumes(store, original, names, &mut pairs, warnings, context);

    without_data.retain(|name, _| pairs.values().all(|(_, copy)| copy.source != **name));
    let holder = if original.backup.is_some() { "backup" } else { "cluster" };
    warnings.extend(without_data.iter().map(|(to, from)| {
        format!("volume {to} starts empty, because the {holder} has no data of {}", describe(from))
    }));
    Ok(pairs.into_values().collect())
}

/// Gives the clone's slots copies of the volumes that the original's slots get without naming them.
/// `pairs` has the copies of the named volumes, by their unique names.
fn add_anonymous_volumes(
    store: &Store,
    original: &Original<'_>,
    names: CloneNames<'_>,
    pairs: &mut BTreeMap<String, Pair>,
    warnings: &mut Vec<String>,
    context: &mut Context<'_>,
) {
    for old in original.services() {
        let Some(new) = store.service_by_name(&names.own(&old.spec.name)) else { continue };
        for record in original.store.service_volumes(&old.spec.name) {
            let renumbered = renumbering::apply(original.store, record, |_| None);
            let mounts = renumbered.anonymous_mounts.iter();
            let mounts: Vec<_> =
                mounts.filter(|mount| mount.service == old.spec.name && !mount.unmounted).collect();
            if mounts.is_empty() {
                continue;
            }
            if !original.has_anonymous_data(record) {
                warnings.extend(original.backup.filter(|point| point.lacks(record)).map(|_| {
                    let name = &new.spec.name;
                    format!(
                        "service {name} starts empty, because the backup has no data of {record}"
                    )
                }));
                continue;
            }

            let known = pairs.iter().find(|(_, (source, _))| source.id == record.id);
            let key = known.map(|(key, _)| key.clone());
            let pair = match key {
                Some(key) => pairs.get_mut(&key),
                None => anonymous_copy(store, &renumbered, context).map(|copy| {
                    pairs.entry(copy.unique_name()).or_insert((Arc::clone(record), copy))
                }),
            };
            let Some((_, copy)) = pair else { continue };

            for mount in mounts {
                copy.add_user(&new.spec.name, renumbered.slot, &mount.target);
                copy.anonymous_mounts.push(AnonymousMount {
                    service: new.spec.name.clone(),
                    service_id: new.id.to_string(),
                    stack: names.clone.to_owned(),
                    ..mount.clone()
                });
            }
        }
    }
}

/// Returns a record with a new anonymous name for the copy of `old`.
fn anonymous_copy(store: &Store, old: &Volume, context: &mut Context<'_>) -> Option<Volume> {
    let hash = target_hash(&old.name)
        .map_or_else(|| format!("{:0TARGET_HASH_LEN$x}", stable_hash(&old.name)), str::to_owned);
    let name = format!("{}-{hash}", TaskId::from_random(context.bits()));
    placed_like(store, old, Volume::new(&name, context))
}

/// Returns the node-local volume mounts of the clone's service `new`, each after the mount that the
/// original's service `old` has at the same target.
fn matching_mounts<'a>(old: &'a Service, new: &'a Service) -> Vec<(&'a Mount, &'a Mount)> {
    let volumes = mounts::of_service(new)
        .filter(|mount| mount.r#type() == MountType::Volume && mount.is_node_local());

    let mut matching = Vec::new();
    for to in volumes {
        let Some(from) = mounts::of_service(old).find(|mount| mount.target == to.target) else {
            continue;
        };
        // A path inside another project path is copied with it.
        if from.r#type() == MountType::Bind && !["", SINGLE_FILE].contains(&&*to.subpath) {
            continue;
        }
        matching.push((from, to));
    }
    matching
}

/// Returns the record that the scheduler looks for when the clone's `service` needs `mount`.
fn record_of_copy(
    store: &Store,
    old: &Volume,
    (service, mount): (&Service, &Mount),
    context: &mut Context<'_>,
) -> Option<Volume> {
    let slot = old.slot.unwrap_or(FIRST_SLOT);
    let mut name = mounts::source(service, mount, slot)?;
    if slot != FIRST_SLOT && !mounts::has_slot_template(service, mount) {
        name = format!("{name}.slot{slot}");
    }

    let mut new = Volume::new(&name, context);
    new.source.clone_from(&mount.source);
    placed_like(store, old, new)
}

/// Gives `new` the slot of `old`, and its node if each node has its own volume.
fn placed_like(store: &Store, old: &Volume, mut new: Volume) -> Option<Volume> {
    new.slot = old.slot;
    new.replicas = old.replicas;
    if old.per_node {
        let node = store.node(old.node?)?;
        new.per_node = true;
        new.node = Some(node.id);
        new.node_name.clone_from(&node.spec.name);
    }
    Some(new)
}
