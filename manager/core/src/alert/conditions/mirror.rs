//! The alert conditions of a mirrored volume. Protection that never began raises none.

use shoal_proto::v1::AlertCondition::{MirrorDegraded, MirrorWaiting};
use shoal_proto::v1::VolumeProtection;

use super::Scan;
use crate::alert::next_step;
use crate::mirror;
use crate::node_shutdown::RETURN_TIMEOUT;
use crate::store::Volume;

impl Scan<'_> {
    pub(super) fn mirror(&mut self, volume: &Volume) {
        use VolumeProtection::{Degraded, FailingOver, Syncing, Unprotected, Waiting};
        let Some(device) = &volume.mirror else { return };
        let Some(status) = mirror::status(self.store, volume) else { return };
        let subject = self.volume_subject(volume);
        match status.protection() {
            Waiting => {
                let text = format!("cannot be used: {}", status.message);
                let step = next_step::waiting_mirror(self.store, volume);
                let primary = volume.node.and_then(|id| self.store.node(id));
                let is_planned = primary.is_some_and(|node| node.is_shutting_down());
                let problem = self.report(MirrorWaiting, subject, &text, &step);
                if is_planned {
                    problem.grace_period = RETURN_TIMEOUT;
                }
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
                        "Fix the cause, or add a node that can be the standby; see `ctl node \
                         check`. Keep the primary's node running.",
                    ),
                };
                let text = format!("is degraded: {reason}");
                let problem = self.report(MirrorDegraded, subject, &text, step);
                if device.planned {
                    (problem.grace_period, problem.is_expected) = (RETURN_TIMEOUT, is_resyncing);
                }
            }
            _ => {}
        }
    }
}
