//! Starts the backup of a volume together with the volumes that must be from the same instant.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::VolumeId;
use shoal_proto::v1::{BackupJob, BackupPolicy, VolumeOperationKind as Kind, VolumeState};

use super::history;
use crate::backup_policy;
use crate::clock_random::Context;
use crate::conflict::{self, Action, Scope};
use crate::store::{Change, Changes, Object, Store, Volume};
use crate::volume::offline;
use crate::volume::placement::newer_copy;
use crate::volume_operation::{OperationError, new, start_group, turn};

/// A backup that has started.
pub(crate) struct Started {
    /// The operation's ID.
    pub(crate) id: String,
    pub(crate) volumes: Vec<VolumeId>,
}

/// Starts backing up `volume` with its effective policy. `run_id` is empty outside a backup run.
pub(crate) fn begin(
    store: &Store,
    volume: Volume,
    policy: BackupPolicy,
    run_id: &str,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Started, OperationError> {
    let scope = Scope::of_volumes(store, [&volume]);
    conflict::check_standing(store, Action::VolumeBackup, &scope, None)?;

    let node = volume.node.ok_or_else(|| OperationError::NoData(volume.name.clone()))?;
    // No database runs on a mirror without DRBD, so its files take the place of the dump.
    let policy = match policy.dump.is_some() && offline::primary_copy(store, &volume).is_some() {
        true => BackupPolicy { dump: None, pause: true, ..policy },
        false => policy,
    };

    let mut operation =
        new(if policy.stop { Kind::OfflineBackup } else { Kind::Backup }, node, context);
    if let Some(record) = store.backup_run(run_id) {
        operation.author.clone_from(&record.run.author);
    }

    let mut volumes = Vec::new();
    let is_run = !run_id.is_empty();
    let requested = (!is_run).then_some(volume.id);
    for (volume, policy) in group(store, volume, policy, is_run, changes) {
        let mut job = new_job(store, &volume, policy, run_id);
        if requested != Some(volume.id) {
            job.max_bytes = backup_policy::size_limit(store, &volume).unwrap_or(0);
            // The node decides, because its last report may precede the first write. Without a new
            // snapshot, a restore would bring back an earlier one.
            job.only_if_written = volume.is_anonymous() && volume.backup.succeeded_at.is_none();
        }
        operation.jobs.insert(volume.name.clone(), job);
        volumes.push(Arc::new(volume));
    }

    start_group(store, &volumes, &operation, context, changes)?;
    for volume in &volumes {
        turn::expect_stacks(store, volume, changes);
    }
    Ok(Started { id: operation.id, volumes: volumes.iter().map(|volume| volume.id).collect() })
}

/// Returns the job that backs up `volume`. It pauses the users only if the node can pause them all.
fn new_job(store: &Store, volume: &Volume, mut policy: BackupPolicy, run_id: &str) -> BackupJob {
    let mut job = BackupJob { run_id: run_id.to_owned(), ..BackupJob::default() };
    policy.pause = pauses(&policy);
    if policy.pause && has_remote_users(store, volume) {
        policy.pause = false;
        job.inconsistency = "tasks on several nodes use the volume".to_owned();
    }

    job.policy = Some(policy);
    history::stamp(store, volume, &mut job);
    job
}

fn pauses(policy: &BackupPolicy) -> bool {
    policy.pause && !policy.stop && policy.dump.is_none()
}

/// Returns whether shared storage has users that the volume's node cannot pause.
fn has_remote_users(store: &Store, volume: &Volume) -> bool {
    let mut tasks = store.volume_tasks(volume.id).filter(|task| task.holds_resources());
    volume.storage.shared && tasks.any(|task| task.node.is_some() && task.node != volume.node)
}

/// Returns `first` and the idle volumes that are captured with it. These never cause another
/// service to be stopped. Outside a run, a volume with another schedule stays out, because
/// additional snapshots would shorten its history.
fn group(
    store: &Store,
    first: Volume,
    policy: BackupPolicy,
    is_run: bool,
    changes: &Changes,
) -> Vec<(Volume, BackupPolicy)> {
    let can_pause =
        |volume: &Volume, policy: &BackupPolicy| pauses(policy) && !has_remote_users(store, volume);
    let uses_usual_repository = backup_policy::effective(store, &first, None)
        .is_ok_and(|volume_policy| volume_policy.repository == policy.repository);
    let is_captured = policy.stop || can_pause(&first, &policy);
    if !uses_usual_repository || !is_captured {
        return vec![(first, policy)];
    }
    let Some(node) = first.node else { return vec![(first, policy)] };

    let is_scheduled = store
        .volume(first.id)
        .is_some_and(|old| old.backup.scheduled_at != first.backup.scheduled_at);
    let mut others: Vec<&Arc<Volume>> = store.node_volumes(node).collect();
    others.retain(|other| {
        other.id != first.id
            && (other.node, other.state) == (first.node, VolumeState::Ready)
            && other.running_operation().is_none()
    });

    // Add the volumes that share a task with a member, until the group stops growing.
    let mut group = vec![(first.clone(), policy.clone())];
    let mut next = 0;
    while let Some((member, _)) = group.get(next).cloned() {
        for other in others.extract_if(.., |other| share_a_task(&member, other)) {
            let Ok(volume_policy) = backup_policy::effective(store, other, None) else { continue };
            let fits = match policy.stop {
                true => {
                    (volume_policy.stop || can_pause(other, &volume_policy))
                        && stops_with(other, &first)
                }
                false => can_pause(other, &volume_policy),
            };
            let is_due = is_run
                || (&volume_policy.schedule, &volume_policy.time_zone)
                    == (&policy.schedule, &policy.time_zone);

            if fits && is_due && newer_copy(store, other).is_none() && !is_changed(changes, other) {
                let mut other = (**other).clone();
                if is_scheduled {
                    other.backup.scheduled_at = first.backup.scheduled_at;
                    other.backup.waiting_since = None;
                }
                group.push((other, volume_policy));
            }
        }
        next += 1;
    }
    group
}

/// Returns whether the change set already writes the volume's record.
fn is_changed(changes: &Changes, volume: &Volume) -> bool {
    changes.as_slice().iter().any(
        |change| matches!(change, Change::Put { object: Object::Volume(new), .. } if new.id == volume.id),
    )
}

fn services(volume: &Volume) -> BTreeSet<&str> {
    volume.services().collect()
}

fn share_a_task(a: &Volume, b: &Volume) -> bool {
    a.slot.zip(b.slot).is_none_or(|(a, b)| a == b) && !services(a).is_disjoint(&services(b))
}

/// Returns whether all users of `volume` also use `stopped`.
fn stops_with(volume: &Volume, stopped: &Volume) -> bool {
    (stopped.slot.is_none() || stopped.slot == volume.slot)
        && services(volume).is_subset(&services(stopped))
}

#[cfg(test)]
mod tests;
