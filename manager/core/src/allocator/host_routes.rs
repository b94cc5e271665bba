//! An index of host routes for fast overlap checks against many candidate subnets.

use std::sync::Arc;

use ipnet::IpNet;
use shoal_proto::v1::NodeRole;

use crate::store::{Network, Node, Store};

/// Minimum prefix length of a route that blocks allocation. Wider routes, such as a VPN's
/// `0.0.0.0/1` and `128.0.0.0/1`, act as default routes and would block every subnet.
const MIN_PREFIX_LEN: u8 = 8;

/// Returns the node's host routes that subnets must not overlap.
pub(super) fn routes(node: &Node) -> impl Iterator<Item = IpNet> {
    let routes = node.description.host_routes.iter().filter_map(|route| route.parse().ok());
    routes.filter(|route: &IpNet| route.prefix_len() >= MIN_PREFIX_LEN)
}

/// A sorted set of non-overlapping routes.
pub(super) struct RouteSet(Vec<IpNet>);

impl RouteSet {
    pub(super) fn from_nodes<'a>(nodes: impl IntoIterator<Item = &'a Arc<Node>>) -> Self {
        Self(IpNet::aggregate(&nodes.into_iter().flat_map(|node| routes(node)).collect()))
    }

    pub(super) fn from_managers(store: &Store) -> Self {
        Self::from_nodes(store.nodes().filter(|node| node.effective_role() == NodeRole::Manager))
    }

    /// Indexes the subnets of `networks`.
    pub(super) fn from_networks<'a>(networks: impl IntoIterator<Item = &'a Arc<Network>>) -> Self {
        let subnets = networks
            .into_iter()
            .flat_map(|network| [network.subnet, network.subnet6.map(IpNet::V6)]);
        Self(IpNet::aggregate(&subnets.flatten().collect()))
    }

    /// Returns whether any route overlaps `range`.
    pub(super) fn overlaps(&self, range: impl Into<IpNet>) -> bool {
        let range = range.into();
        let first = self.0.partition_point(|route| route.broadcast() < range.network());
        self.0.get(first).is_some_and(|route| route.network() <= range.broadcast())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::node;

    #[test]
    fn range_overlaps_containing_or_contained_route() {
        let mut host = node(1);
        let routes = ["0.0.0.0/1", "10.2.0.0/16", "10.1.0.7/32", "10.2.3.0/24", "fd00::/64", "?"];
        host.description.host_routes = routes.map(str::to_owned).to_vec();
        let routed = RouteSet::from_nodes([&Arc::new(host)]);
        for (range, is_routed) in [
            ("10.0.0.0/22", false),
            ("10.1.0.0/22", true),
            ("10.1.4.0/22", false),
            ("10.2.252.0/22", true),
            ("10.3.0.0/22", false),
            ("fd00::/48", true),
            ("fd00:1::/64", false),
        ] {
            assert_eq!(routed.overlaps(range.parse::<IpNet>().unwrap()), is_routed, "{range}");
        }
    }
}
