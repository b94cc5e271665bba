//! Predicates on the state of a restored cluster.

use crate::v1::{ClusterRecovery, FormerNode, RecoveryMode, RecoveryStep};

impl ClusterRecovery {
    /// Returns whether a drill or a resume is still stopping tasks or restoring volumes.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.step() != RecoveryStep::Unspecified
    }

    /// Returns whether outward actions, such as backups and notifications, are paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.mode() != RecoveryMode::Resume || self.is_starting()
    }

    /// Returns whether the cluster is cut off from its former nodes, shared storage and the
    /// network. A resume ends that only when the tasks of a drill have stopped.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        match self.mode() {
            RecoveryMode::Unconfirmed => false,
            RecoveryMode::Resume => self.step() == RecoveryStep::Stopping,
            RecoveryMode::Unspecified | RecoveryMode::Held | RecoveryMode::Drill => true,
        }
    }

    /// Returns whether no task may be created or scheduled.
    #[must_use]
    pub fn holds_tasks(&self) -> bool {
        self.mode() == RecoveryMode::Held || self.is_starting()
    }

    /// Returns the node of the backup that has this ID.
    #[must_use]
    pub fn node(&self, id: &str) -> Option<&FormerNode> {
        self.nodes.iter().find(|node| node.id == id)
    }
}
