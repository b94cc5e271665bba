//! Mounts a primary's copy for its readers while DRBD cannot run it.
//!
//! The node keeps following the record meanwhile. A failover ends the reads, but the return of DRBD
//! does not: the device starts once the last reader has finished.

use std::io;

use shoal_proto::v1::{ClusterVolume, MirrorDisk, MirrorReport, MirrorState, VolumeState};

use super::{LayoutCheck, Supervisor};
use crate::volume::mirrored::DeviceState;

impl Supervisor {
    /// Unmounts the copy if it is mounted offline, unless it has readers that may continue.
    pub(super) fn release_offline(&mut self, record: &ClusterVolume) -> io::Result<()> {
        let devices = &self.node.volumes.devices;
        if devices.state(&self.id).is_offline {
            if self.has_current_copy(record) && devices.keep_for_readers(&self.id) {
                return Ok(());
            }
            self.layout = LayoutCheck::Due;
        }
        self.driver.unmount_offline().map_err(io::Error::other)
    }

    /// Reports a copy that has no device, and mounts it if it has readers and may be read.
    pub(super) fn follow_offline(
        &mut self,
        record: &ClusterVolume,
        report: &MirrorReport,
    ) -> io::Result<DeviceState> {
        // The managers do not know a staged device as a mirror yet.
        if !record.id.is_empty() {
            self.publish_report(&record.name, report.clone());
        }

        let error = report.error.clone();
        let unmounted = DeviceState { has_role: true, error, ..DeviceState::default() };
        if !self.has_current_copy(record) {
            return Ok(unmounted);
        }
        if let Some(reason) = refusal(record, report) {
            let error = format!("{}; the copy cannot be read either: {reason}", report.error);
            return Ok(DeviceState { error, ..unmounted });
        }

        let has_readers = self.node.volumes.devices.keep_for_readers(&self.id);
        let is_mounted = has_readers && self.mount_for_reading()?.is_mounted;
        Ok(DeviceState { is_mounted, is_offline: true, ..unmounted })
    }

    fn has_current_copy(&self, record: &ClusterVolume) -> bool {
        record.state() == VolumeState::Ready && record.node_id == self.node.id.to_string()
    }
}

/// Returns why a primary's copy must not be taken for the volume's data.
fn refusal(record: &ClusterVolume, report: &MirrorReport) -> Option<&'static str> {
    let mirror = record.mirror.as_ref()?;

    match (report.disk(), mirror.state()) {
        (MirrorDisk::Inconsistent, _) => Some("it is incomplete"),
        _ if report.reverted => Some(
            "its disk has gone back to an earlier state; choose a copy with \"ctl volume adopt\"",
        ),
        (MirrorDisk::Outdated, _) if !mirror.forced => {
            Some("it is outdated; choose a copy with \"ctl volume adopt\"")
        }
        (_, MirrorState::Standalone) => None,
        (_, MirrorState::Syncing | MirrorState::Protected) => report.detached.then_some(
            "its disk failed while the standby was in use; choose a copy with \"ctl volume adopt\"",
        ),
        _ => Some("the standby is taking over"),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::MirrorDisk::{Consistent, Inconsistent, Outdated};
    use shoal_proto::v1::MirrorState::{FailingOver, Protected, Standalone, Switching, Syncing};
    use shoal_proto::v1::VolumeMirror;

    use super::*;

    #[test]
    fn copy_that_is_known_to_lack_writes_is_not_read() {
        let disk = |disk: MirrorDisk| MirrorReport { disk: disk.into(), ..MirrorReport::default() };
        let reverted = MirrorReport { reverted: true, ..disk(Consistent) };
        let failed = MirrorReport { detached: true, ..disk(Consistent) };

        for (state, forced, report, is_readable) in [
            (Standalone, false, disk(Consistent), true),
            (Syncing, false, disk(Consistent), true),
            (Protected, false, disk(Consistent), true),
            (FailingOver, false, disk(Consistent), false),
            (Switching, false, disk(Consistent), false),
            (Standalone, true, disk(Inconsistent), false),
            (Standalone, false, disk(Outdated), false),
            (Standalone, true, disk(Outdated), true),
            (Standalone, false, reverted, false),
            (Protected, false, failed.clone(), false),
            (Standalone, false, failed, true),
        ] {
            let mirror =
                VolumeMirror { state: state.into(), epoch: 7, forced, ..VolumeMirror::default() };
            let record = ClusterVolume { mirror: Some(mirror), ..ClusterVolume::default() };
            assert_eq!(refusal(&record, &report).is_none(), is_readable, "{state:?} {report:?}");
        }
    }
}
