//! The alert conditions of a mirrored volume. Protection that never began raises none, unless a disk
//! is at fault.

use shoal_proto::ByteSize;
use shoal_proto::v1::AlertCondition::{
    MirrorDegraded, MirrorDifferent, MirrorFilesystem, MirrorWaiting,
};
use shoal_proto::v1::MirrorVerificationResult::{Different, Equal, Repaired, Unspecified};
use shoal_proto::v1::{
    AlertFactKind, AlertSeverity, MirrorStatus, VolumeMirror, VolumeProtection, VolumeState,
};

use super::Scan;
use super::effects::node_down;
use crate::alert::next_step;
use crate::mirror;
use crate::rules::node_shutdown::RETURN_TIMEOUT;
use crate::store::Volume;

impl Scan<'_> {
    pub(super) fn mirror(&mut self, volume: &Volume) {
        let Some(device) = &volume.mirror else { return };
        let Some(status) = mirror::status(self.store, volume) else { return };

        self.mirror_protection(volume, device, &status);
        if volume.state == VolumeState::Ready {
            self.mirror_difference(volume, device);
            self.mirror_filesystem(volume, device);
        }
    }

    fn mirror_protection(&mut self, volume: &Volume, device: &VolumeMirror, status: &MirrorStatus) {
        use VolumeProtection::{Degraded, FailingOver, Syncing, Unprotected, Waiting};
        match status.protection() {
            Waiting => self.waiting_mirror(volume, status),
            FailingOver => self.keep(MirrorWaiting, volume.id),
            Degraded => self.degraded_mirror(volume, device, status),
            Syncing | Unprotected if device.degraded_at.is_some() => {
                self.degraded_mirror(volume, device, status);
            }
            _ => {}
        }
    }

    fn waiting_mirror(&mut self, volume: &Volume, status: &MirrorStatus) {
        let text = format!("cannot be used: {}", status.message);
        let step = next_step::mirror::waiting(self.store, volume);
        let primary = volume.node.and_then(|id| self.store.node(id));
        let is_planned = primary.is_some_and(|node| node.is_shutting_down());

        let problem = self.report(MirrorWaiting, self.volume_subject(volume), &text, step);
        if is_planned {
            problem.grace_period = RETURN_TIMEOUT;
        }
        self.keep(MirrorDegraded, volume.id);
    }

    fn degraded_mirror(&mut self, volume: &Volume, device: &VolumeMirror, status: &MirrorStatus) {
        let is_resyncing = status.resync_percent.is_some();
        let (reason, step) = match is_resyncing {
            true => (
                "its standby is catching up",
                "Follow the resync in the cluster's status (`ctl status`).".into(),
            ),
            false => (status.message.as_str(), next_step::mirror::degraded(self.store, volume)),
        };
        let standby = volume.mirror_report(self.store, volume.standby());
        let has_stalled = standby.is_some_and(|report| report.stalled);

        let text = format!("is degraded: {reason}");
        let problem = self.report(MirrorDegraded, self.volume_subject(volume), &text, step);
        problem.causes.extend(volume.standby().map(node_down));
        if device.planned && !has_stalled {
            problem.grace_period = RETURN_TIMEOUT;
            problem.is_expected = is_resyncing;
        }
    }

    /// Reports a difference until a verification has shown that its repair has lasted.
    fn mirror_difference(&mut self, volume: &Volume, device: &VolumeMirror) {
        let Some(verification) = &device.verification else { return };
        let subject = self.volume_subject(volume);
        let size = ByteSize(verification.differing_bytes);

        match verification.result() {
            Different => {
                let text = format!("has copies that differ in {size}");
                let step = next_step::mirror::different(volume);
                // A difference that returns after its repair is announced again.
                self.report(MirrorDifferent, subject, &text, step)
                    .add_fact(AlertFactKind::Unrepaired);
            }
            Repaired => {
                let text = format!(
                    "had copies that differed in {size}; they were repaired, but not verified since"
                );
                let step = next_step::mirror::repaired(volume);
                self.report(MirrorDifferent, subject, &text, step).alert.severity =
                    AlertSeverity::Warning;
            }
            Equal | Unspecified => {}
        }
    }

    fn mirror_filesystem(&mut self, volume: &Volume, device: &VolumeMirror) {
        match volume.mirror_report(self.store, volume.node) {
            Some(report) if !report.filesystem_problem.is_empty() => {
                let text = format!("needs a repair: {}", report.filesystem_problem);
                let step = next_step::mirror::filesystem(volume);
                self.report(MirrorFilesystem, self.volume_subject(volume), &text, step);
            }
            Some(report) if report.mounted && device.filesystem_repair == 0 => {}
            // Only a mounted filesystem shows that it has no errors.
            _ => self.keep(MirrorFilesystem, volume.id),
        }
    }
}
