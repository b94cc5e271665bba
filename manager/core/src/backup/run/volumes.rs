//! Selects the volumes of a run, starts their backups and collects the results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::VolumeId;
use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{
    BackupPolicy, BackupResult, BackupRun, BackupRunVolume, BackupSkip, VolumeState,
};

use super::deploys;
use super::slots::Slots;
use crate::backup::turn::{self, PendingBackup};
use crate::backup::{begin, schedule};
use crate::backup_policy;
use crate::clock_random::Context;
use crate::store::text::{MAX_TEXT_LEN, truncate};
use crate::store::{Changes, Stack, Store, Volume};
use crate::volume_operation::reachable_node;
use crate::volume_operation::turn::Readiness;

/// How long a scheduled run waits for a node or database to start before it tries the volume anyway.
const POSTPONE_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long a run waits for a node to confirm the copy of a new record.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the stacks whose backups include the volume. A stack that only borrows the volume of
/// another stack must not restore it.
pub(super) fn owners<'a>(store: &'a Store, volume: &Volume) -> Vec<&'a Stack> {
    let services = volume.services().filter_map(|name| store.service_by_name(name));
    let mut stacks: Vec<&Stack> =
        services.filter_map(|service| Some(&**store.stack(service.stack?)?)).collect();
    stacks.extend(backup_policy::declared_for(store, volume).map(|(stack, _)| stack));

    let creates = |stack: &Stack| {
        stack
            .spec
            .volumes
            .iter()
            .any(|declared| declared.name == volume.source && !declared.external)
    };
    let has_creator = stacks.iter().any(|stack| creates(stack));
    let is_original = |stack: &Stack| stack.spec.clone_origin.is_none();
    stacks.retain(|stack| if has_creator { creates(stack) } else { is_original(stack) });
    stacks
}

/// Returns whether the backups of `stack`, or of the cluster if it is empty, concern the volume.
pub(crate) fn is_in_scope(store: &Store, volume: &Volume, stack: &str) -> bool {
    stack.is_empty() || owners(store, volume).iter().any(|owner| owner.spec.name == stack)
}

/// Returns the volumes of `stack` that a policy covers, or those of the cluster if it is empty.
pub(crate) fn covered<'a>(store: &'a Store, stack: &str) -> Vec<(&'a Arc<Volume>, BackupPolicy)> {
    let mut volumes = backup_policy::covered(store);
    volumes.retain(|(volume, _)| is_in_scope(store, volume, stack));
    volumes
}

/// Returns a warning that names the volumes of `stack`, or of the cluster, that no policy covers.
pub(crate) fn uncovered(store: &Store, stack: &str) -> Option<String> {
    let covered: BTreeSet<VolumeId> =
        covered(store, stack).iter().map(|(volume, _)| volume.id).collect();

    // Only a backup of the clone itself is expected to have its volumes.
    let is_of_clone = |service: &str| {
        let owner = store.service_by_name(service).and_then(|user| store.stack(user.stack?));
        owner.is_some_and(|owner| owner.spec.clone_origin.is_some())
    };
    let others = store.volumes().filter(|volume| {
        !covered.contains(&volume.id)
            && volume.holds_data()
            && !(volume.is_anonymous() && volume.per_node)
            && volume.services().any(|name| !stack.is_empty() || !is_of_clone(name))
            && is_in_scope(store, volume, stack)
    });

    let names = Vec::from_iter(BTreeSet::from_iter(others.map(|volume| volume.name.as_str())));
    let warning = format!("the backup does not cover {}", names.join(", "));
    (!names.is_empty()).then(|| truncate(&warning, MAX_TEXT_LEN))
}

/// Returns whether `volume` had written data at the time of the backup `id`, whose state is `store`.
pub(crate) fn had_data(store: &Store, id: &str, volume: &Volume) -> bool {
    let volume_id = volume.id.to_string();
    let mut entries = store.backup_run(id).into_iter().flat_map(|record| &record.run.volumes);
    let was_unwritten = entries.any(|entry| entry.volume_id == volume_id && entry.is_unwritten());
    let has_data = volume.holds_data() && volume.state != VolumeState::Removed;
    volume.backup.unrestored || (has_data && !was_unwritten)
}

fn entry(store: &Store, volume: &Volume) -> BackupRunVolume {
    let stacks = owners(store, volume).into_iter();
    BackupRunVolume {
        volume_id: volume.id.to_string(),
        name: volume.name.clone(),
        node: volume.node_name.clone(),
        revisions: stacks.map(|stack| (stack.spec.name.clone(), stack.revision)).collect(),
        ..BackupRunVolume::default()
    }
}

pub(super) fn record<'a>(store: &'a Store, entry: &BackupRunVolume) -> Option<&'a Arc<Volume>> {
    store.volume(entry.volume_id.parse().ok()?)
}

/// Returns the volumes that a run must have and does not list, in the order of their backups.
pub(super) fn unlisted(store: &Store, run: &BackupRun) -> Vec<BackupRunVolume> {
    let mut volumes = covered(store, &run.stack);
    let listed: BTreeSet<&String> = run.volumes.iter().map(|entry| &entry.volume_id).collect();
    volumes
        .retain(|(volume, _)| !volume.is_unwritten() && !listed.contains(&volume.id.to_string()));

    // A dump needs a database that has not just been stopped. A stop also covers the volumes of the
    // same services that need only a pause.
    volumes
        .sort_by_key(|(volume, policy)| (policy.dump.is_none(), !policy.stop, volume.name.clone()));
    let entries = volumes.iter().map(|(volume, policy)| {
        let is_separate = policy.schedule.is_empty() || schedule::has_own_schedule(store, volume);
        // A restore needs a snapshot, so the first one does not wait for the volume's own schedule.
        let has_snapshot = volume.backup.succeeded_at.is_some();
        BackupRunVolume {
            skipped: run.scheduled && is_separate && has_snapshot,
            ..entry(store, volume)
        }
    });
    entries.collect()
}

/// Copies the results of the operations that have ended into `run`.
pub(super) fn collect(store: &Store, run: &mut BackupRun) {
    let has_data =
        |entry: &BackupRunVolume| record(store, entry).is_some_and(|volume| !volume.is_unwritten());
    run.volumes.retain(|entry| !entry.is_pending() || has_data(entry));

    let mut migrating = Vec::new();
    for entry in run.volumes.iter_mut().filter(|entry| entry.is_pending()) {
        let Some(volume) = record(store, entry) else { continue };
        let Some(operation) = volume.operation_by_id(&entry.operation_id) else {
            // If other operations have replaced the result, the backup is repeated.
            entry.operation_id.clear();
            continue;
        };

        if operation.is_running() {
            let reading = owners(store, volume).into_iter().filter(|_| !operation.captured);
            migrating.extend(reading.filter(|stack| deploys::may_migrate(store, stack)));
            continue;
        }

        let is_interrupted = turn::is_held(store, volume);
        match operation.result(&entry.name) {
            None if !operation.cancellation.is_empty() => {
                entry.error.clone_from(&operation.cancellation);
                entry.canceled = true;
                run.cancellation.clone_from(&operation.cancellation);
            }
            // A scheduled backup that a shutdown or takeover has interrupted is repeated.
            None if is_interrupted && run.scheduled => entry.operation_id.clear(),
            None if operation.error.is_empty() => entry.error = "no snapshot".to_owned(),
            None => entry.error.clone_from(&operation.error),
            result => entry.result = result,
        }
    }

    for stack in migrating {
        deploys::record(run, &stack.spec.name);
    }
}

/// If an operation for the policy's location has failed, fails the other volumes that go there.
/// Returns whether there is such an operation.
pub(super) fn abandon_location(store: &Store, run: &mut BackupRun) -> bool {
    let is_affected = |entry: &BackupRunVolume| {
        let own =
            record(store, entry).and_then(|volume| backup_policy::declared_for(store, volume));
        own.is_none_or(|(_, own)| own.repository.is_none())
    };
    let mut started = run.volumes.iter().filter(|entry| !entry.operation_id.is_empty());
    let has_failed = |entry: &BackupRunVolume| !entry.error.is_empty() && !entry.canceled;
    if !started.any(|entry| has_failed(entry) && is_affected(entry)) {
        return false;
    }
    for entry in run.volumes.iter_mut().filter(|entry| entry.is_pending() && is_affected(entry)) {
        "the repository is unavailable".clone_into(&mut entry.error);
        entry.waiting_since = None;
    }
    true
}

/// Starts at most one backup on each node, so that no volume is changed twice.
pub(super) fn start_next(
    store: &Store,
    run: &mut BackupRun,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    let slots = Slots::new(store, run);
    let mut changed_nodes = BTreeSet::new();
    let now = context.now;
    let due_at = run.started_at.as_ref().map_or(now, system_time);
    let may_postpone = run.scheduled && abs_diff(now, due_at) < POSTPONE_TIMEOUT;

    let mut started = BTreeMap::new();
    let waiting =
        run.volumes.iter_mut().filter(|entry| entry.is_pending() && entry.operation_id.is_empty());
    for entry in waiting {
        let Some(volume) = record(store, entry) else { continue };
        if awaits_adoption(store, volume, now) {
            continue;
        }
        if is_known_to_be_unwritten(store, volume) {
            let skip = BackupSkip::Unwritten.into();
            entry.result = Some(BackupResult { skip, ..BackupResult::default() });
            entry.waiting_since = None;
            continue;
        }

        let pending = PendingBackup { volume, waiting_since: entry.waiting_since.take() };
        let readiness = pending.readiness(store, now);
        if let Readiness::Waiting(since) = readiness {
            entry.waiting_since = since;
            continue;
        }
        if volume.node.is_some_and(|node| changed_nodes.contains(&node))
            || slots.is_full_for(volume)
        {
            // An expired wait is recorded as soon as the volume's record can be written.
            let has_expired = matches!(readiness, Readiness::Expired(_));
            entry.waiting_since = pending.waiting_since.filter(|_| has_expired);
            continue;
        }

        let policy = backup_policy::effective(store, volume, None)
            .map(|policy| with_feasible_method(store, policy));
        let begun = match (readiness, policy) {
            (Readiness::Expired(error), _) => Err(error),
            (_, Err(error)) => Err(error.into()),
            (_, Ok(policy)) if may_postpone && is_starting(store, volume, &policy, now) => continue,
            (_, Ok(policy)) => begin(store, (**volume).clone(), policy, &run.id, context, changes),
        };
        match begun {
            Ok(group) => {
                changed_nodes.extend(volume.node);
                started.extend(group.volumes.iter().map(|id| (*id, group.id.clone())));
            }
            Err(error) => {
                entry.error = error.to_string();
                changed_nodes.extend(volume.node);
                schedule::record_failure((**volume).clone(), &error, context, changes);
            }
        }
    }

    for old in &mut run.volumes {
        if let Some(volume) = record(store, old)
            && let Some(operation_id) = started.remove(&volume.id)
        {
            let started_at = Some(context.stamp());
            *old = BackupRunVolume { operation_id, started_at, ..entry(store, volume) };
        }
    }
}

/// Returns whether the volume's node is about to confirm its copy, as after the first start of a task.
fn awaits_adoption(store: &Store, volume: &Volume, now: SystemTime) -> bool {
    volume.state == VolumeState::Adopting
        && reachable_node(store, volume).is_some()
        && abs_diff(now, system_time(&volume.meta.created_at)) < ADOPTION_TIMEOUT
}

/// Returns whether a volume that its node cannot examine never had data.
fn is_known_to_be_unwritten(store: &Store, volume: &Volume) -> bool {
    if volume.backup.succeeded_at.is_some() {
        return false;
    }
    match reachable_node(store, volume).and_then(|id| store.node(id)) {
        // The task that reported the volume has failed before creating it.
        Some(node) => {
            volume.is_anonymous()
                && volume.state == VolumeState::Adopting
                && node.copy(&volume.name).is_none()
        }
        None => !volume.holds_data(),
    }
}

/// Replaces the dump of a database that is not meant to run with a backup of its files.
fn with_feasible_method(store: &Store, policy: BackupPolicy) -> BackupPolicy {
    let service = policy.dump.as_ref().and_then(|dump| store.service_by_name(&dump.service));
    match service.filter(|service| turn::is_meant_to_be_down(store, service)) {
        Some(_) => BackupPolicy { dump: None, pause: true, ..policy },
        None => policy,
    }
}

/// Returns whether the volume's node or database is about to become ready.
fn is_starting(store: &Store, volume: &Volume, policy: &BackupPolicy, now: SystemTime) -> bool {
    volume.node.and_then(|id| store.node(id)).is_some_and(|node| node.is_restarting())
        || turn::awaits_start(store, volume, policy, now)
}
