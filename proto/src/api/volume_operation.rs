//! Rules of volume operations on which managers, agents and clients must agree.

use std::fmt;

use crate::v1::{VolumeOperation, VolumeOperationKind, VolumePhase};

impl VolumeOperation {
    /// Returns whether the operation has neither succeeded nor failed.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.phase() == VolumePhase::Online || self.holds_volume()
    }

    /// Returns whether containers must not mount the operation's volumes.
    #[must_use]
    pub fn holds_volume(&self) -> bool {
        matches!(
            self.phase(),
            VolumePhase::Stopping | VolumePhase::Offline | VolumePhase::Committed
        )
    }

    /// Returns the ID of the node whose step the operation is waiting for, if any.
    #[must_use]
    pub fn acting_node(&self) -> Option<&String> {
        match self.phase() {
            _ if self.step_done => None,
            VolumePhase::Committed => Some(&self.target_node_id),
            _ if !self.error.is_empty() => None,
            VolumePhase::Online | VolumePhase::Offline => Some(&self.target_node_id),
            VolumePhase::Stopping => Some(&self.source_node_id),
            VolumePhase::Unspecified | VolumePhase::Succeeded | VolumePhase::Failed => None,
        }
    }
}

impl fmt::Display for VolumeOperationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unspecified => "operation",
            Self::Move => "move",
            Self::Import => "import",
            Self::Restore => "restore",
            Self::Backup | Self::OfflineBackup => "backup",
        })
    }
}
