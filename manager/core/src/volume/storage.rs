//! The control loop that records what backups need to know about host paths and about volumes with
//! driver options.

use std::collections::BTreeSet;

use shoal_proto::v1::{Mount, MountType, TaskState};

use super::writers::is_on_shared_storage;
use super::{backup_only, mounts};
use crate::clock_random::Context;
use crate::store::{Changes, Event, Object, Store, Volume};

/// Returns whether [`reconcile`] must run after `event`.
pub(crate) fn is_affected_by(event: &Event) -> bool {
    let is_external = |volume: &Volume| volume.is_path() || volume.storage != Default::default();
    let Event::Put { old, new } = event else {
        return matches!(event, Event::Deleted(Object::Node(_) | Object::Volume(_)));
    };
    match (old, new) {
        (Some(Object::Service(old)), Object::Service(new)) => {
            old.removing != new.removing || !mounts::of_service(old).eq(mounts::of_service(new))
        }
        (_, Object::Service(new)) => mounts::of_service(new).next().is_some(),
        (Some(Object::Node(old)), Object::Node(new)) => old.status.state != new.status.state,
        (Some(Object::Volume(old)), Object::Volume(new)) => {
            is_external(new) || old.users != new.users
        }
        (Some(Object::Task(old)), Object::Task(new)) => {
            let named = mounts::of_task(&new.spec).filter(|mount| !mount.source.is_empty());
            old.state() < TaskState::Running
                && new.state() >= TaskState::Running
                && named.count() > new.volume_claims.iter().filter(|claim| !claim.implicit).count()
        }
        (_, new) => matches!(new, Object::Volume(_) | Object::Stack(_) | Object::Cluster(_)),
    }
}

/// Updates the storage of all records, and maintains the records that exist only for backups.
/// `is_covered` returns whether a backup policy applies to a record that is not stored yet.
pub(crate) fn reconcile(
    store: &Store,
    is_covered: impl Fn(&Volume) -> bool,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    // A recovery moves these records itself, together with their data.
    if store.is_paused() {
        return;
    }

    let has_policy = store.cluster().is_some_and(|cluster| cluster.state.backup.is_some())
        || store
            .stacks()
            .any(|stack| stack.spec.volumes.iter().any(|volume| volume.backup.is_some()));
    let mut all_mounts = store.services().flat_map(|service| mounts::of_service(service));
    // Locating every mount's data is costly. Manual backups need just the options below.
    let needs_records = has_policy
        || store.volumes().any(|volume| volume.storage.backup_only)
        || all_mounts.any(|mount| is_on_shared_storage(store, mount));
    let mut volumes = match needs_records {
        true => backup_only::records(store, is_covered, context, changes),
        false => Vec::new(),
    };

    let done: BTreeSet<_> = volumes.iter().map(|volume| volume.id).collect();
    for old in
        store.volumes().filter(|volume| !volume.storage.backup_only && !done.contains(&volume.id))
    {
        let declared = declaring_mount(store, old).and_then(|mount| mount.volume.as_ref());
        let options = declared.map_or(&old.storage.options, |declared| &declared.options);
        let is_outdated = lacks_name(old) || *options != old.storage.options;
        if old.running_operation().is_none() && is_outdated {
            let mut volume = (**old).clone();
            volume.storage.options.clone_from(options);
            volumes.push(volume);
        }
    }

    let mut assigned = BTreeSet::new();
    for mut volume in volumes {
        if lacks_name(&volume) {
            volume.storage.repository_name = repository_name(store, &volume, &mut assigned);
        }
        if store.volume(volume.id).is_none_or(|old| **old != volume) {
            changes.put(context, volume);
        }
    }
}

/// Chooses a host path's name in the repository. `assigned` holds the names that were chosen but
/// are not stored yet.
fn repository_name(store: &Store, volume: &Volume, assigned: &mut BTreeSet<String>) -> String {
    // Services on different nodes can have different data at the same path.
    let plain = volume.backup_name();
    let is_taken =
        store.volumes_named(&volume.name).any(|other| other.storage.repository_name == plain);
    match is_taken || !assigned.insert(plain.clone()) {
        true => format!("{plain}-{}", volume.id),
        false => plain,
    }
}

fn lacks_name(volume: &Volume) -> bool {
    volume.is_path()
        && !volume.per_node
        && !volume.is_unwritten()
        && volume.storage.repository_name.is_empty()
}

/// Returns a mount that sets the volume's driver options.
fn declaring_mount<'a>(store: &'a Store, volume: &Volume) -> Option<&'a Mount> {
    let users = volume.services().filter_map(|name| store.service_by_name(name));
    users.flat_map(|service| mounts::of_service(service)).find(|mount| {
        (mount.r#type(), &mount.source) == (MountType::Volume, &volume.source)
            && mount.volume.as_ref().is_some_and(|declared| !declared.labels_only)
    })
}
