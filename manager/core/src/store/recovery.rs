//! The restrictions on a cluster that was restored from a backup
//! (docs/internals/backups.md#restoring-the-cluster).

use shoal_proto::NodeId;
use shoal_proto::v1::ClusterRecovery;

use super::Store;

/// Error returned for an outward action of a restored cluster that has not been resumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this cluster was restored from a backup and has not been resumed, so its backups and other \
     outward actions are paused; if it replaces the original, run \"ctl cluster resume\""
)]
pub struct PausedError;

impl Store {
    /// Returns the state of the last restore from a backup, if there was one.
    #[must_use]
    pub fn recovery(&self) -> Option<&ClusterRecovery> {
        self.cluster()?.state.recovery.as_ref()
    }

    /// Returns the cluster instance. It is the cluster's ID until a restore creates a new one.
    #[must_use]
    pub fn instance(&self) -> &str {
        match self.recovery() {
            Some(recovery) => &recovery.instance,
            None => self.cluster().map_or("", |cluster| &cluster.state.id),
        }
    }

    /// Returns whether outward actions are paused, because the original cluster may still exist.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.recovery().is_some_and(ClusterRecovery::is_paused)
    }

    /// Checks that the cluster may act on anything outside itself.
    ///
    /// # Errors
    ///
    /// Returns an error if the cluster [is paused](Self::is_paused).
    pub fn check_not_paused(&self) -> Result<(), PausedError> {
        if self.is_paused() { Err(PausedError) } else { Ok(()) }
    }

    /// Returns whether the cluster is paused and also cut off from its former nodes, shared storage
    /// and the network.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.recovery().is_some_and(ClusterRecovery::is_isolated)
    }

    /// Returns whether no task may be created or scheduled.
    #[must_use]
    pub fn holds_tasks(&self) -> bool {
        self.recovery().is_some_and(ClusterRecovery::holds_tasks)
    }

    /// Returns whether `node` belongs to the original of this isolated cluster.
    #[must_use]
    pub fn is_isolated_from(&self, node: NodeId) -> bool {
        let recovery = self.recovery().filter(|recovery| recovery.is_isolated());
        recovery.is_some_and(|recovery| recovery.node(&node.to_string()).is_some())
    }
}
