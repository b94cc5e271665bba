//! The alert conditions of backups: failed, overdue, inconsistent, damaged, lost and forged.
//!
//! A backup that is due either starts or is recorded as failed, so it can only become overdue while
//! an operation or a run does not end.

use std::time::Duration;

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::AlertCondition::{
    BackupCheckFailed, BackupDamaged, BackupFailed, BackupInconsistent, BackupLost, BackupOverdue,
    BackupUnrecorded,
};
use shoal_proto::v1::{
    AlertSubject, BackupCheck, BackupPolicy, BackupStatus, RemedyKind, VolumeOperation,
    VolumeOperationKind as Kind,
};
use shoal_proto::volume::snapshot::CLUSTER_REPOSITORY;
use shoal_proto::{Advice, Timestamp, advice};

use super::backup_causes::has_only_volume_failures;
use super::{Scan, subject};
use crate::alert::cause::Cause;
use crate::alert::next_step;
use crate::alert::sender::Sender;
use crate::backup::{check, record, run};
use crate::backup_policy;
use crate::rules::lookup;
use crate::store::{SnapshotRecord, Volume};

/// Time by which a backup may exceed its limit.
const OVERDUE_MARGIN: Duration = Duration::from_secs(30);
/// A backup counts as stalled once it has taken this much longer than twice the last backup.
const STALL_MARGIN: Duration = Duration::from_secs(3600);
/// The duration that is assumed if the last backup failed, or there was none.
const UNKNOWN_DURATION: Duration = Duration::from_secs(5400);

/// Returns the time between the next two scheduled backups after `start`.
fn interval(policy: &BackupPolicy, start: Timestamp) -> Option<Duration> {
    let schedule = backup_policy::schedule(policy).ok()??;
    let next = schedule.after(system_time(&start))?;
    schedule.after(next)?.duration_since(next).ok()
}

/// Returns how long a backup may run.
fn time_limit(policy: Option<&BackupPolicy>, last: &BackupStatus, start: Timestamp) -> Duration {
    let times = last.succeeded_at.zip(last.attempted_at).filter(|_| last.error.is_empty());
    let usual = times.map(|(start, end)| abs_diff(system_time(&start), system_time(&end)));
    let stalled = usual.unwrap_or(UNKNOWN_DURATION) * 2 + STALL_MARGIN;
    policy.and_then(|policy| interval(policy, start)).map_or(stalled, |next| next.min(stalled))
}

impl Scan<'_> {
    pub(super) fn volume_backups(&mut self, volume: &Volume) {
        let store = self.store;
        let status = &volume.backup;
        let inconsistency = status.result.as_ref().map_or("", |result| &result.inconsistency);
        let check = status.check.clone().unwrap_or_default();
        let problems = [inconsistency, &status.error, &check.damage, &check.error];
        if problems.iter().all(|problem| problem.is_empty()) {
            return;
        }

        let is_abandoned = !volume.users.is_empty()
            && volume.services().all(|name| store.service_by_name(name).is_none());
        let has_policy = backup_policy::has_policy(store, volume);
        let is_relevant = |at| has_policy || (!is_abandoned && self.is_recent(at));
        let reports_check = is_relevant(check.scheduled_at);
        let reports_backup = is_relevant(status.attempted_at);

        let subject = self.volume_subject(volume);
        if reports_check {
            self.report_check_problems(&subject, &volume.unique_name(), &check);
        }
        if !reports_backup {
            return;
        }

        if !inconsistency.is_empty() {
            let text = format!(
                "was backed up while in use, so its snapshot may be inconsistent: {inconsistency}"
            );
            let step = "For a database, set `dump` and `load` in `x-shoal-backup`. Otherwise, free \
                        disk space, raise `max_pause`, or accept such snapshots with `stop: false`.";
            self.report(BackupInconsistent, subject.clone(), &text, step);
        }
        if !status.error.is_empty() {
            let cause = Cause::of_backup(volume);
            let step = next_step::failed_backup(store, volume);
            self.report_failure(BackupFailed, subject, "was not backed up", &cause, step);
        }
    }

    /// Reports a backup that does not end, or another operation that keeps backups from starting.
    pub(super) fn overdue_backup(&mut self, volume: &Volume, operation: &VolumeOperation) {
        let Some(start) = operation.started_at else { return };
        let limit = if matches!(operation.kind(), Kind::Backup | Kind::OfflineBackup) {
            let policy = operation.job(&volume.name).and_then(|job| job.policy.as_ref());
            time_limit(policy, &volume.backup, start)
        } else {
            let policy = backup_policy::effective(self.store, volume, None).ok();
            let Some(interval) = policy.and_then(|policy| interval(&policy, start)) else { return };
            interval + STALL_MARGIN
        };

        let text =
            format!("has an overdue backup, because its {} has not finished", operation.kind());
        let subject = self.volume_subject(volume);
        let step = next_step::slow(volume, operation);
        self.report_overdue(subject, &text, step, start, limit);
    }

    /// Reports a running backup, as an expected condition until it exceeds `limit`.
    fn report_overdue(
        &mut self,
        subject: AlertSubject,
        text: &str,
        step: impl Into<Advice>,
        start: Timestamp,
        limit: Duration,
    ) {
        let is_on_time = abs_diff(self.now, system_time(&start)) < limit + OVERDUE_MARGIN;
        if !self.store.is_paused() {
            self.report(BackupOverdue, subject, text, step).is_expected = is_on_time;
        }
    }

    pub(super) fn cluster_backups(&mut self) {
        let store = self.store;
        let Some(policy) = backup_policy::cluster_policy(store) else { return };
        let sender = Sender::from_store(store);
        let status = run::status(store);
        let subject = subject("cluster", &sender.id, &sender.name);
        self.report_check_problems(
            &subject,
            CLUSTER_REPOSITORY,
            &check::status(store, CLUSTER_REPOSITORY),
        );

        if let Some(start) = run::running(store).and_then(|run| run.started_at) {
            let text = "has an overdue backup, because a backup has not finished";
            let step = advice!(
                "Look for a busy volume in `{volumes}`, and check the repository.",
                volumes = RemedyKind::Volumes.of("")
            );
            self.report_overdue(
                subject.clone(),
                text,
                step,
                start,
                time_limit(Some(policy), &status, start),
            );
        }

        if !status.error.is_empty() && !store.is_paused() && !has_only_volume_failures(store) {
            // The error may quote a dump command.
            let cause = Cause::withheld(&status.error);
            let step =
                advice!("Fix the cause, then run `{run}`.", run = RemedyKind::Backups.of(""));
            self.report_failure(
                BackupFailed,
                subject,
                "was not backed up completely",
                &cause,
                step,
            );
        }
    }

    /// Reports where a repository differs from its record, even if its volume or policy is gone.
    pub(super) fn snapshot_record(&mut self, stored: &SnapshotRecord) {
        let name = &stored.state.name;
        if let Some(loss) = record::describe_loss(stored) {
            let step = format!(
                "Find out who deleted them, and recover the bucket's earlier versions before they \
                 expire. Then acknowledge the loss (`ctl backup check --acknowledge-loss \
                 {name}`)."
            );
            let subject = self.repository_subject(stored);
            self.report(BackupLost, subject, &format!("has lost backups: {loss}"), step);
        }

        let Some(id) = stored.state.unrecorded.first() else { return };
        // Only the next listing ends this alert, and a former location gets none.
        if record::is_in_use(self.store, stored) {
            let text = format!(
                "has snapshots that this cluster has not recorded, such as {id:.8}; they may be forged"
            );
            let step = format!(
                "List the volume's snapshots (`ctl volume snapshots {name}`), find out who \
                 created them, and delete them with `ctl backup forget`."
            );
            let subject = self.repository_subject(stored);
            self.report(BackupUnrecorded, subject, &text, step);
        }
    }

    fn repository_subject(&self, stored: &SnapshotRecord) -> AlertSubject {
        let name = &stored.state.name;
        if name == CLUSTER_REPOSITORY {
            let sender = Sender::from_store(self.store);
            return subject("cluster", &sender.id, &sender.name);
        }
        match lookup::volume(self.store, name) {
            Ok(volume) => self.volume_subject(volume),
            Err(_) => subject("volume", stored.id, name),
        }
    }

    fn report_check_problems(&mut self, subject: &AlertSubject, name: &str, check: &BackupCheck) {
        if !check.damage.is_empty() {
            let text = format!("has damaged backups: {}", check.damage);
            let step = format!(
                "Repair the repository with restic, or move it aside and take a new backup. Then \
                 run `ctl backup check {name}`."
            );
            self.report(BackupDamaged, subject.clone(), &text, step);
        }
        if !check.error.is_empty() {
            let text = format!("has backups that cannot be checked: {}", check.error);
            let step = format!("Fix the cause, then run `ctl backup check {name}`.");
            self.report(BackupCheckFailed, subject.clone(), &text, step);
        }
    }
}
