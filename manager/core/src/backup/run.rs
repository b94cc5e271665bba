//! Backups of the whole cluster or of one stack (docs/internals/backups.md#backup-runs).
//!
//! A run backs up its volumes, and the leader then saves the store and the images in one snapshot.
//! That store contains the run, which names the volumes' snapshots. All progress is in the store, so
//! a new leader continues a run. Runs that came with a restored store never continue.

pub mod contents;
pub(crate) mod deploys;
mod slots;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{self, BackupJob, BackupRunPhase as Phase, BackupStatus, SavedState};
use shoal_proto::{BackupId, Timestamp};

pub(crate) use slots::slot_blocker;
pub(crate) use volumes::{covered, had_data, is_in_scope, uncovered};

use crate::backup_policy;
use crate::clock_random::{Context, earliest};
use crate::conflict::{self, Action, Obstacle, Scope};
use crate::rules::lookup::{self, LookupError};
use crate::store::text::{MAX_TEXT_LEN, truncate};
use crate::store::{BackupRun, Changes, Meta, Object, Store};
use crate::volume_operation::cancel;

/// Number of earlier runs to keep per stack, so that their clients can read the results.
const MAX_ENDED_RUNS: usize = 2;
/// Maximum number of warnings about data without a volume record that a run stores.
const MAX_NAMED_GAPS: usize = 20;
/// Interval between checks of whether a postponed volume can be backed up.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The stack name of a run that covers the whole cluster.
const WHOLE_CLUSTER: &str = "";
/// Warning for a backup or restore in a cluster without a policy.
pub(crate) const VOLUMES_ONLY: &str = "the cluster has no backup policy, so this covers only \
     volumes with their own repository, and no revisions or images; set a policy (\"ctl backup \
     policy set\")";

/// The reason why a run cannot start or cannot save the state.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum RunError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(transparent)]
    Refused(#[from] Obstacle),
    #[error(
        "the cluster has no backup policy; set one with \"{}\"",
        v1::RemedyKind::SetBackupPolicy.of("")
    )]
    NoPolicy,
    #[error("stack {0} was removed")]
    StackRemoved(String),
    /// The leader's node reported an error.
    #[error("{0}")]
    Save(String),
}

/// Requests a backup of `stack`, or of the cluster if it is empty. Returns the run's ID.
///
/// # Errors
///
/// Fails if backups are paused, the stack does not exist, or no policy covers any part of it.
pub fn start(
    store: &Store,
    stack: &str,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<String, RunError> {
    conflict::check_standing(store, Action::Backup, &Scope::default(), None)?;

    let stack = if stack.is_empty() {
        WHOLE_CLUSTER
    } else {
        lookup::stack(store, stack)?.spec.name.as_str()
    };
    if backup_policy::cluster_policy(store).is_none() && covered(store, stack).is_empty() {
        return Err(RunError::NoPolicy);
    }

    // A run that has begun may lack the latest writes, so only a queued run can be shared.
    let queued = runs_of(store, stack).find(|run| run.phase() == Phase::Queued && !run.scheduled);
    if let Some(run) = queued {
        return Ok(run.id.clone());
    }
    let scheduled = false;
    Ok(create(store, stack, scheduled, context, changes))
}

fn create(
    store: &Store,
    stack: &str,
    scheduled: bool,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> String {
    let id = BackupId::from_random(context.bits());
    let run = v1::BackupRun {
        id: id.to_string(),
        stack: stack.to_owned(),
        phase: Phase::Queued.into(),
        scheduled,
        instance: store.instance().to_owned(),
        started_at: Some(context.stamp()),
        ..v1::BackupRun::default()
    };
    changes.create(context, BackupRun { id, meta: Meta::default(), run });
    id.to_string()
}

/// Returns this cluster instance's runs of a stack or of the cluster, newest first.
fn runs_of<'a>(store: &'a Store, stack: &'a str) -> impl Iterator<Item = &'a v1::BackupRun> {
    let runs = store.backup_runs().rev().map(|record| &record.run);
    runs.filter(move |run| run.instance == store.instance() && run.stack == stack)
}

/// Returns the runs that are in progress or queued, oldest first.
pub fn unfinished(store: &Store) -> impl Iterator<Item = &Arc<BackupRun>> {
    store
        .backup_runs()
        .filter(|record| !record.has_ended() && record.run.instance == store.instance())
}

/// Returns whether the volume operation is a step of a backup of the whole cluster.
pub(crate) fn is_step_of_cluster_run(store: &Store, operation: &v1::VolumeOperation) -> bool {
    let mut runs = operation.jobs.values().filter_map(|job| store.backup_run(&job.run_id));
    operation.is_backup() && runs.any(|record| record.run.stack == WHOLE_CLUSTER)
}

/// Returns the oldest run that has not ended.
#[must_use]
pub fn running(store: &Store) -> Option<&v1::BackupRun> {
    unfinished(store).next().map(|record| &record.run)
}

/// Returns the latest backup of the whole cluster that has ended and was not canceled.
pub(crate) fn last_ended(store: &Store) -> Option<&v1::BackupRun> {
    runs_of(store, WHOLE_CLUSTER).find(|run| run.ended_at.is_some() && run.cancellation.is_empty())
}

/// Summarizes the backups of the whole cluster.
#[must_use]
pub fn status(store: &Store) -> BackupStatus {
    let ended = last_ended(store);
    let succeeded = runs_of(store, WHOLE_CLUSTER).find(|run| run.phase() == Phase::Succeeded);
    let result = succeeded.and_then(|run| run.saved.as_ref()?.result.clone());
    BackupStatus {
        succeeded_at: succeeded.filter(|run| run.saved.is_some()).and_then(|run| run.started_at),
        snapshot_id: result.as_ref().map(|result| result.snapshot_id.clone()).unwrap_or_default(),
        attempted_at: ended.and_then(|run| run.ended_at),
        error: ended.map(|run| run.error.clone()).unwrap_or_default(),
        warning: result.as_ref().map(|result| result.warnings.join("; ")).unwrap_or_default(),
        scheduled_at: runs_of(store, WHOLE_CLUSTER).next().and_then(|run| run.started_at),
        result,
        ..BackupStatus::default()
    }
}

/// Returns the start of the last complete backup of the cluster, unless its snapshot has vanished.
pub(crate) fn last_intact_backup(store: &Store) -> Option<Timestamp> {
    let (started_at, snapshot_id) = last_complete(store)?;
    let location = backup_policy::cluster_repository(store)?.location;
    (!super::record::is_lost(store, &location, &snapshot_id)).then_some(started_at)
}

/// Returns the start and the snapshot ID of the last complete backup in the policy's location.
fn last_complete(store: &Store) -> Option<(Timestamp, String)> {
    let status = status(store);
    if let Some(started_at) = status.succeeded_at {
        return Some((started_at, status.snapshot_id));
    }
    // The policy may have returned to a former location.
    let current = backup_policy::config(store)?.repositories.last()?;
    Some((current.backed_up_at?, current.snapshot_id.clone()))
}

/// Returns the runs that have not ended, and the failed runs that no later run has repeated, oldest
/// first. They lack what a viewer must not read, such as the errors of their volumes.
pub(crate) fn unsettled(store: &Store) -> Vec<v1::BackupRun> {
    let mut repeated = BTreeSet::new();
    let mut runs = Vec::new();
    for record in store.backup_runs().rev() {
        let run = &record.run;
        if run.instance != store.instance() || (record.has_ended() && !run.cancellation.is_empty())
        {
            continue;
        }
        if record.has_ended() {
            let is_latest = !repeated.contains(WHOLE_CLUSTER) && repeated.insert(&*run.stack);
            if !is_latest || run.phase() == Phase::Succeeded {
                continue;
            }
        }

        let failed = run.volumes.iter().filter(|entry| !entry.error.is_empty() && !entry.canceled);
        let volumes = failed.map(|entry| v1::BackupRunVolume {
            volume_id: entry.volume_id.clone(),
            name: entry.name.clone(),
            ..v1::BackupRunVolume::default()
        });
        runs.push(v1::BackupRun {
            id: run.id.clone(),
            stack: run.stack.clone(),
            phase: run.phase,
            started_at: run.started_at,
            ended_at: run.ended_at,
            error: run.error.clone(),
            volumes: volumes.collect(),
            ..v1::BackupRun::default()
        });
    }
    runs.reverse();
    runs
}

/// Puts a volume's backup in the retention group of its run, if any. Unless the volume has its own
/// retention rules, it keeps the snapshots that the group's remaining backups name.
pub(crate) fn stamp(store: &Store, job: &mut BackupJob) {
    let Some(record) = store.backup_run(&job.run_id) else { return };
    job.retention_group = v1::BackupSummary::retention_group(&record.run.stack);
    if job.policy.as_ref().is_some_and(|own| follows_cluster_retention(store, own))
        && let Some(saved) = runs_of(store, &record.run.stack).find_map(|run| run.saved.as_ref())
    {
        job.keep_runs.clone_from(&saved.retained);
    }
}

pub(crate) fn follows_cluster_retention(store: &Store, own: &v1::BackupPolicy) -> bool {
    let Some(cluster) = backup_policy::cluster_policy(store) else { return false };
    own.keep == cluster.keep || own.keep == backup_policy::inherited_keep(cluster, &own.schedule)
}

/// Advances one run, or starts the scheduled run. Must be called again after the changes have been
/// committed, and at the returned time.
pub fn reconcile(
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    // A volume keeps the results of only a few operations, so read all results before starting more.
    for record in unfinished(store).filter(|record| record.run.phase() == Phase::Volumes) {
        let mut run = record.run.clone();
        volumes::collect(store, &mut run);
        update(store, record, run, context, changes);
    }

    let mut active = BTreeSet::new();
    for record in unfinished(store) {
        // Only the oldest run of each stack advances, and only until one run records a change.
        if changes.is_empty() && active.insert(record.run.stack.as_str()) {
            let run = advance(store, record.run.clone(), context, changes);
            update(store, record, run, context, changes);
        }
    }
    if !changes.is_empty() {
        return None;
    }

    let due = next_due(store, context.now).filter(|_| !active.contains(WHOLE_CLUSTER));
    if due.is_some_and(|due| due <= context.now) {
        let scheduled = true;
        create(store, WHOLE_CLUSTER, scheduled, context, changes);
        return None;
    }
    earliest(due, (!active.is_empty()).then(|| context.now + RETRY_INTERVAL))
}

/// Returns when the cluster's schedule is due. Missed times result in one run.
fn next_due(store: &Store, now: SystemTime) -> Option<SystemTime> {
    let schedule = backup_policy::schedule(backup_policy::cluster_policy(store)?).ok()??;
    let configured = backup_policy::config(store)?.updated_at;
    let runs = store.backup_runs().filter(|record| record.run.stack.is_empty());
    let times = runs.filter_map(|record| record.run.started_at).chain(configured);
    // The clock may have been set back.
    let last = times.map(|at| system_time(&at)).filter(|at| *at <= now).max();
    last.map_or(Some(now), |last| schedule.after(last))
}

/// Returns `run` after its next step, which may start backups of volumes.
fn advance(
    store: &Store,
    mut run: v1::BackupRun,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> v1::BackupRun {
    // Volumes that are created during the run are added before the state, which has their services.
    if run.phase() < Phase::State && !run.volumes.iter().any(v1::BackupRunVolume::is_pending) {
        let added = volumes::unlisted(store, &run);
        run.volumes.extend(added);
    }

    match run.phase() {
        Phase::Queued => {
            run.warnings.extend(uncovered(store, &run.stack));
            run.set_phase(Phase::Volumes);
        }
        Phase::Volumes if run.volumes.iter().any(v1::BackupRunVolume::is_pending) => {
            volumes::start_next(store, &mut run, context, changes);
        }
        Phase::Volumes => {
            for stack in store.stacks() {
                if deploys::warning(store, &run, stack).is_some() {
                    deploys::record(&mut run, &stack.spec.name);
                }
            }
            add_gaps(store, &mut run);
            run.set_phase(Phase::State);
            if backup_policy::cluster_policy(store).is_none() {
                run.warnings.push(VOLUMES_ONLY.to_owned());
                end(&mut run, None, context);
            }
        }
        // In the `State` phase, the leader saves the store and then calls `finish`.
        Phase::Unspecified | Phase::State | Phase::Succeeded | Phase::Failed => {}
    }
    run
}

/// Adds the data that no volume's backup has. Without a cluster policy, a run is no backup of a
/// stack, so nothing makes it incomplete.
fn add_gaps(store: &Store, run: &mut v1::BackupRun) {
    if backup_policy::cluster_policy(store).is_some() {
        run.omissions = backup_policy::omissions(store, &run.stack);
    }

    let mut others = backup_policy::unrecorded_data(store, &run.stack);
    run.omissions.iter().for_each(|omitted| drop(others.remove(&omitted.subject)));
    let others = others.into_iter().take(MAX_NAMED_GAPS);
    run.warnings.extend(others.map(|(subject, reason)| omission(&subject, &reason)));
}

/// Returns why `omitted` makes a backup incomplete.
fn describe_omitted(omitted: &v1::BackupOmission) -> String {
    format!("{} is left out: {}", omitted.subject, omitted.reason)
}

/// Returns the warning about data that a backup does not have.
pub(crate) fn omission(subject: &str, reason: &str) -> String {
    format!("the backup leaves out {subject}: {reason}")
}

/// Handles that the leader cannot open the policy's location. In each run in which a node has failed
/// too, fails the remaining parts for that location, instead of waiting for each one's timeout.
pub fn abandon_location(
    store: &Store,
    error: &RunError,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    for record in unfinished(store) {
        let mut run = record.run.clone();
        if changes.is_empty() && volumes::abandon_location(store, &mut run) {
            if !run.volumes.iter().any(v1::BackupRunVolume::is_pending) {
                end(&mut run, Some(error), context);
            }
            update(store, record, run, context, changes);
        }
    }
}

/// Ends a run with the result of saving the state and the images.
pub fn finish(
    store: &Store,
    id: &str,
    saved: &Result<SavedState, RunError>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let Some(record) = store.backup_run(id).filter(|record| !record.has_ended()) else { return };
    let mut run = v1::BackupRun { saved: saved.as_ref().ok().cloned(), ..record.run.clone() };
    end(&mut run, saved.as_ref().err(), context);
    update(store, record, run, context, changes);
}

/// Ends a run and its volumes' backups. `reason` is a sentence such as "canceled by ann". The
/// cluster's schedule continues with its next time. Does nothing if the run has ended.
pub fn cancel_run(
    store: &Store,
    id: BackupId,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let Some(record) = unfinished(store).find(|record| record.id == id) else { return };
    let mut run = record.run.clone();
    volumes::collect(store, &mut run);

    let mut operations = BTreeSet::new();
    for entry in run.volumes.iter_mut().filter(|entry| entry.is_pending()) {
        operations.insert(entry.operation_id.clone());
        reason.clone_into(&mut entry.error);
        entry.canceled = true;
        entry.waiting_since = None;
    }
    for operation in operations.iter().filter(|id| !id.is_empty()) {
        // A backup never commits, so this fails only if it has already ended.
        let _ = cancel(store, operation, reason, context, changes);
    }

    run.set_phase(Phase::Failed);
    run.ended_at = Some(context.stamp());
    reason.clone_into(&mut run.error);
    reason.clone_into(&mut run.cancellation);
    update(store, record, run, context, changes);
}

/// Makes a run back up the volumes of one of its operations again.
pub(super) fn repeat(
    store: &Store,
    id: &str,
    operation_id: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let Some(stored) = store.backup_run(id).filter(|record| !record.has_ended()) else { return };
    // One request may replace several backups of the run.
    let written = changes.objects_mut().find_map(|object| match object {
        Object::BackupRun(written) if written.id == stored.id => Some(Arc::clone(written)),
        _ => None,
    });
    changes.withdraw(|object| matches!(object, Object::BackupRun(other) if other.id == stored.id));

    let mut record = BackupRun::clone(written.as_ref().unwrap_or(stored));
    for entry in record.run.volumes.iter_mut().filter(|entry| entry.operation_id == operation_id) {
        entry.operation_id.clear();
        entry.started_at = None;
    }
    changes.update(context, record);
}

/// Sets the final phase and the error summary. `error` is the failure to save the state, if any.
fn end(run: &mut v1::BackupRun, error: Option<&RunError>, context: &Context<'_>) {
    let mut problems = Vec::from_iter(error.map(|why| format!("cannot save the state: {why}")));
    // Viewers can read the summary in an alert, and a volume's error may quote a command's output.
    let failed = run.volumes.iter().filter(|entry| !entry.error.is_empty());
    let failed = failed.filter(|entry| !entry.canceled);
    let failed: Vec<&str> = failed.map(|entry| entry.name.as_str()).collect();
    if !failed.is_empty() {
        problems.push(format!("cannot back up {}", failed.join(", ")));
    }
    let images = run.saved.iter().flat_map(|saved| &saved.missing_images);
    problems.extend(images.map(|(name, why)| format!("cannot save image {name}: {why}")));

    let omitted: BTreeSet<String> = run.omissions.iter().map(describe_omitted).collect();
    problems.extend(omitted);
    let snapshot = run.saved.as_ref().and_then(|saved| saved.result.as_ref());
    let is_incomplete = snapshot.is_some_and(|snapshot| !snapshot.inconsistency.is_empty());
    if is_incomplete && problems.is_empty() && run.cancellation.is_empty() {
        problems.push("a volume was created during the backup; back up again".to_owned());
    }

    // A run counts as canceled only if nothing else went wrong.
    let has_failed = !problems.is_empty();
    if !run.cancellation.is_empty() {
        problems.push(format!("the backup of a volume was {}", run.cancellation));
    }
    if has_failed {
        run.cancellation.clear();
    }

    run.set_phase(if problems.is_empty() { Phase::Succeeded } else { Phase::Failed });
    run.error = truncate(&problems.join("; "), MAX_TEXT_LEN);
    run.ended_at = Some(context.stamp());
}

/// Writes `run` if it has changed, and deletes old runs if it has ended.
fn update(
    store: &Store,
    record: &BackupRun,
    run: v1::BackupRun,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    if run.ended_at.is_some() {
        prune(store, changes);
    }
    if run != record.run {
        changes.update(context, BackupRun { run, ..record.clone() });
    }
}

/// Deletes all runs, because the policy in `state` is about to leave the location of their snapshots.
/// The location keeps the date of its last complete backup, in case the policy returns.
pub fn leave_location(store: &Store, state: &mut v1::ClusterState, changes: &mut Changes) {
    let current = state.backup.as_mut().and_then(|config| config.repositories.last_mut());
    if let Some((current, (started_at, snapshot_id))) = current.zip(last_complete(store)) {
        current.backed_up_at = Some(started_at);
        current.snapshot_id = snapshot_id;
    }
    store.backup_runs().for_each(|record| changes.delete(&Object::BackupRun(Arc::clone(record))));
}

/// Keeps, per stack, the latest runs, the last that saved the state and the last that succeeded.
fn prune(store: &Store, changes: &mut Changes) {
    let mut counts = BTreeMap::new();
    let mut outcomes = BTreeSet::new();
    for record in store.backup_runs().rev() {
        let run = &record.run;
        let is_own = run.instance == store.instance();
        if is_own && !record.has_ended() {
            continue;
        }

        let count = counts.entry(&run.stack).or_insert(0);
        *count += 1;
        let outcome = (run.phase, run.saved.is_some(), run.cancellation.is_empty());
        let is_latest_outcome = outcomes.insert((&run.stack, outcome));
        let exists = run.stack.is_empty() || store.stack_by_name(&run.stack).is_some();
        let is_relevant = is_latest_outcome || *count <= MAX_ENDED_RUNS;
        let is_kept = is_own && exists && is_relevant;
        if !is_kept {
            changes.delete(&Object::BackupRun(Arc::clone(record)));
        }
    }
}

#[cfg(test)]
mod tests;
