//! Matches the volume records of a backup with those of the cluster.
//!
//! A named volume or a path is found by its name. An anonymous volume is found by its slot and
//! target, because the slot may have got another volume since the backup.

use std::sync::Arc;

use shoal_proto::v1::{AnonymousMount, ClusterVolume, StackRestorePlan, VolumeUser};
use shoal_proto::volume::target_hash;

use crate::clock_random::Context;
use crate::restore::restore_point::RestorePoint;
use crate::store::{Changes, Store, Volume};
use crate::volume::renumbering;

/// Returns `saved`, a record in the backup, with the slot numbers that its services have now.
pub(super) fn renumbered(store: &Store, point: &RestorePoint, saved: &Volume) -> Volume {
    renumbering::apply(&point.store, saved, |service| {
        renumbering::only_slot(store, store.service_by_name(service)?)
    })
}

/// Returns the record that has taken the place of `saved`, a record in a backup.
pub(super) fn current<'a>(store: &'a Store, saved: &Volume) -> Option<&'a Arc<Volume>> {
    let has_same_user = |other: &Volume| {
        !saved.per_node
            && saved.slot == other.slot
            && saved.services().any(|service| other.user(service).is_some())
    };
    let of_slot = || store.volumes().find(|other| other.is_anonymous() && competes(saved, other));

    let of_slot = saved.is_anonymous().then(of_slot).flatten();
    // A project directory may have been deployed from another node since.
    of_slot
        .or_else(|| store.volumes_named(&saved.name).find(|other| has_same_user(other)))
        .or_else(|| store.volume_by_name(&saved.unique_name()))
        .or_else(|| store.volume(saved.id))
}

/// Returns the current or a new record for `saved`, with the users of the backup.
pub(super) fn current_or_new(store: &Store, saved: &Volume, context: &mut Context<'_>) -> Volume {
    let mut volume = match current(store, saved) {
        Some(current) if !current.only_remembers_images() => Volume::clone(current),
        // The name may have been a network volume's since, whose export must not get the data.
        unused => Volume {
            source: saved.source.clone(),
            slot: saved.slot,
            per_node: saved.per_node,
            replicas: saved.replicas,
            storage: saved.storage.clone(),
            anonymous_mounts: saved.anonymous_mounts.clone(),
            ..unused.map_or_else(|| Volume::new(&saved.name, context), |old| old.emptied())
        },
    };
    adopt_users(&mut volume, &saved.users);
    volume
}

fn adopt_users(volume: &mut Volume, users: &[VolumeUser]) {
    for user in users.iter().filter(|user| !user.former) {
        volume.users.retain(|other| other.service != user.service);
        volume.users.push(user.clone());
    }
}

/// Returns whether a slot would mount both volumes at the same target.
fn competes(volume: &Volume, other: &Volume) -> bool {
    other.anonymous_mounts.iter().any(|entry| takes_place_of(volume, other, entry))
}

/// Returns whether `volume` is mounted where `entry` puts the volume `other`.
fn takes_place_of(volume: &Volume, other: &Volume, entry: &AnonymousMount) -> bool {
    volume.anonymous_mounts.iter().filter(|own| !own.unmounted).any(|own| {
        let has_same_id = !own.service_id.is_empty() && own.service_id == entry.service_id;
        let has_same_name = (&own.service, &own.stack) == (&entry.service, &entry.stack);
        // The slots of a global service get new numbers when it is deployed again.
        let has_same_slot =
            if volume.per_node { volume.node == other.node } else { own.slot == entry.slot };
        // A name has the hash of the target even before the node reports the target.
        let has_same_target = match target_hash(&volume.name).zip(target_hash(&other.name)) {
            Some((hash, other_hash)) => hash == other_hash,
            None => !own.target.is_empty() && own.target == entry.target,
        };
        (has_same_id || has_same_name) && has_same_slot && has_same_target
    })
}

/// Returns the entry of a plan that gives `record` the anonymous mounts of `saved`, if it has any.
pub(super) fn planned_mounts(record: &Volume, saved: &Volume) -> Option<ClusterVolume> {
    (!saved.anonymous_mounts.is_empty()).then(|| ClusterVolume {
        id: record.id.to_string(),
        users: saved.users.clone(),
        anonymous_mounts: saved.anonymous_mounts.clone(),
        ..ClusterVolume::default()
    })
}

/// Gives the restored volumes to the slots that had them in the backup. `changes` has the commit of
/// the restore. Until then, the running services keep their volumes.
pub(super) fn bind_anonymous_mounts(
    store: &Store,
    plan: &StackRestorePlan,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let mut volumes = Vec::new();
    for planned in &plan.anonymous {
        let restored = planned.id.parse().ok().and_then(|id| changes.take_volume(id));
        let Some(mut volume) = restored else { continue };
        volume.anonymous_mounts.clone_from(&planned.anonymous_mounts);
        adopt_users(&mut volume, &planned.users);
        volumes.push(volume);
    }

    // A restored record that was among the rivals of another gets its own mounts back.
    for volume in &volumes {
        displace_rivals(store, volume, context, changes);
    }
    for volume in volumes {
        changes.take_volume(volume.id);
        put_bound(store, volume, context, changes);
    }
}

/// Takes the anonymous mounts of `volume` from the other records, which keep their data.
pub(super) fn displace_rivals(
    store: &Store,
    volume: &Volume,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let rivals = store.volumes().filter(|other| other.id != volume.id && competes(volume, other));
    for stored in rivals {
        let mut rival = changes.take_volume(stored.id).unwrap_or_else(|| Volume::clone(stored));
        rival.anonymous_mounts.retain(|entry| !takes_place_of(volume, stored, entry));
        changes.update(context, rival);
    }
}

/// Writes `volume` with the IDs that its services have after `changes`.
pub(super) fn put_bound(
    store: &Store,
    mut volume: Volume,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    for mount in &mut volume.anonymous_mounts {
        let written = changes.service_mut(&mount.service).map(|service| service.id);
        let id = written.or_else(|| Some(store.service_by_name(&mount.service)?.id));
        mount.service_id = id.map(|id| id.to_string()).unwrap_or_default();
    }
    changes.put(context, volume);
}
