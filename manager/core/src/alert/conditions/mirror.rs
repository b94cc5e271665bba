//! The alert conditions of a mirrored volume. A volume that has never been protected raises none.

use shoal_proto::v1::AlertCondition::{MirrorDegraded, MirrorWaiting};
use shoal_proto::v1::VolumeProtection;

use super::Scan;
use crate::mirror;
use crate::node_shutdown::RETURN_TIMEOUT;
use crate::store::Volume;

impl Scan<'_> {
    pub(super) fn mirror(&mut self, volume: &Volume) {
        use VolumeProtection::{Degraded, FailingOver, Syncing, Unprotected, Waiting};
        let Some(device) = &volume.mirror else { return };
        let Some(status) = mirror::status(self.store, volume) else { return };
        let (subject, name) = (self.volume_subject(volume), &volume.name);
        match status.protection() {
            Waiting => {
                let text = format!("cannot be used: {}", status.message);
                let step = format!(
                    "Bring both of its nodes back. If a node is permanently lost, choose the other \
                     copy with `ctl volume adopt {name} --node NODE`, which can lose writes."
                );
                self.report(MirrorWaiting, subject, &text, &step);
                self.keep(MirrorDegraded, volume.id);
            }
            FailingOver => self.keep(MirrorWaiting, volume.id),
            state @ (Degraded | Syncing | Unprotected)
                if state == Degraded || device.degraded_at.is_some() =>
            {
                let is_resyncing = status.resync_percent.is_some();
                let (reason, step) = match is_resyncing {
                    true => ("its standby is catching up", "Follow the resync with `ctl status`."),
                    false => (
                        status.message.as_str(),
                        "Bring the standby back, or add a node that can replace it; see `ctl node \
                         check`. Keep the primary's node running.",
                    ),
                };
                let text = format!("is degraded and cannot fail over: {reason}");
                let problem = self.report(MirrorDegraded, subject, &text, step);
                if device.planned {
                    (problem.grace_period, problem.is_expected) = (RETURN_TIMEOUT, is_resyncing);
                }
            }
            _ => {}
        }
    }
}
