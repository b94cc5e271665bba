//! This node's cluster membership: joining, certificates, its role and the known managers.
//!
//! May depend on `host` and `config`.

pub(crate) mod address;
pub(crate) mod crashes;
mod manager_findings;
pub(crate) mod managers;
pub(crate) mod membership;
pub(crate) mod role;

/// Returns whether a status reports that this node was removed from the cluster.
pub(crate) fn is_removed(status: &tonic::Status) -> bool {
    status.metadata().contains_key("shoal-removed")
}
