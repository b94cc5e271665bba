//! Warns if the node has a mirror that would not start after a reboot.

use std::time::Duration;

use shoal_mirror::drbd::NextKernel;

use crate::node::Node;

/// Interval between looks for a changed kernel. A reboot often follows an upgrade closely.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Checks the next kernel when the node gets a mirror, and whenever the kernel's modules change.
pub(super) async fn watch(node: Node) {
    let mut checked = None;
    loop {
        let kernel = find(&node).await;
        if kernel != checked {
            checked.clone_from(&kernel);
            publish(kernel).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks the next kernel now.
pub(super) async fn refresh(node: &Node) {
    publish(find(node).await).await;
}

/// Returns the next kernel, if the node has a mirror.
async fn find(node: &Node) -> Option<NextKernel> {
    let has_mirrors = !node.volumes.devices.reports.borrow().is_empty();
    if has_mirrors { shoal_spawn::blocking(NextKernel::find).await.ok()? } else { None }
}

async fn publish(kernel: Option<NextKernel>) {
    let finding = shoal_spawn::blocking(move || kernel?.check()).await;
    shoal_findings::set("next-kernel", finding.ok().flatten());
}
