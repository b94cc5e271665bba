//! The control loop that backs up the volumes with their own schedule. The cluster's schedule
//! starts a [run](super::run) instead.
//!
//! Times that were missed, because there was no leader or the volume was busy, result in one backup.
//! A backup that cannot start, or whose wait for another operation expires, is recorded as failed.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::system_time;
use shoal_proto::{Timestamp, VolumeId};

use super::turn::{PendingBackup, awaits_start};
use super::{begin, continuous};
use crate::backup_policy::{self, PolicyError};
use crate::clock_random::{Context, earliest};
use crate::conflict::{self, Action, RECHECK_INTERVAL, Scope};
use crate::store::{Changes, Event, Object, Store, Volume};
use crate::volume_operation::OperationError;
use crate::volume_operation::backup_status::record_attempt;
use crate::volume_operation::turn::Readiness;

/// Interval between checks of whether a postponed dump can run.
const START_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Remembers when the next backup is due, so that most passes do no work.
#[derive(Debug, Default)]
pub(crate) struct BackupScheduler {
    /// Whether no policy or volume has changed since `next_at` was computed.
    is_current: bool,
    next_at: Option<SystemTime>,
}

impl BackupScheduler {
    pub(crate) fn observe(&mut self, event: &Event) {
        use Object::{Cluster, Stack, Volume};
        self.is_current &=
            !matches!(event, Event::Put { new: Stack(_) | Volume(_) | Cluster(_), .. });
    }

    /// Starts the backups that are due. Returns when to run again.
    pub(crate) fn run(
        &mut self,
        store: &Store,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<SystemTime> {
        if !self.is_current || self.next_at.is_some_and(|at| at <= context.now) {
            // Both may write the same records, so the schedules wait for the next pass.
            continuous::reconcile(store, context, changes);
            self.next_at = match changes.is_empty() {
                true => reconcile(store, context, changes),
                false => Some(context.now),
            };
            // The changes may fail to commit.
            self.is_current = changes.is_empty();
        }
        self.next_at
    }
}

pub(super) fn has_own_schedule(store: &Store, volume: &Volume) -> bool {
    backup_policy::declared_for(store, volume)
        .is_some_and(|(_, declared)| !declared.schedule.is_empty())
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

/// Skips the backup that the volume's own schedule has made due. The next one starts as scheduled.
pub fn skip_scheduled(store: &Store, id: VolumeId, context: &Context<'_>, changes: &mut Changes) {
    if let Some(volume) = store.volume(id) {
        changes.update(context, rescheduled(volume, context));
    }
}

/// Returns the record with a schedule that counts from now.
fn rescheduled(volume: &Volume, context: &Context<'_>) -> Volume {
    let mut updated = volume.clone();
    updated.backup.scheduled_at = Some(context.stamp());
    updated.backup.waiting_since = None;
    updated
}

/// The action that a volume's own schedule asks for.
enum Demand {
    /// No backup, at least until the given time.
    Idle(Option<SystemTime>),
    /// The schedule begins now, because the policy is new or the clock was set back.
    Begin,
    /// A backup.
    Due,
}

fn demand(store: &Store, volume: &Volume, now: SystemTime) -> Demand {
    let Some((stack, declared)) = backup_policy::declared_for(store, volume) else {
        return Demand::Idle(None);
    };
    let is_backing_up = volume.running_operation().is_some_and(|running| running.is_backup());
    if declared.schedule.is_empty() || volume.is_unwritten() || is_backing_up {
        return Demand::Idle(None);
    }

    let effective = backup_policy::effective(store, volume, None);
    if matches!(effective, Err(PolicyError::Missing(_) | PolicyError::Excluded { .. })) {
        return Demand::Idle(None);
    }
    let Ok(Some(schedule)) = backup_policy::schedule(effective.as_ref().unwrap_or(declared)) else {
        return Demand::Idle(None);
    };

    let last = volume.backup.scheduled_at.as_ref().map(system_time);
    let Some(last) = last.filter(|last| *last <= now) else { return Demand::Begin };
    match schedule.after(last.max(system_time(&stack.meta.created_at))) {
        Some(due) if due <= now && awaits_start(store, volume, declared, now) => {
            Demand::Idle(Some(now + START_CHECK_INTERVAL))
        }
        Some(due) if due <= now => Demand::Due,
        later => Demand::Idle(later),
    }
}

fn reconcile(
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    let now = context.now;
    let has_schedules = conflict::hold(store, Action::Backup, &Scope::default()).is_none()
        && backup_policy::all(store).any(|(.., declared)| !declared.schedule.is_empty());

    let mut started = BTreeSet::new();
    let mut next_at = None;
    for volume in store.volumes() {
        if started.contains(&volume.id) {
            continue;
        }

        let demand = if has_schedules { demand(store, volume, now) } else { Demand::Idle(None) };
        match demand {
            Demand::Idle(until) => {
                next_at = earliest(next_at, until);
                record_wait(volume, None, context, changes);
                continue;
            }
            Demand::Begin => {
                changes.update(context, rescheduled(volume, context));
                continue;
            }
            Demand::Due => {}
        }

        let pending = PendingBackup { volume, waiting_since: volume.backup.waiting_since };
        match pending.readiness(store, now) {
            Readiness::Ready => started.extend(start(store, volume, context, changes)),
            Readiness::Waiting(since) => {
                next_at = earliest(next_at, Some(now + RECHECK_INTERVAL));
                record_wait(volume, since, context, changes);
            }
            Readiness::Expired(error) => {
                record_failure(rescheduled(volume, context), &error, context, changes);
            }
        }
    }
    next_at
}

/// Starts a due backup, or records why it cannot start. Returns the volumes that it includes.
fn start(
    store: &Store,
    volume: &Volume,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Vec<VolumeId> {
    let updated = rescheduled(volume, context);
    let no_run_id = "";
    let begun = backup_policy::effective(store, volume, None)
        .map_err(OperationError::from)
        .and_then(|policy| begin(store, updated.clone(), policy, no_run_id, context, changes));

    match begun {
        Ok(started) => started.volumes,
        Err(error) => {
            record_failure(updated, &error, context, changes);
            Vec::new()
        }
    }
}

fn record_wait(
    volume: &Volume,
    since: Option<Timestamp>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    if volume.backup.waiting_since != since {
        let mut updated = volume.clone();
        updated.backup.waiting_since = since;
        changes.update(context, updated);
    }
}
