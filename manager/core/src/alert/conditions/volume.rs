//! The alert conditions of a volume, and of operations that keep its services stopped.

use std::time::Duration;

use shoal_proto::v1::AlertCondition::{BackupOverdue, VolumeOperationSlow};
use shoal_proto::v1::{AlertSubject, VolumeOperation, VolumeOperationKind as Kind};

use super::{Scan, subject};
use crate::alert::{next_step, planned};
use crate::store::Volume;

/// How long a backup or a move may keep services stopped.
const MAX_DOWNTIME: Duration = Duration::from_secs(100);
/// How long a restore or an import may do so. It may have to copy all data first.
const MAX_RESTORE_DOWNTIME: Duration = Duration::from_secs(900);

impl Scan<'_> {
    pub(super) fn volume(&mut self, volume: &Volume) {
        if let Some(operation) = volume.running_operation() {
            self.operation(volume, operation);
        }
        self.failed_volume_operation(volume);
        self.volume_backups(volume);
        self.continuous_backup(volume);
        self.mirror(volume);
    }

    pub(super) fn volume_subject(&self, volume: &Volume) -> AlertSubject {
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
            self.report(VolumeOperationSlow, subject, &text, step).grace_period =
                match operation.kind() {
                    Kind::Restore | Kind::Import => MAX_RESTORE_DOWNTIME,
                    _ => MAX_DOWNTIME,
                };
            self.keep(BackupOverdue, volume.id);
        } else {
            self.overdue_backup(volume, operation);
        }
    }
}
