//! Chooses and restores the snapshots of a recovery. Each volume is restored by itself, so that a
//! damaged backup keeps only its own services waiting.

use std::sync::Arc;

use shoal_proto::api::time::system_time;
use shoal_proto::spec::pinning::is_system_path;
use shoal_proto::v1::{
    BackupJob, BackupPolicy, ClusterRecovery, ReadSnapshotsRequest, RecoveredVolume,
    RecoveredVolumeState as State, RecoveryMode, VolumeMirror, VolumeSnapshot, VolumeState,
};
use shoal_proto::volume::drill;

use crate::backup::history::is_of_other_revision;
use crate::backup_policy::{self, PolicyError};
use crate::clock_random::Context;
use crate::restore::replay;
use crate::restore::volume_restore::{self, Fill};
use crate::store::text::{MAX_TEXT_LEN, truncate};
use crate::store::{Changes, Node, Object, Store, Volume};
use crate::volume::ready_node;

/// Maximum number of volumes that are restored at a time.
const MAX_RESTORES: usize = 4;

/// Returns the store's record of the volume, unless it has been deleted.
pub(super) fn record<'a>(store: &'a Store, entry: &RecoveredVolume) -> Option<&'a Arc<Volume>> {
    store.volume(entry.id.parse().ok()?)
}

/// Returns the node that receives the volume.
pub(super) fn successor<'a>(
    store: &'a Store,
    recovery: &ClusterRecovery,
    entry: &RecoveredVolume,
) -> Option<&'a Arc<Node>> {
    // The volume's node may have been removed before the backup.
    let mut former = recovery.node(&entry.former_node_id).into_iter().chain(&recovery.nodes);
    former.find_map(|former| store.node(former.successor_id.parse().ok()?))
}

/// Returns whether the node with the volume's standby has survived. Its copy is usually newer than
/// any snapshot.
pub(super) fn has_standby(recovery: &ClusterRecovery, entry: &RecoveredVolume) -> bool {
    let standby = entry.former_mirror.as_ref().and_then(|mirror| mirror.standby.as_ref());
    standby
        .and_then(|standby| recovery.node(&standby.node_id))
        .is_some_and(|node| node.successor_id.is_empty())
}

/// Returns the record with the copy that was current at the time of the backup.
fn original(recovery: &ClusterRecovery, entry: &RecoveredVolume, volume: &Volume) -> Volume {
    let mut original = volume.clone();
    if !entry.former_copy_id.is_empty() {
        if volume.copy_id != entry.former_copy_id {
            original.retire_mirror();
            original.mirror =
                entry.former_mirror.clone().map(|mirror| VolumeMirror { restored: true, ..mirror });
        }
        let standby = original.standby().map(|id| id.to_string());
        original.stale_copies.retain(|stale| Some(&stale.node_id) != standby.as_ref());
        original.node = entry.former_node_id.parse().ok();
        original.copy_id.clone_from(&entry.former_copy_id);
        original.state = VolumeState::Ready;
        original.stale_copies.retain(|stale| stale.node_id != entry.former_node_id);
        if let Some(former) = recovery.node(&entry.former_node_id) {
            original.node_name.clone_from(&former.name);
        }
    }
    original
}

fn restore_policy(store: &Store, volume: &Volume) -> Result<BackupPolicy, PolicyError> {
    backup_policy::for_restore(store, &volume.name, Some(volume), None)
}

/// Returns the node that lists a pending volume's snapshots and its request, or `None` if the
/// volume has no repository.
#[must_use]
pub fn snapshot_query(
    store: &Store,
    recovery: &ClusterRecovery,
    entry: &RecoveredVolume,
) -> Option<(Arc<Node>, ReadSnapshotsRequest)> {
    let volume = original(recovery, entry, record(store, entry)?);
    let repository = restore_policy(store, &volume).ok()?.repository?;
    let secrets = Some(backup_policy::secrets(store, &repository));
    let request = ReadSnapshotsRequest { location: repository.location, secrets };
    Some((Arc::clone(successor(store, recovery, entry)?), request))
}

/// A reason to ask the operator before a snapshot is restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotConflict {
    /// A later backup has a newer snapshot, which cannot be used with the restored state.
    NewerBackup,
    /// The snapshot was taken after a deploy that the restored state lacks.
    LaterDeploy,
    /// There is a newer snapshot, which the restored state cannot tell from a forgery.
    Unrecorded,
}

/// Chooses the newest snapshot of the original cluster for a pending volume, or the snapshot of the
/// backup that the operator has chosen. `snapshots` are ordered from old to new.
pub fn choose_snapshot(
    store: &Store,
    recovery: &ClusterRecovery,
    entry: &mut RecoveredVolume,
    snapshots: &[VolumeSnapshot],
) -> Option<SnapshotConflict> {
    let volume = record(store, entry)?;
    let (usable, omitted) = split_at_next_run(recovery, entry, snapshots);
    let chosen = newest_of_original(recovery, entry, usable);

    let inconsistency = describe_inconsistency(recovery, entry, usable, chosen);
    let omission = describe_omission(recovery, omitted);
    let is_excluded =
        backup_policy::declared_for(store, volume).is_some_and(|(_, declared)| declared.disabled);
    let mut users = volume.services().filter_map(|name| store.service_by_name(name));
    let is_needed = users.any(|service| !super::is_cloned(store, service));
    let is_drill = recovery.mode() == RecoveryMode::Drill;
    let follows_deploy = !is_excluded
        && chosen.is_some_and(|chosen| {
            is_later(recovery, chosen) && is_of_other_revision(store, volume, &chosen.revisions)
        });
    let is_uncovered_in_drill =
        || is_drill && backup_policy::effective(store, volume, None).is_err();

    let (state, message) = match chosen {
        None if !is_needed => {
            (State::Unspecified, "it has no backup, and is unused or a stopped clone's")
        }
        _ if is_excluded => (State::Empty, "it is excluded from backups"),
        _ if is_system_path(&volume.name) && !is_drill => {
            (State::Unspecified, "it belongs to the operating system")
        }
        Some(chosen) if chosen.inconsistent => (State::Pending, inconsistency.as_str()),
        Some(_) if follows_deploy => {
            (State::Pending, "it is from a later deploy; repeat that deploy")
        }
        Some(_) => (State::Pending, omission.as_deref().unwrap_or_default()),
        None if !entry.snapshot_id.is_empty() => {
            (State::Failed, "its repository lacks the snapshot")
        }
        None if entry.unwritten => (State::Empty, "nothing had been written to it"),
        None if is_uncovered_in_drill() || volume.per_node => (State::Empty, "it has no backup"),
        None => (State::Failed, "it has no backup"),
    };

    if let Some(chosen) = chosen {
        entry.snapshot_id.clone_from(&chosen.id);
        entry.snapshot_at = chosen.created_at;
    }
    entry.set_state(state);
    message.clone_into(&mut entry.message);
    follows_deploy
        .then_some(SnapshotConflict::LaterDeploy)
        .or(omission.map(|_| SnapshotConflict::NewerBackup))
}

/// Returns whether the restored state names the snapshot.
pub(super) fn is_known(entry: &RecoveredVolume, snapshot: &VolumeSnapshot) -> bool {
    !entry.snapshot_id.is_empty() && snapshot.id.starts_with(&entry.snapshot_id)
}

/// Returns whether the original cluster took the snapshot after the restored backup.
fn is_later(recovery: &ClusterRecovery, snapshot: &VolumeSnapshot) -> bool {
    recovery.backup_at.is_some()
        && snapshot.instance == recovery.former_instance
        && snapshot.run_id != recovery.backup
        && snapshot.created_at.as_ref().map(system_time)
            > recovery.backup_at.as_ref().map(system_time)
}

/// Returns whether the snapshot is not after the point in time that the operator has chosen, if any.
fn is_in_time(
    recovery: &ClusterRecovery,
    entry: &RecoveredVolume,
    snapshot: &VolumeSnapshot,
) -> bool {
    let limit = recovery.backup_at.as_ref().map(system_time).filter(|_| recovery.point_in_time);
    limit.is_none()
        || is_known(entry, snapshot)
        || snapshot.created_at.as_ref().map(system_time) <= limit
}

/// Splits the snapshots at the next backup of the cluster or the stack. From there on, the data may
/// be of another revision.
fn split_at_next_run<'a>(
    recovery: &ClusterRecovery,
    entry: &RecoveredVolume,
    snapshots: &'a [VolumeSnapshot],
) -> (&'a [VolumeSnapshot], &'a [VolumeSnapshot]) {
    let known = snapshots.iter().position(|snapshot| is_known(entry, snapshot));
    let start = known.map_or(0, |index| index + 1);
    let next_run = snapshots[start..]
        .iter()
        .position(|snapshot| is_later(recovery, snapshot) && !snapshot.run_id.is_empty());
    snapshots.split_at(next_run.map_or(snapshots.len(), |index| start + index))
}

/// Returns the newest snapshot of the original cluster, or else the snapshot that the restored state
/// names, or else the newest snapshot without an owner.
fn newest_of_original<'a>(
    recovery: &ClusterRecovery,
    entry: &RecoveredVolume,
    snapshots: &'a [VolumeSnapshot],
) -> Option<&'a VolumeSnapshot> {
    let newest_of = |instance: &str| {
        snapshots.iter().rfind(|snapshot| {
            snapshot.instance == instance && is_in_time(recovery, entry, snapshot)
        })
    };
    newest_of(&recovery.former_instance)
        .or_else(|| snapshots.iter().rfind(|snapshot| is_known(entry, snapshot)))
        // Release 0.1 records no owner.
        .or_else(|| newest_of(""))
}

/// Returns the message for an inconsistent `chosen` snapshot, which names a consistent alternative.
fn describe_inconsistency(
    recovery: &ClusterRecovery,
    entry: &RecoveredVolume,
    snapshots: &[VolumeSnapshot],
    chosen: Option<&VolumeSnapshot>,
) -> String {
    let consistent = snapshots.iter().rfind(|snapshot| {
        let is_same_cluster = chosen.is_some_and(|chosen| chosen.instance == snapshot.instance);
        !snapshot.inconsistent && is_same_cluster && is_in_time(recovery, entry, snapshot)
    });
    match consistent {
        Some(last) => format!("it is inconsistent; the last consistent snapshot is {:.8}", last.id),
        None => "it is inconsistent, and there is no consistent snapshot".to_owned(),
    }
}

/// Names the newest of the `omitted` snapshots, unless the operator has chosen a point in time.
fn describe_omission(recovery: &ClusterRecovery, omitted: &[VolumeSnapshot]) -> Option<String> {
    let newer =
        omitted.iter().rfind(|snapshot| is_later(recovery, snapshot) && !recovery.point_in_time)?;
    Some(format!(
        "the newer snapshot {:.8} may need another revision; see \"ctl backup ls\"",
        newer.id
    ))
}

/// Returns whether another record has the volume's name on `node`, or a global service's mount.
fn is_taken(store: &Store, volume: &Volume, node: &Node) -> bool {
    let has_same_mount = |other: &Volume| {
        other.anonymous_mounts.iter().any(|theirs| {
            let mut own = volume.anonymous_mounts.iter();
            own.any(|own| (&own.service, &own.target) == (&theirs.service, &theirs.target))
        })
    };
    let mut others = store.node_volumes(node.id).filter(|other| {
        let is_arriving = other.running_operation().is_some();
        other.id != volume.id && (other.node == Some(node.id) || is_arriving)
    });
    store.volume_on(&volume.name, node.id).is_some_and(|other| other.id != volume.id)
        || (volume.per_node && others.any(|other| has_same_mount(other)))
}

/// Points the next volume record at the copy from which the plan starts: the original's copy, or
/// none. A copy that a drill has made becomes stale. Each call changes at most one record. Returns
/// `true` once all records are reverted.
pub(super) fn revert(
    store: &Store,
    recovery: &ClusterRecovery,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> bool {
    for entry in recovery.volumes.iter().filter(|entry| entry.state() != State::Unspecified) {
        let Some(old) = record(store, entry) else { continue };
        // An operation ends by itself when its node is down or it is from an earlier epoch.
        let Ok(mut new) = old.clone_without_operation(store) else { return false };

        let keeps_volume =
            |node: &&Arc<Node>| old.per_node || (old.is_path() && node.is_connected());
        match (entry.state(), replacement_of_former_node(store, recovery, entry, old)) {
            (State::Empty, _) if old.is_unwritten() || old.storage.backup_only => continue,
            (State::Empty, _) => {
                match old.node.and_then(|id| store.node(id)).filter(keeps_volume) {
                    Some(node) => {
                        new.relocate(node, old.next_copy_id(node, context), VolumeState::Reset)
                    }
                    None => new.detach(VolumeState::Reset, context),
                }
            }
            (State::Kept, Some(node)) => {
                new = original(recovery, entry, &new);
                new.node = Some(node.id);
                new.node_name.clone_from(&node.spec.name);
            }
            _ => {
                new = original(recovery, entry, &new);
                if let Some(node) = old.node.and_then(|id| store.node(id)) {
                    new.add_stale(node, &old.copy_id);
                }
            }
        }

        let has_other_copy = new.node != old.node || new.copy_id != old.copy_id;
        if has_other_copy {
            let standby = new.mirror.as_mut().and_then(|mirror| mirror.standby.as_mut());
            if let Some(standby) = standby.filter(|standby| standby.secret.is_empty()) {
                standby.secret = format!("{:032x}", context.bits());
            }
            changes.update(context, new);
            return false;
        }
    }
    true
}

/// Returns the ready node that takes the place of the volume's former node.
fn replacement_of_former_node<'a>(
    store: &'a Store,
    recovery: &ClusterRecovery,
    entry: &RecoveredVolume,
    volume: &Volume,
) -> Option<&'a Arc<Node>> {
    let id = recovery.node(&entry.former_node_id).map_or("", |node| &node.successor_id);
    let node = ready_node(store, id).filter(|node| !is_taken(store, volume, node))?;

    // If only the standby has survived, no node stands in for the primary.
    let has_copy = node.copy(&volume.name).is_some_and(|copy| copy.copy_id == entry.former_copy_id);
    (has_copy || !has_standby(recovery, entry)).then_some(node)
}

/// Records the result of one restore, or starts one. Returns whether all have ended.
pub(super) fn restore(
    store: &Store,
    recovery: &mut ClusterRecovery,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> bool {
    let with_state = |state| {
        recovery.volumes.iter().enumerate().filter(move |(_, entry)| entry.state() == state)
    };
    let running = with_state(State::Restoring).count();
    let ended = with_state(State::Restoring).find_map(|(index, entry)| {
        Some((index, volume_restore::outcome(store, &entry.operation_id)?))
    });

    // A database may need its other files while it loads a dump.
    let loads_dump = |entry: &RecoveredVolume| {
        let declared =
            record(store, entry).and_then(|volume| backup_policy::declared_for(store, volume));
        declared.is_some_and(|(_, declared)| declared.load.is_some())
    };
    let awaits_file_restores = with_state(State::Pending)
        .chain(with_state(State::Restoring))
        .any(|(_, entry)| !loads_dump(entry));
    let mut due =
        with_state(State::Pending).filter(|(_, entry)| !awaits_file_restores || !loads_dump(entry));
    // Records of the same name compete for one place on their successor.
    let next = due.find(|(_, entry)| {
        running < MAX_RESTORES
            && with_state(State::Restoring).all(|(_, other)| other.name != entry.name)
    });

    let (index, mut entry) = match (ended, next) {
        (Some((index, result)), _) => {
            let mut entry = recovery.volumes[index].clone();
            match result {
                Ok(()) => complete(store, recovery, &mut entry, context, changes),
                Err(error) => fail(&mut entry, &error.to_string()),
            }
            (index, entry)
        }
        (None, Some((index, entry))) => {
            let mut entry = entry.clone();
            begin_restore(store, recovery, &mut entry, context, changes);
            (index, entry)
        }
        (None, None) => return running == 0,
    };

    // No service waits for an unused volume, so its failure does not count.
    let is_unused = record(store, &entry).is_none_or(|volume| volume.services().next().is_none());
    if entry.state() == State::Failed && is_unused {
        entry.set_state(State::Unspecified);
    }
    recovery.volumes[index] = entry;
    false
}

fn fail(entry: &mut RecoveredVolume, reason: &str) {
    entry.set_state(State::Failed);
    entry.message = truncate(reason, MAX_TEXT_LEN);
}

/// Starts restoring the entry's snapshot on its successor, or records in `entry` why it cannot.
fn begin_restore(
    store: &Store,
    recovery: &ClusterRecovery,
    entry: &mut RecoveredVolume,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    let Some(old) = record(store, entry) else { return entry.set_state(State::Unspecified) };
    let Some(node) = successor(store, recovery, entry) else {
        return fail(entry, "the node that was to receive it has been removed");
    };
    if is_taken(store, old, node) {
        let name = &node.spec.name;
        let former = &old.node_name;
        fail(entry, &format!("the copy of {former} is not restored, because {name} has another"));
        // No task waits for a global service's data on a lost node.
        if old.per_node || old.storage.backup_only {
            entry.set_state(State::Unspecified);
        }
        return;
    }

    let policy = match restore_policy(store, old) {
        Ok(policy) => policy,
        Err(error) => return fail(entry, &error.to_string()),
    };
    let mut volume = (**old).clone();
    // A drill restores into a substitute, because the original cluster may use the same storage.
    if recovery.mode() == RecoveryMode::Drill && old.may_be_shared() {
        let name = drill::substitute(&old.name);
        let existing = store.volume_by_name(&name).map(|existing| (**existing).clone());
        volume = existing.unwrap_or_else(|| Volume::new(&name, context));
    }

    if let Err(busy) = volume.check_idle(store) {
        return fail(entry, &busy.to_string());
    }

    let mut job = BackupJob {
        load_as: old.source.clone(),
        policy: Some(policy),
        snapshot: entry.snapshot_id.clone(),
        ..BackupJob::default()
    };
    if let Some(plan) = &mut entry.replay {
        replay::add_to_job(&mut job, plan.clone(), &entry.replay_service);
        plan.parts.clear();
    }
    match volume_restore::fill(
        store,
        vec![Fill { volume, job, node: Some(node.id) }],
        context,
        changes,
    ) {
        Ok(id) => {
            entry.operation_id = id;
            entry.set_state(State::Restoring);
        }
        Err(error) => fail(entry, &error.to_string()),
    }
}

/// Marks a volume as restored. The node mounts a substitute by its name, so the substitute's record
/// is deleted, and the original's record only brings the tasks to that node.
fn complete(
    store: &Store,
    recovery: &ClusterRecovery,
    entry: &mut RecoveredVolume,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    entry.set_state(State::Restored);
    let Some(substitute) = store.volume_by_name(&drill::substitute(&entry.name)) else { return };
    changes.delete(&Object::Volume(Arc::clone(substitute)));

    if recovery.mode() == RecoveryMode::Drill
        && let Some((old, node)) = record(store, entry).zip(successor(store, recovery, entry))
    {
        let separator = if entry.message.is_empty() { "" } else { "; " };
        entry.message =
            format!("{}{separator}the drill uses volume {}", entry.message, substitute.name);
        if !old.storage.shared {
            let mut new = (**old).clone();
            let state = if old.is_path() { VolumeState::Ready } else { VolumeState::Reset };
            new.relocate(node, old.next_copy_id(node, context), state);
            changes.update(context, new);
        }
    }
}
