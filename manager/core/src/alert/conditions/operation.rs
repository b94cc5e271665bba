//! The alert for a restore, move, import, conversion or clone that has failed. Its client may have
//! gone, so nothing else would report the failure.

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::AlertCondition::OperationFailed;
use shoal_proto::v1::{AlertSubject, RemedyKind, StackRestoreState, VolumeOperationKind as Kind};
use shoal_proto::{Timestamp, advice};

use super::{Cause, Scan, subject};
use crate::store::{Restore, Volume};

impl Scan<'_> {
    pub(super) fn restore(&mut self, restore: &Restore) {
        let status = &restore.status;
        let name = &status.stack;
        let is_failure = status.state() == StackRestoreState::Failed
            && status.cancellation.is_empty()
            && self.is_in_failure_period(Some(restore.meta.updated_at));
        let is_repaired = |other: &Restore| {
            other.status.stack == *name
                && other.status.state() == StackRestoreState::Committed
                && other.meta.created_version > restore.meta.created_version
        };
        if !is_failure || self.store.restores().any(|other| is_repaired(other)) {
            return;
        }

        let subject = AlertSubject { stack: name.clone(), ..subject("stack", restore.id, name) };
        let text = "was not restored, and keeps its previous data";
        let step = advice!(
            "Fix the cause, then run `{restore}` again.",
            restore = RemedyKind::RestoreStack.of(name)
        );
        // The error can quote the command that loads a dump.
        self.report_failure(OperationFailed, subject, text, &Cause::withheld(&status.error), step);
    }

    pub(super) fn failed_volume_operation(&mut self, volume: &Volume) {
        let Some(operation) = volume.last_failure() else { return };
        let is_recent = self.is_in_failure_period(operation.started_at);
        // A stack's restore has one alert for all of its volumes.
        if !is_recent || self.store.restores().any(|other| other.status.id == operation.batch) {
            return;
        }

        // Volumes that fail together share one alert.
        let id = if operation.batch.is_empty() { &operation.id } else { &operation.batch };
        let subject = AlertSubject { id: id.clone(), ..self.volume_subject(volume) };
        let kind = operation.kind();
        let text = format!("has a failed {kind}");
        let step = if volume.is_unwritten() && volume.users.is_empty() {
            let name = &volume.name;
            advice!(
                "Fix the cause and repeat the {kind}, or give up with `{remove}`.",
                remove = RemedyKind::RemoveVolume.of(name)
            )
        } else {
            format!("Fix the cause, then repeat the {kind}.").into()
        };
        let cause = match kind {
            Kind::Restore => Cause::withheld(&operation.error),
            _ => Cause::quoted(&operation.error),
        };
        self.report_failure(OperationFailed, subject, &text, &cause, step);
    }

    fn is_in_failure_period(&self, time: Option<Timestamp>) -> bool {
        time.is_some_and(|time| abs_diff(self.now, system_time(&time)) < Volume::FAILURE_PERIOD)
    }
}
