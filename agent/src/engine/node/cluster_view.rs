//! The part of the cluster state that standalone containers depend on.

use std::collections::BTreeMap;

use shoal_network as net;
use shoal_proto::v1::Container;

/// What single containers go by of the cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ClusterView {
    /// Networks that are here.
    pub(crate) networks: BTreeMap<String, net::Network>,
    /// The MTUs of those that ask for one.
    pub(crate) mtus: BTreeMap<String, u32>,
    /// This node's, by id.
    pub(crate) containers: BTreeMap<String, Container>,
}
