//! Keeps containers from matching the ranges that are meant for the surrounding network.
//!
//! A container's connection has its own address or, after masquerading or the userspace port proxy,
//! the address of a node. Neither says anything about who runs the container.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

/// The addresses of the cluster's nodes and container networks.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ClusterAddresses {
    nodes: BTreeSet<IpAddr>,
    subnets: Vec<IpNet>,
}

impl ClusterAddresses {
    /// Creates the set. `gateways` have the prefix lengths of their networks' subnets.
    pub fn new(nodes: impl IntoIterator<Item = IpAddr>, gateways: Vec<IpNet>) -> Self {
        let nodes = nodes.into_iter().chain(gateways.iter().map(IpNet::addr)).collect();
        Self { nodes, subnets: gateways }
    }

    /// Returns whether one of `ranges` admits `address`. A node's address must be listed by itself,
    /// and a container's address by a range that does not extend beyond its network.
    #[must_use]
    pub fn matches(&self, ranges: &[IpNet], address: IpAddr) -> bool {
        let mut matching = ranges.iter().filter(|range| range.contains(&address));
        matching.any(|range| match self.is_node(address) {
            true => range.prefix_len() == range.max_prefix_len(),
            false => self.subnets.iter().all(|net| !net.contains(&address) || net.contains(range)),
        })
    }

    /// Nodes do not report their loopback and link-local addresses, which include their addresses
    /// inside the overlay.
    fn is_node(&self, address: IpAddr) -> bool {
        let is_link_local = match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        is_link_local || address.is_loopback() || self.nodes.contains(&address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::route::parse_range;

    #[test]
    fn wider_ranges_exclude_nodes_and_containers() {
        let nodes = ["10.0.0.1", "fd00::1"].map(|node| node.parse().unwrap());
        let cluster = ClusterAddresses::new(nodes, vec!["10.208.0.1/24".parse().unwrap()]);
        for (range, address, expected) in [
            ("10.0.0.0/8", "10.0.0.2", true),
            ("10.0.0.0/8", "10.0.0.1", false),
            ("10.0.0.1", "10.0.0.1", true),
            ("fd00::/64", "fd00::1", false),
            ("fd00::1/128", "fd00::1", true),
            ("10.0.0.0/8", "10.208.0.5", false),
            ("10.208.0.0/24", "10.208.0.5", true),
            ("10.208.0.0/24", "10.208.0.1", false),
            ("0.0.0.0/0", "169.254.192.1", false),
            ("127.0.0.0/8", "127.0.0.1", false),
            ("127.0.0.1", "127.0.0.1", true),
        ] {
            let matches = cluster.matches(&[parse_range(range).unwrap()], address.parse().unwrap());
            assert_eq!(matches, expected, "{address} in {range}");
        }
    }
}
