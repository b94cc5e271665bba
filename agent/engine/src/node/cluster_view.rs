//! The part of the cluster state that standalone containers depend on.

use std::collections::BTreeMap;

use shoal_network as net;
use shoal_proto::v1::{Container, Network};

/// The cluster state that standalone containers need.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ClusterView {
    /// Networks present on this node, by ID.
    pub(crate) networks: BTreeMap<String, net::Network>,
    /// The managers' objects for `networks`, with their specs.
    pub(crate) network_objects: Vec<Network>,
    /// MTUs of the networks that set one.
    pub(crate) mtus: BTreeMap<String, u32>,
    /// This node's standalone containers as known to the managers, by ID.
    pub(crate) containers: BTreeMap<String, Container>,
}
