//! Holds a container back until the devices of its mirrored volumes are mounted, as after a boot
//! or a failover.

use std::time::Duration;

use shoal_proto::v1::{ContainerSpec, MountType};
use tokio::time::{Instant, sleep_until};

use crate::node::Node;
use crate::volume::VolumeError;

/// How long a start waits unless it waits for a repair.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits for the mirrors of which this node is the primary, and passes each to `report`.
///
/// # Errors
///
/// Returns an error if a new device fails, or after a timeout unless `waits_for_repair` is set.
pub(crate) async fn wait(
    node: &Node,
    spec: &ContainerSpec,
    waits_for_repair: bool,
    mut report: impl FnMut(&str),
) -> Result<(), VolumeError> {
    let node_id = node.id.to_string();
    let deadline = Instant::now() + MOUNT_TIMEOUT;
    let mut records = node.volumes.records();
    let mut states = node.volumes.devices.states.subscribe();

    for mount in &spec.mounts {
        let mut is_reported = false;
        while mount.r#type() == MountType::Volume
            && let Some(error) = node.volumes.pending_device(&node_id, &mount.source)
        {
            // No data ties the task to this node yet.
            if node.volumes.cannot_create(&mount.source) {
                return Err(error);
            }
            if !is_reported {
                is_reported = true;
                report(&format!("mirrored volume {}", mount.source));
            }
            // The senders live as long as the node.
            tokio::select! {
                _ = records.changed() => {}
                _ = states.changed() => {}
                () = sleep_until(deadline), if !waits_for_repair => return Err(error),
            }
        }
    }
    Ok(())
}
