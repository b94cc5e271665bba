//! The state of a mirror whose copies differ, and the reasons to refuse a verification or a repair.

use shoal_proto::Timestamp;
use shoal_proto::v1::MirrorVerificationResult::Different;
use shoal_proto::v1::VolumeMirror;

use crate::store::{Node, Volume};

/// Why a volume cannot be verified or repaired.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyRefusal {
    /// The data is not on a replicated block device.
    #[error("it has no mirror; add x-shoal-mirror to the volume, and deploy its stack")]
    NoMirror,
    /// The device holds no data yet, or no longer.
    #[error("its mirror is not in use; check its copies (\"ctl volume ls --all-nodes\")")]
    NotInUse,
    /// The record comes from a backup, and the nodes have yet to confirm it.
    #[error(
        "its current copy is unknown after the cluster restore; check the cluster's status (\"ctl \
         status\")"
    )]
    Restored,
    /// There is only one copy.
    #[error("it has no standby to compare with; the cluster's status shows why (\"ctl status\")")]
    NoStandby,
    /// The named node would stop the services whenever it returns.
    #[error("its primary {0} is down or was removed; check the cluster's status (\"ctl status\")")]
    PrimaryDown(String),
    /// The repair's writes would reach the standby, which may have the only intact copy.
    #[error(
        "the standby may have an intact copy, which the repair would change too; first compare the \
         copies with \"ctl volume verify\", and choose a copy if they differ"
    )]
    StandbyMayBeIntact,
}

/// Returns whether the copies differ, and only an operator can say which of them is right.
#[must_use]
pub fn awaits_choice(volume: &Volume) -> bool {
    volume
        .mirror
        .as_ref()
        .is_some_and(|mirror| differs(mirror) && mirror.trusted_node_id.is_empty())
}

/// Repairs the difference between a volume's copies from the copy on `node`.
pub fn trust(volume: &mut Volume, node: &Node) {
    if let Some(mirror) = &mut volume.mirror {
        mirror.trusted_node_id = node.id.to_string();
    }
}

/// Returns whether a verification has found a difference that is not repaired yet.
pub(crate) fn differs(mirror: &VolumeMirror) -> bool {
    mirror.verification.as_ref().is_some_and(|verification| verification.result() == Different)
}

/// Returns when the copies were last known to be equal. Those from release 0.2 never were.
pub(crate) fn compared_at(mirror: &VolumeMirror) -> Option<Timestamp> {
    mirror.verification.as_ref()?.compared_at
}

/// Describes how an operator can read either copy without changing it.
pub(crate) fn inspection(mirror: &VolumeMirror) -> String {
    format!(
        "to look at a copy, run \"cp --sparse=always /var/lib/shoal/volumes/.mirrors/{}/data.img \
         /var/tmp/copy.img && mount -o loop /var/tmp/copy.img /mnt\" on its node",
        mirror.id
    )
}
