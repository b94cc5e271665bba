//! Rules of volume operations on which managers, agents and clients must agree.

use std::fmt;

use crate::v1::{
    BackupJob, BackupResult, BackupSecrets, VolumeOperation, VolumeOperationKind, VolumePhase,
    VolumeStep,
};

impl VolumeOperation {
    /// Returns whether the operation has neither succeeded nor failed.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.phase() == VolumePhase::Online || self.holds_volume()
    }

    /// Returns whether the operation is an online or offline backup.
    #[must_use]
    pub fn is_backup(&self) -> bool {
        matches!(self.kind(), VolumeOperationKind::Backup | VolumeOperationKind::OfflineBackup)
    }

    /// Returns whether containers must not mount the operation's volumes.
    #[must_use]
    pub fn holds_volume(&self) -> bool {
        matches!(
            self.phase(),
            VolumePhase::Stopping | VolumePhase::Offline | VolumePhase::Committed
        )
    }

    /// Returns the parameters of a backup or restore for one of its volumes.
    #[must_use]
    pub fn job(&self, volume: &str) -> Option<&BackupJob> {
        self.jobs.get(volume)
    }

    /// Returns the result of a backup or restore for one of its volumes. A backup that has failed
    /// for some volumes still has results for the others.
    #[must_use]
    pub fn result(&self, volume: &str) -> Option<BackupResult> {
        self.results.get(volume).cloned()
    }

    /// Returns the ID of the node whose step the operation is waiting for, if any.
    #[must_use]
    pub fn acting_node(&self) -> Option<&String> {
        match self.phase() {
            _ if self.step_done => None,
            // The mirror does the work of these phases.
            VolumePhase::Online | VolumePhase::Offline
                if self.kind() == VolumeOperationKind::Switch =>
            {
                None
            }
            VolumePhase::Committed => Some(&self.target_node_id),
            _ if !self.error.is_empty() => None,
            VolumePhase::Online | VolumePhase::Offline => Some(&self.target_node_id),
            VolumePhase::Stopping => Some(&self.source_node_id),
            VolumePhase::Unspecified | VolumePhase::Succeeded | VolumePhase::Failed => None,
        }
    }
}

impl VolumeStep {
    /// Returns the secrets of a volume's repository.
    #[must_use]
    pub fn secrets(&self, volume: &str) -> Option<&BackupSecrets> {
        self.job_secrets.get(volume)
    }
}

impl fmt::Display for VolumeOperationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unspecified => "operation",
            Self::Move | Self::Switch => "move",
            Self::Convert => "conversion",
            Self::Copy => "copy",
            Self::Import => "import",
            Self::Restore => "restore",
            Self::Backup | Self::OfflineBackup => "backup",
        })
    }
}
