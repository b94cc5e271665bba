//! The cluster-wide state as a store object.

use shoal_proto::v1::ClusterState;

use super::Meta;

/// The singleton object with cluster-wide state.
#[derive(Debug, Clone, PartialEq)]
pub struct Cluster {
    /// Version and timestamps.
    pub meta: Meta,
    /// The cluster ID, root CA, secrets and settings.
    pub state: ClusterState,
}
