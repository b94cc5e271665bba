//! What hosts have routes to, in a form that thousands of ranges can be held against.

use std::sync::Arc;

use ipnet::IpNet;
use shoal_proto::v1::NodeRole;

use crate::store::{Node, Store};

/// Wider routes lead everywhere, as a VPN's `0.0.0.0/1` and `128.0.0.0/1` do in place of a default route: whoever has one
/// has no network there, and no range would be free.
const WIDEST: u8 = 8;

/// Routes of a node's host that keep networks away.
pub(super) fn routes(node: &Node) -> impl Iterator<Item = IpNet> {
    let routes = node.description.host_routes.iter().filter_map(|route| route.parse().ok());
    routes.filter(|route: &IpNet| route.prefix_len() >= WIDEST)
}

/// Ranges in order, none of which overlaps another.
pub(super) struct Routed(Vec<IpNet>);

impl Routed {
    pub(super) fn by<'a>(nodes: impl IntoIterator<Item = &'a Arc<Node>>) -> Self {
        Self(IpNet::aggregate(&nodes.into_iter().flat_map(|node| routes(node)).collect()))
    }

    pub(super) fn by_managers(store: &Store) -> Self {
        Self::by(store.nodes().filter(|node| node.present_role() == NodeRole::Manager))
    }

    /// Whether a route leads into the range.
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
    fn a_range_is_routed_when_it_has_a_route_or_is_in_one() {
        let mut host = node(1);
        let routes = ["0.0.0.0/1", "10.2.0.0/16", "10.1.0.7/32", "10.2.3.0/24", "fd00::/64", "?"];
        host.description.host_routes = routes.map(str::to_owned).to_vec();
        let routed = Routed::by([&Arc::new(host)]);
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
