//! Maintains the routes that the overlay needs.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use super::NextHop;
use crate::model::collections::{OrdMap, map_changes, set_entry};
use crate::model::desired::Overlay;
use crate::model::firewall::FirewallModel;

/// The next hop for each remote container and for the overlay address of each peer.
#[derive(Default)]
pub(super) struct RouteTable {
    nodes: Nodes,
    /// The node of each container at the last update, per address family.
    containers: [OrdMap<IpAddr, Ipv4Addr>; 2],
    routes: OrdMap<IpAddr, NextHop>,
}

/// The inputs that can affect every route.
#[derive(Default, PartialEq)]
struct Nodes {
    own_address: Option<Ipv4Addr>,
    /// Peers by overlay address.
    peers: BTreeMap<IpAddr, Ipv4Addr>,
    path_mtus: BTreeMap<Ipv4Addr, u32>,
}

impl Nodes {
    fn next_hop(&self, node: Ipv4Addr) -> NextHop {
        NextHop { node, mtu: self.path_mtus.get(&node).copied(), source: self.own_address }
    }
}

impl RouteTable {
    /// Returns the current routes, which share their unchanged parts with the previous result.
    pub(super) fn update(
        &mut self,
        overlay: &Overlay,
        views: &[FirewallModel],
        path_mtus: &BTreeMap<Ipv4Addr, u32>,
    ) -> OrdMap<IpAddr, NextHop> {
        let peers = overlay.addresses.iter().filter(|(node, _)| overlay.peers.contains_key(*node));
        let nodes = Nodes {
            own_address: overlay.own_address(),
            peers: peers.map(|(node, address)| (IpAddr::V4(*address), *node)).collect(),
            path_mtus: path_mtus.clone(),
        };
        if nodes != self.nodes {
            let routes =
                nodes.peers.iter().map(|(to, node)| (*to, nodes.next_hop(*node))).collect();
            *self = Self { nodes, routes, ..Self::default() };
        }
        for (family, known) in self.containers.iter_mut().enumerate() {
            let peers = views.get(family).and_then(|view| view.peers.as_ref());
            let now = peers.map(|peers| peers.container_nodes.clone()).unwrap_or_default();
            for (address, _, node) in map_changes(known, &now) {
                let node = self.nodes.peers.get(address).or(node);
                set_entry(&mut self.routes, address, node.map(|node| self.nodes.next_hop(*node)));
            }
            *known = now;
        }
        self.routes.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::conntrack_marks::Marks;
    use crate::model::firewall::FirewallModels;
    use crate::model::testing::random_steps;

    #[test]
    fn updates_equal_full_recomputation() {
        let (mut table, mut models) = (RouteTable::default(), FirewallModels::default());
        for (number, step) in random_steps().enumerate() {
            let views = models.update(&step.desired, &Marks::default(), &step.host);
            let Some(mut overlay) = step.desired.overlay else { continue };
            for node in step.invalid.into_iter().chain([overlay.local_addr]) {
                overlay.addresses.insert(node, Ipv4Addr::new(169, 254, 192, node.octets()[3]));
            }
            let mtus = step.host.unreachable.iter().map(|node| (*node, 1300)).collect();
            let expected = RouteTable::default().update(&overlay, &views, &mtus);
            assert_eq!(table.update(&overlay, &views, &mtus), expected, "step {number}");
        }
    }
}
