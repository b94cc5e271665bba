//! The activities of volume operations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::v1::{
    Operation, OperationKind, VolumeOperation, VolumeOperationKind as Kind, VolumePhase,
};

use super::{Activity, Record, Scope, Stage, describe};
use crate::store::{Store, Volume};

/// Returns the operations that run on `volumes`. A stack's restore stands for those of its batch.
pub(super) fn operations<'a>(
    store: &Store,
    volumes: impl Iterator<Item = &'a Arc<Volume>>,
) -> Vec<Activity> {
    let mut groups: BTreeMap<&str, (&VolumeOperation, Vec<&Volume>)> = BTreeMap::new();
    let mut names = BTreeSet::new();
    for volume in volumes {
        names.insert(volume.name.as_str());
        let Some(operation) = volume.running_operation() else { continue };
        if store.restore_plan(&operation.batch).is_none() {
            groups.entry(&operation.id).or_insert((operation, Vec::new())).1.push(volume);
        }
    }

    let mut found = captures_for_clones(store, &names);
    for (operation, volumes) in groups.into_values() {
        found.push(activity(store, operation, &volumes));
    }
    found
}

/// Returns the copies that are reading any of the named volumes. Only the new volumes record them.
fn captures_for_clones(store: &Store, names: &BTreeSet<&str>) -> Vec<Activity> {
    let mut found = BTreeMap::new();
    for volume in store.busy_volumes() {
        let Some(copy) = volume.running_operation() else { continue };
        let is_reading = copy.phase() == VolumePhase::Online && !copy.step_done;
        let originals = || copy.originals.values().map(|original| original.name.as_str());
        if !is_reading || !originals().any(|name| names.contains(name)) {
            continue;
        }

        let records = originals().filter_map(|name| store.volume_by_name(name));
        let scope = Scope::of_volumes(store, records.map(Arc::as_ref));
        let Activity { record, operation, .. } = activity(store, copy, &[volume.as_ref()]);
        found.insert(&copy.id, Activity::new(Stage::Capture, scope, record, operation));
    }
    found.into_values().collect()
}

fn activity(store: &Store, running: &VolumeOperation, volumes: &[&Volume]) -> Activity {
    let is_stuck = volumes.iter().all(|volume| volume.check_idle(store).is_ok());
    let (stage, progress) = stage(running, is_stuck);
    let is_exchanging = (running.kind(), running.phase()) == (Kind::Switch, VolumePhase::Offline);
    let has_committed = running.phase() == VolumePhase::Committed || is_exchanging;
    let awaits_standby = running.step_done && running.awaits_protection;

    let names: Vec<&str> = volumes.iter().map(|volume| volume.name.as_str()).collect();
    let subject = format!("volume {}", names.join(", "));
    let key = format!("{:.12}", running.id);
    let operation = Operation {
        author: running.author.clone(),
        progress: progress.to_owned(),
        cancelable: !has_committed || awaits_standby,
        volume_operation_id: running.id.clone(),
        node_id: running.target_node_id.clone(),
        ..describe(kind(running.kind()), &key, subject, running.started_at)
    };
    let scope = Scope::of_volumes(store, volumes.iter().copied());
    Activity::new(stage, scope, Record::VolumeOperation(running.id.clone()), operation)
}

fn stage(operation: &VolumeOperation, is_stuck: bool) -> (Stage, &'static str) {
    match operation.kind() {
        Kind::Backup | Kind::OfflineBackup => backup_stage(operation),
        _ if is_stuck => (Stage::StuckTransfer, "waiting for its node"),
        _ if operation.holds_volume() => (Stage::Outage, "its services are stopped"),
        _ if operation.waiting_since.is_some() => (Stage::Transfer, "ready to stop its services"),
        _ => (Stage::Transfer, "copying"),
    }
}

fn backup_stage(operation: &VolumeOperation) -> (Stage, &'static str) {
    let jobs = || operation.jobs.values();
    let policies = || jobs().filter_map(|job| job.policy.as_ref());
    let is_dump = policies().any(|policy| policy.dump.is_some());
    let reads_live_files = operation.kind() == Kind::Backup
        && policies().next().is_some()
        && policies().all(|policy| !policy.pause && policy.dump.is_none());

    if operation.captured || reads_live_files {
        (Stage::Upload, "uploading")
    } else if is_dump {
        (Stage::Dump, "dumping")
    } else {
        (Stage::Capture, "capturing")
    }
}

fn kind(kind: Kind) -> OperationKind {
    match kind {
        Kind::Move | Kind::Switch => OperationKind::Move,
        Kind::Convert => OperationKind::Conversion,
        Kind::Import => OperationKind::Import,
        Kind::Restore => OperationKind::Restore,
        Kind::Copy => OperationKind::Clone,
        Kind::Backup | Kind::OfflineBackup => OperationKind::Backup,
        Kind::Unspecified => OperationKind::Unspecified,
    }
}
