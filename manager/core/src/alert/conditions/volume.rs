//! The alert conditions of a volume: its backups, and operations that keep its services stopped.

use std::time::Duration;

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::AlertCondition::{BackupFailed, BackupOverdue, VolumeOperationSlow};
use shoal_proto::v1::{AlertSubject, VolumeOperation, VolumeOperationKind as Kind};

use super::{Scan, subject};
use crate::alert::cause::Cause;
use crate::alert::{next_step, planned};
use crate::store::Volume;
use crate::volume_operation::backup::{has_policy, interval};

/// How long a backup or a move may keep services stopped.
const MAX_DOWNTIME: Duration = Duration::from_secs(100);
/// How long a restore or an import may do so. It may have to copy all data first.
const MAX_RESTORE_DOWNTIME: Duration = Duration::from_secs(900);
/// Time by which a backup may exceed the interval of its schedule.
const OVERDUE_MARGIN: Duration = Duration::from_secs(30);

impl Scan<'_> {
    pub(super) fn volume(&mut self, volume: &Volume) {
        if let Some(operation) = volume.running_operation() {
            self.operation(volume, operation);
        }
        let (store, backup) = (self.store, &volume.backup);
        if backup.error.is_empty() {
            return;
        }
        let is_abandoned = !volume.users.is_empty()
            && volume.services().all(|name| store.service_by_name(name).is_none());
        if has_policy(store, volume) || self.is_recent(backup.attempted_at) && !is_abandoned {
            let (subject, cause) = (self.volume_subject(volume), Cause::of_backup(volume));
            let step = next_step::failed_backup(store, volume);
            self.report_failure(BackupFailed, subject, "was not backed up", &cause, &step);
        }
    }

    fn volume_subject(&self, volume: &Volume) -> AlertSubject {
        let user = volume.services().find_map(|name| self.store.service_by_name(name));
        let stack = user.map(|service| self.stack_name(service)).unwrap_or_default();
        AlertSubject { stack, ..subject("volume", volume.id, &volume.name) }
    }

    fn operation(&mut self, volume: &Volume, operation: &VolumeOperation) {
        let (subject, step) = (self.volume_subject(volume), next_step::slow(volume, operation));
        let stopped = planned::held_services(self.store, volume);
        let stopped = Vec::from_iter(stopped.map(|service| service.spec.name.as_str())).join(", ");
        if !stopped.is_empty() {
            let text = format!("has a slow {} that keeps {stopped} stopped", operation.kind());
            self.report(VolumeOperationSlow, subject, &text, &step).grace_period =
                match operation.kind() {
                    Kind::Restore | Kind::Import => MAX_RESTORE_DOWNTIME,
                    _ => MAX_DOWNTIME,
                };
            self.keep(BackupOverdue, volume.id);
        } else if let Some((interval, start)) = interval(operation).zip(operation.started_at) {
            let is_on_time = abs_diff(self.now, system_time(&start)) < interval + OVERDUE_MARGIN;
            let text = "misses scheduled backups, because a backup has not finished";
            self.report(BackupOverdue, subject, text, &step).is_expected = is_on_time;
        }
    }
}
