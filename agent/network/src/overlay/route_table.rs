//! Maintains the routes that the overlay needs.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::net::{IpAddr, Ipv4Addr};

use super::NextHop;
use crate::model::collections::{OrdMap, keys_with_values, map_changes, set_entry};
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

/// The inputs that describe nodes rather than containers.
#[derive(Default)]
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
        if nodes.own_address != self.nodes.own_address {
            // It is the source address of every route.
            *self = Self::default();
        }

        let before = replace(&mut self.nodes, nodes);
        let mut affected = changed_keys(&before.peers, &self.nodes.peers);
        let changed_paths = changed_keys(&before.path_mtus, &self.nodes.path_mtus);
        let peers = self.nodes.peers.iter().filter(|(_, node)| changed_paths.contains(*node));
        affected.extend(peers.map(|(address, _)| *address));

        for (family, known) in self.containers.iter_mut().enumerate() {
            let peers = views.get(family).and_then(|view| view.peers.as_ref());
            let now = peers.map(|peers| peers.container_nodes.clone()).unwrap_or_default();
            affected.extend(map_changes(known, &now).map(|(address, ..)| *address));
            affected.extend(keys_with_values(&now, &changed_paths));
            *known = now;
        }

        for address in affected {
            let next_hop = self.node_of(address).map(|node| self.nodes.next_hop(node));
            set_entry(&mut self.routes, &address, next_hop);
        }
        self.routes.clone()
    }

    /// Returns the node that has `address`. A peer's overlay address outranks a container's.
    fn node_of(&self, address: IpAddr) -> Option<Ipv4Addr> {
        let of_container = self.containers.iter().find_map(|nodes| nodes.get(&address));
        self.nodes.peers.get(&address).or(of_container).copied()
    }
}

/// Returns the keys whose values differ, or that only one of the maps has.
fn changed_keys<K: Ord + Copy, V: PartialEq>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> BTreeSet<K> {
    if old == new {
        return BTreeSet::new();
    }
    old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).copied().collect()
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
