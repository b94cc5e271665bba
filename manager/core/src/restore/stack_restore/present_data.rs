//! Compares a backup with the data that its stack has left in the cluster.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{PayloadKind, VolumeState};

use super::{RestoreError, services};
use crate::restore::restore_point::RestorePoint;
use crate::store::{Store, Volume};
use crate::volume::mounts;

/// Checks that the backup's revision can start on the present data. Returns warnings.
pub(super) fn check(store: &Store, point: &RestorePoint) -> Result<Vec<String>, RestoreError> {
    if point.backup.is_none() {
        return Err(RestoreError::NoRevision);
    }

    let (saved, unsaved): (Vec<_>, Vec<_>) =
        gone(store, point).into_iter().partition(|volume| point.has(&volume.source));
    if !saved.is_empty() {
        let names: Vec<String> = saved.iter().map(ToString::to_string).collect();
        return Err(RestoreError::DataGone(names.join(", ")));
    }

    let mut warnings = vec![
        "the data is kept as it is, including the results of any migration since the backup"
            .to_owned(),
    ];
    for volume in unsaved {
        warnings.push(format!("the data of {volume} is gone, and the backup does not have it"));
    }
    Ok(warnings)
}

/// Describes the values that come from the backup, because a removal has deleted the present values.
/// Nothing tells whether they still match the data, and a wrong password need not fail a health check.
pub(super) fn earlier_secrets(store: &Store, point: &RestorePoint) -> Option<String> {
    let spec = &point.revision.snapshot;
    let mut deleted: BTreeSet<&str> =
        spec.payloads.iter().filter_map(|declared| declared.own_secret()).collect();
    if deleted.is_empty() && !has_variables(point) {
        return None;
    }
    deleted.retain(|name| store.newest_payload(PayloadKind::Secret, name).is_none());

    let is_removed = store.stack_by_name(&spec.name).is_none_or(|stack| stack.removing);
    let values = if is_removed {
        "secrets and variables".to_owned()
    } else if deleted.is_empty() {
        return None;
    } else {
        format!("deleted secrets {}", Vec::from_iter(deleted).join(", "))
    };
    Some(format!(
        "takes the {values} from the backup, although the data may have newer passwords (if one has \
         changed since, its clients fail until you set it again)"
    ))
}

/// Returns whether the backup's stack has environment variables, interpolated variables, or values that
/// its Git source stores. Any of them may be a password.
fn has_variables(point: &RestorePoint) -> bool {
    let stack = &point.revision.snapshot;
    let mut specs = stack.services.iter().filter_map(|service| service.spec.as_ref());
    let has_environment = specs.any(|spec| !spec.task().container().env.is_empty());

    let source = point.revision.source.as_ref();
    let given = source.and_then(|source| source.project.as_ref()).map(|project| &project.variables);
    let from_files = source.map(|source| &source.file_variables);
    let mut names = given.into_iter().chain(from_files).flat_map(BTreeMap::keys);
    let is_interpolated = names.any(|name| !name.starts_with("COMPOSE_") && name != "HOME");

    let stored = point.store.git_source(&stack.name).map(|source| &source.secrets);
    let has_stored_values =
        stored.is_some_and(|stored| !stored.variables.is_empty() || !stored.files.is_empty());
    has_environment || is_interpolated || has_stored_values
}

/// Returns a warning if the restore of a removed stack replaces data that it could keep.
pub(super) fn alternative(store: &Store, point: &RestorePoint) -> Option<String> {
    let name = &point.revision.snapshot.name;
    let is_removed = store.stack_by_name(name).is_none();
    let can_keep = is_removed && !point.volumes.is_empty() && check(store, point).is_ok();
    can_keep.then(|| {
        format!(
            "the volumes of the removed stack still exist, and this replaces their data with the \
             backup; you can keep the present data instead (\"ctl stack restore --keep-data \
             {name}\")"
        )
    })
}

/// Returns whether the data that a mount source had at the time of the backup still exists.
pub(super) fn has(store: &Store, point: &RestorePoint, source: &str) -> bool {
    gone(store, point).iter().all(|volume| !mounts::overlap(&volume.source, source))
}

/// Returns the backup's records of the stack's volumes that no longer have data. A global service
/// starts empty on any new node, so its volumes are left out.
fn gone<'a>(store: &Store, point: &'a RestorePoint) -> Vec<&'a Volume> {
    let mut volumes: Vec<&Volume> = Vec::new();
    for service in services(&point.store, &point.revision.snapshot.name) {
        let name = service.spec.name.as_str();
        let records = point.store.service_volumes(name).map(|volume| &**volume);
        volumes.extend(records.filter(|volume| volume.services().any(|user| user == name)));
    }

    volumes.retain(|volume| {
        let had_own_data = volume.holds_data() && !volume.storage.backup_only;
        had_own_data && !volume.per_node && !exists(store, volume)
    });
    volumes.sort_by_key(|volume| volume.id);
    volumes.dedup_by_key(|volume| volume.id);
    volumes
}

/// Returns whether a node of the cluster has data for `saved`, a record in a backup.
fn exists(store: &Store, saved: &Volume) -> bool {
    let has_node = |volume: &Volume| volume.node.and_then(|id| store.node(id)).is_some();
    let of_slot = super::records::current(store, saved).filter(|_| saved.is_anonymous());
    let mut records: Vec<_> = store.volumes_named(&saved.name).chain(of_slot).collect();
    records.retain(|record| !record.only_remembers_images());
    if !records.is_empty() {
        return records.iter().any(|record| {
            matches!(record.state, VolumeState::Ready | VolumeState::Adopting) && has_node(record)
        });
    }

    // Removing a record deletes no data. Nodes do not report a host path that has no record.
    match saved.is_path() {
        true => has_node(saved),
        false => store.copies(&saved.name).any(|(_, copy)| !copy.stale && !copy.removed),
    }
}
