//! Keeps the services of a restored stack from starting without data that the backup lacks.

use shoal_proto::v1::{StackRestore, StackRestorePlan, VolumeState};

use super::{records, services};
use crate::backup::run;
use crate::clock_random::Context;
use crate::restore::restore_point::RestorePoint;
use crate::store::{Changes, Store, Volume};
use crate::volume::unavailable::Unavailable;

/// Adds the data that `point` lacks to a restore's plan, and describes what becomes of it.
pub(super) fn plan(
    store: &Store,
    point: &RestorePoint,
    plan: &mut StackRestorePlan,
    status: &mut StackRestore,
) {
    for saved in unsaved_records(point) {
        let saved = &records::renumbered(store, point, saved);
        if !is_awaited(saved) {
            status.warnings.push(format!("the backup has no snapshot of {saved}"));
        } else if is_present(store, saved) {
            status.warnings.push(format!(
                "the backup has no snapshot of {saved}, which keeps its present data"
            ));
        } else {
            status.warnings.push(format!(
                "neither the backup nor the cluster has the data of {saved}, so {} will wait for it",
                Vec::from_iter(saved.services()).join(", ")
            ));
            plan.unsaved.push(Volume { operation: None, ..saved.clone() }.without_secret());
        }
    }
}

/// Returns the records of the stack's own data that has no snapshot.
fn unsaved_records(point: &RestorePoint) -> Vec<&Volume> {
    let stack = &point.revision.snapshot.name;
    let mut volumes: Vec<&Volume> = Vec::new();
    for service in services(&point.store, stack) {
        let name = service.spec.name.as_str();
        let records = point.store.service_volumes(name).map(|volume| &**volume);
        volumes.extend(records.filter(|volume| volume.services().any(|user| user == name)));
    }

    volumes.sort_by_key(|volume| volume.id);
    volumes.dedup_by_key(|volume| volume.id);
    volumes.retain(|volume| {
        let is_unmounted =
            volume.is_anonymous() && volume.anonymous_mounts.iter().all(|entry| entry.unmounted);
        !is_unmounted
            && point.lacks(volume)
            && (volume.is_anonymous() || run::is_in_scope(&point.store, volume, stack))
    });
    volumes
}

/// Returns whether tasks wait for the data. A global service starts empty on any new node, and no
/// task claims shared storage.
fn is_awaited(saved: &Volume) -> bool {
    !saved.per_node && !saved.storage.backup_only
}

/// Returns whether the cluster still has data in the place of `saved`. Nothing watches a host path
/// that no service uses, so its files may be gone.
fn is_present(store: &Store, saved: &Volume) -> bool {
    let Some(current) = records::current(store, saved) else {
        return !saved.is_path()
            && store.copies(&saved.name).any(|(_, copy)| !copy.stale && !copy.removed);
    };
    let is_watched = !current.is_path() || current.services().next().is_some();
    let has_data = current.holds_data() && current.state != VolumeState::Removed;
    has_data && is_watched && !current.backup.unrestored
}

/// Marks the records of the plan's unsaved data, so that their tasks wait. `changes` has the restored
/// services. Returns the reasons for the waits.
pub(super) fn hold(
    store: &Store,
    plan: &StackRestorePlan,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let mut reasons = Vec::new();
    for saved in plan.unsaved.iter().filter_map(|saved| Volume::try_from(saved.clone()).ok()) {
        let mut volume = records::current_or_new(store, &saved, context);
        // The operator may have provided the data during the download.
        if is_present(store, &saved) || volume.running_operation().is_some() {
            continue;
        }

        match volume.node.or(saved.node).and_then(|id| store.node(id)).filter(|_| saved.is_path()) {
            Some(node) => {
                volume.relocate(node, volume.next_copy_id(node, context), VolumeState::Removed);
            }
            None => volume.detach(VolumeState::Removed, context),
        }
        volume.backup.unrestored = true;
        volume.anonymous_mounts.clone_from(&saved.anonymous_mounts);

        reasons.push(Unavailable::unrestored(store, &volume).to_string());
        records::displace_rivals(store, &volume, context, changes);
        changes.take_volume(volume.id);
        records::put_bound(store, volume, context, changes);
    }
    reasons
}
