//! Tasks that speak for a device while its supervisor is blocked. They never access the disk.

use std::time::Duration;

use shoal_findings::HostCheck;
use shoal_mirror::drbd::StallDetector;
use shoal_spawn::sync::Modify as _;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::node::Node;

const STALL_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a device may take to stop before that becomes a finding.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Keeps `stalled` current in the published report about the device `id`, until it is dropped.
pub(super) fn watch_disk(node: Node, id: String) -> AbortOnDropHandle<()> {
    let mut detector = StallDetector::new(&node.volumes.device_dir(&id));
    AbortOnDropHandle::new(shoal_spawn::task(async move {
        loop {
            sleep(STALL_POLL_INTERVAL).await;
            let is_stalled = detector.is_stalled();
            let has_changed = node.volumes.devices.reports.modify_if(|reports| {
                let Some(report) = reports.get_mut(&id) else { return false };
                std::mem::replace(&mut report.stalled, is_stalled) != is_stalled
            });

            if has_changed {
                let id = id.clone();
                // The log may be on the same disk.
                shoal_spawn::blocking(move || log_stall(&id, is_stalled));
            }
        }
    }))
}

fn log_stall(id: &str, is_stalled: bool) {
    if is_stalled {
        tracing::warn!(mirror = id, "the mirror's disk has stopped completing requests");
    } else {
        tracing::info!(mirror = id, "the mirror's disk completes requests again");
    }
}

/// Raises a finding about the device `id` unless it is dropped within a minute. Dropping it also
/// clears the finding.
pub(super) fn watch_teardown(id: String) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(shoal_spawn::task(async move {
        sleep(TEARDOWN_TIMEOUT).await;
        let finding = HostCheck::Disk.warning(
            format!("the device of the mirror {id} does not stop"),
            "see the agent's log and the kernel log; if the device stays, reboot the node",
        );

        let source = FindingSource(format!("mirror-teardown-{id}"));
        shoal_findings::set(&source.0, [finding]);
        std::future::pending::<()>().await;
    }))
}

/// Clears the findings of a source when it is dropped.
struct FindingSource(String);

impl Drop for FindingSource {
    fn drop(&mut self) {
        shoal_findings::set(&self.0, None);
    }
}
