//! The named sets and maps, and their elements apart from load balancing.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::port_ranges::host_port;
use crate::firewall::nft::change::Change;
use crate::firewall::nft::element::Element;
use crate::firewall::nft::element::Field::{
    Address, Interface, Mark, Node, Port, Protocol, Subnet, Zone,
};
use crate::model::collections::{map_changes, set_changes};
use crate::model::conntrack_marks;
use crate::model::firewall::FirewallModel;

/// The name and type of every set and map. A table has those that its rules refer to.
const SETS: &[(&str, &str)] = &[
    ("subnets", "type ADDRESS; flags interval;"),
    ("same_network", "type ADDRESS . ADDRESS; flags interval;"),
    ("internal", "type ADDRESS; flags interval;"),
    ("no_icc", "type ADDRESS; flags interval;"),
    ("no_masquerade", "type ADDRESS; flags interval;"),
    ("overlay_subnets", "type ADDRESS; flags interval;"),
    ("gateways", "type ADDRESS;"),
    ("gateway_of", "type ADDRESS : ADDRESS; flags interval;"),
    ("dns", "type ADDRESS : ADDRESS . inet_service;"),
    ("dns_of", "type ADDRESS : ADDRESS . inet_service; flags interval;"),
    // Interfaces that had forwarding disabled before the engine enabled it.
    ("no_forward", "type ifname;"),
    ("bridges", "type ifname . ifname;"),
    ("cloud_metadata", "type ADDRESS;"),
    ("metadata_clients", "type ADDRESS;"),
    ("offline", "type ADDRESS;"),
    ("peers", "type ipv4_addr;"),
    ("peer_marks", "type ether_addr : mark;"),
    // The zone type has no name in nft.
    ("peer_zones", "typeof ether saddr : ct zone"),
    ("peer_containers", "type ipv4_addr . ADDRESS;"),
    ("stale_endpoints", "type ether_addr . ADDRESS;"),
    // Pairs each local container address with itself, to detect hairpin connections.
    ("hairpin", "type ADDRESS . ADDRESS;"),
    ("throttled", "type ADDRESS;"),
    ("targets", "type ADDRESS . inet_proto . inet_service;"),
    ("http_backends", "type ADDRESS . inet_service;"),
    ("dnat_ports", "type inet_proto . inet_service;"),
    ("preserved_ports", "type ADDRESS . inet_service;"),
    ("refused", "type inet_proto . inet_service;"),
    ("refused_at", "type ADDRESS . inet_proto . inet_service;"),
    ("vip_slots", "type ADDRESS : classid;"),
    ("port_slots", "type inet_proto . inet_service : classid;"),
    ("port_slots_at", "type ADDRESS . inet_proto . inet_service : classid;"),
    ("pools", "type classid : verdict;"),
    ("endpoints", "type classid : ADDRESS;"),
    ("endpoint_ports", "type classid : ADDRESS . inet_service;"),
    ("shifted_endpoints", "type classid : ADDRESS;"),
    ("shifted", "type inet_proto . inet_service : inet_service;"),
    ("shifted_at", "type ADDRESS . inet_proto . inet_service : inet_service;"),
];

/// Returns the name and type of each set that `rules` refer to.
pub(super) fn used_by(rules: &str) -> Vec<(&'static str, &'static str)> {
    let words = rules.split_whitespace();
    let used: BTreeSet<&str> = words.filter_map(|word| word.strip_prefix('@')).collect();
    SETS.iter().copied().filter(|(name, _)| used.contains(name)).collect()
}

/// Returns the model without the parts that change with tasks. The static chains do not depend on
/// those parts.
pub(super) fn without_tasks(view: &FirewallModel) -> FirewallModel {
    let mut rest = view.clone();
    rest.local_addresses.clear();
    rest.balancers.clear();
    rest.forwarded_ports.clear();
    rest.endpoints.clear();
    rest.throttled.clear();
    rest.metadata_clients.clear();
    rest.offline.iter_mut().for_each(BTreeSet::clear);
    rest.refused.clear();
    rest.targets.clear();
    rest.source_ports.preserved.clear();
    rest.source_ports.published.clear();

    if let Some(backends) = &mut rest.http_backends {
        backends.clear();
    }
    if let Some(peers) = &mut rest.peers {
        peers.container_nodes.clear();
        peers.stale_endpoints.clear();
    }
    rest
}

/// Returns the elements for the networks, the peers and the host.
pub(super) fn topology(view: &FirewallModel) -> BTreeSet<Element> {
    let mut all = BTreeSet::new();
    for network in &view.networks {
        let subnet = |set: &'static str| Element::new(set, [Subnet(network.subnet)]);
        let gateway = || Address(network.gateway);
        all.extend([
            subnet("subnets"),
            subnet("gateway_of").with([gateway()]),
            Element::new("same_network", [Subnet(network.subnet), Subnet(network.subnet)]),
            Element::new("gateways", [gateway()]),
        ]);

        all.extend(network.internal.then(|| subnet("internal")));
        all.extend(network.policy.disable_icc.then(|| subnet("no_icc")));
        all.extend(network.policy.disable_masquerade.then(|| subnet("no_masquerade")));
        all.extend(network.is_shared.then(|| subnet("overlay_subnets")));
        if let Some(port) = network.dns {
            let keys = [Element::new("dns", [gateway()]), subnet("dns_of")];
            all.extend(keys.map(|key| key.with([gateway(), Port(port)])));
        }
    }

    for device in &view.restricted_devices {
        let name = || Interface(device.name.clone());
        all.insert(Element::new("no_forward", [name()]));
        all.extend(device.is_bridge.then(|| Element::new("bridges", [name(), name()])));
    }
    all.extend(view.blocked_metadata().map(|at| Element::new("cloud_metadata", [Address(at)])));

    if let Some(peers) = &view.peers {
        for &(peer, mark) in &peers.marks {
            all.extend([
                Element::new("peers", [Address(peer.into())]),
                Element::new("peer_marks", [Node(peer)]).with([Mark(mark)]),
                Element::new("peer_zones", [Node(peer)]).with([Zone(conntrack_marks::zone(mark))]),
            ]);
        }
    }
    all
}

/// Records the elements that differ because of tasks. The models must have the same static chains.
pub(super) fn task_changes(old: &FirewallModel, new: &FirewallModel, change: &mut Change) {
    let mut record = |element: Element, is_added: bool| change.record([element], is_added);
    for (at, is_added) in changes(&old.local_addresses, &new.local_addresses) {
        record(Element::new("hairpin", [Address(at), Address(at)]), is_added);
    }
    for (at, is_added) in changes(&old.metadata_clients, &new.metadata_clients) {
        record(Element::new("metadata_clients", [Address(at)]), is_added);
    }
    if let (Some(old), Some(new)) = (&old.offline, &new.offline) {
        for (at, is_added) in changes(old, new) {
            record(Element::new("offline", [Address(at)]), is_added);
        }
    }
    for (at, is_added) in changes(&old.throttled, &new.throttled) {
        record(Element::new("throttled", [Address(at)]), is_added);
    }

    for ((at, protocol, ports), is_added) in changes(&old.targets, &new.targets) {
        if ports.is_single() {
            let key = [Address(at), Protocol(protocol), Port(ports.first)];
            record(Element::new("targets", key), is_added);
        }
    }

    for (&(protocol, port), is_added) in set_changes(&old.forwarded_ports, &new.forwarded_ports) {
        record(Element::new("dnat_ports", [Protocol(protocol), Port(port)]), is_added);
    }
    for (&port, is_added) in set_changes(&old.refused, &new.refused) {
        record(host_port(["refused", "refused_at"], port), is_added);
    }

    let preserved = set_changes(&old.source_ports.preserved, &new.source_ports.preserved);
    for (&(at, ports), is_added) in preserved {
        if ports.is_single() {
            record(Element::new("preserved_ports", [Address(at), Port(ports.first)]), is_added);
        }
    }

    if let (Some(old), Some(new)) = (&old.http_backends, &new.http_backends) {
        for (backend, is_added) in set_changes(old, new) {
            let key = [Address(IpAddr::V4(*backend.ip())), Port(backend.port())];
            record(Element::new("http_backends", key), is_added);
        }
    }

    if let (Some(old), Some(new)) = (&old.peers, &new.peers) {
        for ((node, at), is_added) in changes(&old.stale_endpoints, &new.stale_endpoints) {
            record(Element::new("stale_endpoints", [Node(node), Address(at)]), is_added);
        }
        for (&at, before, after) in map_changes(&old.container_nodes, &new.container_nodes) {
            let on = |node: &Ipv4Addr| {
                Element::new("peer_containers", [Address(IpAddr::V4(*node)), Address(at)])
            };
            change.record(before.map(on), false);
            change.record(after.map(on), true);
        }
    }
}

/// Returns each item that is in only one of the sets, and whether it was added.
fn changes<T: Ord + Copy>(old: &BTreeSet<T>, new: &BTreeSet<T>) -> Vec<(T, bool)> {
    old.symmetric_difference(new).map(|item| (*item, new.contains(item))).collect()
}
