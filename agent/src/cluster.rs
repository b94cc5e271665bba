//! This node's cluster membership: joining, certificates, its role and the known managers.
//!
//! May depend on `host` and `config`.

pub(crate) mod managers;
pub(crate) mod membership;
pub(crate) mod role;

/// Whether a manager says that the cluster does not have this node any more.
pub(crate) fn is_removed(status: &tonic::Status) -> bool {
    status.metadata().contains_key("shoal-removed")
}
