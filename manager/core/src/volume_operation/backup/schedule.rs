//! The control loop that starts scheduled backups.
//!
//! Times that were missed, because there was no leader or the volume was busy, result in one backup.
//! A backup that cannot start is recorded as failed.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::BackupPolicy;

use super::{begin, policy, record_attempt};
use crate::clock_random::{Context, earliest};
use crate::store::{Changes, Event, Object, Store};

/// Interval between checks of whether a postponed dump can run.
const START_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long a dump is postponed after its service was started, so that the database is ready.
const START_PERIOD: Duration = Duration::from_secs(120);

/// Remembers when the next backup is due, so that most passes do no work.
#[derive(Debug, Default)]
pub(crate) struct BackupScheduler {
    /// Whether no stack or volume has changed since `next_at` was computed.
    is_current: bool,
    next_at: Option<SystemTime>,
}

impl BackupScheduler {
    pub(crate) fn observe(&mut self, event: &Event) {
        self.is_current &=
            !matches!(event, Event::Put { new: Object::Stack(_) | Object::Volume(_), .. });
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

/// Returns whether the policy's dump command needs a service that is stopped or has just started.
fn awaits_start(store: &Store, policy: &BackupPolicy, now: SystemTime) -> bool {
    let service = policy.dump.as_ref().and_then(|dump| store.service_by_name(&dump.service));
    service.is_some_and(|service| {
        let changed_at = service.run.changed_at.as_ref().map(system_time);
        service.is_stopped() || changed_at.is_some_and(|at| abs_diff(now, at) < START_PERIOD)
    })
}

fn reconcile(
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    let scheduled = policy::all(store).filter_map(|(stack, name, policy)| {
        Some((name, (stack, policy, policy::schedule(policy).ok()??)))
    });
    let scheduled: BTreeMap<_, _> = scheduled.collect();
    if scheduled.is_empty() {
        return None;
    }
    let mut next_at = None;
    for volume in store.volumes() {
        let Some((stack, policy, schedule)) = scheduled.get(volume.source.as_str()) else {
            continue;
        };
        if volume.is_unwritten() || volume.running_operation().is_some() {
            continue;
        }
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
        } else if awaits_start(store, policy, context.now) {
            next_at = earliest(next_at, Some(context.now + START_CHECK_INTERVAL));
        } else if let Err(error) =
            begin(store, updated.clone(), (*policy).clone(), context, changes)
        {
            record_attempt(&mut updated.backup, error.to_string(), context);
            changes.update(context, updated);
        }
    }
    next_at
}
