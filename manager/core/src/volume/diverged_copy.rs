//! Protects the copy of a mirror that an adoption has rejected. It may have acknowledged writes that
//! no other copy has, and would be overwritten if its node became the standby.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_proto::api::time::system_time;
use shoal_proto::v1::StaleCopy;

use super::{copy_id, ready_node};
use crate::store::{Node, Store, Volume};

/// Time for a former standby to report its copy, which it does only once it has lost that role.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// Only an adoption raises an epoch to this value or above.
pub(super) const MIN_ADOPTED_EPOCH: u64 = 1 << 32;

/// Returns whether a copy is from before an adoption of the mirror, which starts a new history.
fn predates_adoption(volume: &Volume, id: &str) -> bool {
    volume.mirror.as_ref().is_some_and(|mirror| mirror.epoch >= MIN_ADOPTED_EPOCH)
        && copy_id::generation(id) < copy_id::generation(volume.history())
}

/// Returns whether `node` has, or may yet report, a rejected copy of the volume's device.
pub(crate) fn is_on(volume: &Volume, node: &Node) -> bool {
    let Some(mirror) = volume.mirror.as_ref().filter(|_| !volume.has_role_on(node.id)) else {
        return false;
    };
    let is_reported = node.description.volumes.values().any(|copy| {
        !copy.removed
            && copy.mirror.as_ref().is_some_and(|own| own.id == mirror.id)
            && predates_adoption(volume, &copy.copy_id)
    });
    is_reported
        || volume.stale_copies.iter().any(|stale| {
            stale.node_id == node.id.to_string()
                && predates_adoption(volume, &stale.copy_id)
                && node.copy(&volume.name).is_none_or(|copy| copy.copy_id != stale.copy_id)
        })
}

/// Returns until when a record lists `stale` even if its node does not report it.
pub(crate) fn awaited_until(
    store: &Store,
    volume: &Volume,
    stale: &StaleCopy,
    now: SystemTime,
) -> Option<SystemTime> {
    let node =
        ready_node(store, &stale.node_id).filter(|_| predates_adoption(volume, &stale.copy_id))?;
    let adopted_at = UNIX_EPOCH + Duration::from_millis(copy_id::generation(volume.history()));
    // A node can inflate the generation.
    let adopted_at = adopted_at.min(system_time(&volume.meta.updated_at));
    let ready_at = system_time(&node.status.changed_at.unwrap_or_default());
    Some(adopted_at.max(ready_at) + REPORT_TIMEOUT).filter(|until| *until > now)
}
