//! The activities of backup runs, and of scheduled backups that have not started.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{BackupRunPhase, Operation, OperationKind as Kind, StackRollout};

use super::{Activity, Record, Scope, Stage, WAIT_TIMEOUT, describe, is_within, stacks};
use crate::store::{BackupRun, Store, Volume};

/// Time for which a backup lets further deploys go first.
const DEPLOY_PRECEDENCE: Duration = Duration::from_secs(120);
/// Time after a rollout in which a due backup starts, before any deploy that has waited with it.
const HANDOVER_PERIOD: Duration = Duration::from_secs(5);

/// Returns the unfinished runs, and the scheduled backups that wait.
pub(super) fn all(store: &Store) -> Vec<Activity> {
    let mut found: Vec<_> = unfinished_runs(store).map(|record| run(store, record)).collect();
    found.extend(store.volumes().filter_map(|volume| scheduled(store, volume)));
    found
}

/// Returns the backups that go before the next deploy of the named stack.
pub(super) fn due(store: &Store, name: &str, now: SystemTime) -> Vec<Activity> {
    let rollout = store.stack_by_name(name).and_then(|stack| stack.rollout.as_ref());
    if !rollout.is_some_and(|rollout| hands_over(store, rollout, now)) {
        return Vec::new();
    }

    let scope = Scope::of_stack(name);
    let volumes = scope.related_volumes(store);
    let is_due =
        |since| !is_within(since, DEPLOY_PRECEDENCE, now) && is_within(since, WAIT_TIMEOUT, now);
    let overdue = volumes.values().filter(|volume| is_due(volume.backup.waiting_since));
    let mut waiting: Vec<_> = overdue.filter_map(|volume| scheduled(store, volume)).collect();

    let ids: BTreeSet<String> = volumes.keys().map(ToString::to_string).collect();
    for record in unfinished_runs(store) {
        let pending = record.run.volumes.iter().filter(|entry| entry.is_pending());
        let unstarted =
            pending.filter(|entry| entry.operation_id.is_empty() && ids.contains(&entry.volume_id));
        let waits = unstarted.filter_map(|entry| entry.waiting_since.or(record.run.started_at));
        if is_due(waits.min_by_key(system_time)) {
            waiting.push(run(store, record));
        }
    }

    for backup in &mut waiting {
        backup.stage = Stage::DueBackup;
        backup.scope = scope.clone();
    }
    waiting
}

/// Returns whether a backup can expect its turn from `rollout`. Behind one that is stuck, the backup
/// cannot start, and would only delay the fix.
fn hands_over(store: &Store, rollout: &StackRollout, now: SystemTime) -> bool {
    if !rollout.is_active() {
        return is_within(rollout.ended_at, HANDOVER_PERIOD, now);
    }
    is_within(rollout.started_at, DEPLOY_PRECEDENCE, now) && !stacks::is_slow(store, rollout, now)
}

/// Runs that came with a restored store never continue.
fn unfinished_runs(store: &Store) -> impl Iterator<Item = &Arc<BackupRun>> {
    let runs = store.backup_runs();
    runs.filter(|record| !record.has_ended() && record.run.instance == store.instance())
}

fn run(store: &Store, record: &BackupRun) -> Activity {
    let run = &record.run;
    let total = run.volumes.iter().filter(|entry| !entry.skipped).count();
    let pending = run.volumes.iter().filter(|entry| entry.is_pending()).count();
    let progress = match run.phase() {
        BackupRunPhase::Queued => "queued".to_owned(),
        BackupRunPhase::State => "saving the state".to_owned(),
        _ => format!("{} of {total} volumes", total - pending),
    };
    let (subject, scope) = match run.stack.as_str() {
        "" => {
            let stacks = store.stacks().map(|stack| stack.spec.name.clone()).collect();
            ("the cluster".to_owned(), Scope { stacks, is_whole: true, ..Scope::default() })
        }
        stack => (format!("stack {stack}"), Scope::of_stack(stack)),
    };

    let operation = Operation {
        author: run.author.clone(),
        progress,
        ..describe(Kind::Backup, &format!("{:.12}", run.id), subject, run.started_at)
    };
    Activity::new(Stage::QueuedBackup, scope, Record::BackupRun(record.id), operation)
}

fn scheduled(store: &Store, volume: &Volume) -> Option<Activity> {
    let since = volume.backup.waiting_since?;
    let key = format!("{:.12}", volume.id.to_string());
    let operation = Operation {
        progress: "queued".to_owned(),
        ..describe(Kind::Backup, &key, format!("volume {}", volume.name), Some(since))
    };
    let scope = Scope::of_volumes(store, [volume]);
    Some(Activity::new(Stage::QueuedBackup, scope, Record::BackupSchedule(volume.id), operation))
}
