//! The control loop that backs up the volumes with their own schedule. The cluster's schedule
//! starts a [run](super::run) instead.
//!
//! Times that were missed, because there was no leader or the volume was busy, result in one backup.
//! A backup that cannot start is recorded as failed.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::BackupPolicy;

use super::{PolicyError, begin, policy, record_attempt, run};
use crate::clock_random::{Context, earliest};
use crate::orchestrator::manual_stop;
use crate::store::{Changes, Event, Object, Store, Volume};
use crate::volume::copy_id;
use crate::volume_operation::{OperationError, mirrored};

/// Interval between checks of whether a postponed dump can run.
const START_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long a dump is postponed after its service was started, so that the database is ready.
const START_PERIOD: Duration = Duration::from_secs(120);

/// Remembers when the next backup is due, so that most passes do no work.
#[derive(Debug, Default)]
pub(crate) struct BackupScheduler {
    /// Whether no policy, volume or run has changed since `next_at` was computed.
    is_current: bool,
    next_at: Option<SystemTime>,
}

impl BackupScheduler {
    pub(crate) fn observe(&mut self, event: &Event) {
        use Object::{BackupRun, Cluster, Stack, Volume};
        self.is_current &= !matches!(
            event,
            Event::Put { new: Stack(_) | Volume(_) | Cluster(_) | BackupRun(_), .. }
        );
    }

    /// Starts the backups that are due. Returns when to run again.
    pub(crate) fn run(
        &mut self,
        store: &Store,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<SystemTime> {
        if !self.is_current || self.next_at.is_some_and(|at| at <= context.now) {
            self.next_at = reconcile(store, context, changes);
            // The changes may fail to commit.
            self.is_current = changes.is_empty();
        }
        self.next_at
    }
}

/// Returns whether the volume's host has shut down, its standby is taking over, or the policy's
/// dump command needs a service that is stopped or has just started.
pub(super) fn awaits_start(
    store: &Store,
    volume: &Volume,
    policy: &BackupPolicy,
    now: SystemTime,
) -> bool {
    let service = policy.dump.as_ref().and_then(|dump| store.service_by_name(&dump.service));
    let copy_at =
        SystemTime::UNIX_EPOCH + Duration::from_millis(copy_id::generation(&volume.copy_id));
    let has_new_primary = volume.mirror.is_some()
        && volume.history() != volume.copy_id
        && abs_diff(now, copy_at) < START_PERIOD;

    store.is_shutting_down(volume.node)
        || mirrored::is_changing_primary(store, volume)
        || service.is_some_and(|service| {
            let stopped =
                store.service_tasks(service.id).filter(|task| task.status.is_stopped_by_host());
            let boots = stopped.filter_map(|task| store.node(task.node?)?.status.changed_at);
            let mut starts = boots.chain(service.run.changed_at);
            manual_stop::is_stopped_by_operator(store, service)
                || has_new_primary
                || starts.any(|at| abs_diff(now, system_time(&at)) < START_PERIOD)
        })
}

pub(super) fn has_own_schedule(store: &Store, volume: &Volume) -> bool {
    policy::declared_for(store, volume).is_some_and(|(_, declared)| !declared.schedule.is_empty())
}

/// Records that the backup of `volume` could not start.
pub(super) fn record_failure(
    mut volume: Volume,
    error: &OperationError,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    record_attempt(&mut volume.backup, error.to_string(), context);
    changes.update(context, volume);
}

fn reconcile(
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    if store.is_paused() || policy::all(store).all(|(.., declared)| declared.schedule.is_empty()) {
        return None;
    }

    // A new operation would replace a result that a run has not read yet.
    let mut taken: BTreeSet<_> = run::awaited(store);
    let mut next_at = None;
    for volume in store.volumes().filter(|volume| !volume.is_unwritten()) {
        let Some((stack, declared)) = policy::declared_for(store, volume) else { continue };
        if declared.schedule.is_empty()
            || volume.running_operation().is_some()
            || taken.contains(&volume.id)
        {
            continue;
        }

        let effective = policy::effective(store, volume, None);
        if matches!(effective, Err(PolicyError::Missing(_) | PolicyError::Excluded { .. })) {
            continue;
        }
        let Ok(Some(schedule)) = policy::schedule(effective.as_ref().unwrap_or(declared)) else {
            continue;
        };

        let mut updated = (**volume).clone();
        updated.backup.scheduled_at = Some(context.stamp());
        // The schedule begins now if the policy is new or the clock was set back.
        let last = volume.backup.scheduled_at.as_ref().map(system_time);
        let Some(last) = last.filter(|last| *last <= context.now) else {
            changes.update(context, updated);
            continue;
        };

        let due = schedule.after(last.max(system_time(&stack.meta.created_at)));
        if due.is_none_or(|due| due > context.now) {
            next_at = earliest(next_at, due);
        } else if awaits_start(store, volume, declared, context.now) {
            next_at = earliest(next_at, Some(context.now + START_CHECK_INTERVAL));
        } else {
            let no_run_id = "";
            let start = |policy| begin(store, updated.clone(), policy, no_run_id, context, changes);
            match effective.map_err(OperationError::from).and_then(start) {
                Ok(started) => taken.extend(started.volumes),
                Err(error) => record_failure(updated, &error, context, changes),
            }
        }
    }
    next_at
}
