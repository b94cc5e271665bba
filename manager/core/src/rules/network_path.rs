//! Interprets what nodes report about the overlay paths between them.

use std::collections::{BTreeMap, BTreeSet};

pub use shoal_proto::MAX_PROBED_PEERS;
use shoal_proto::NodeId;
use shoal_proto::v1::{NetworkPath, NetworkPathState, NodeState};

use crate::rules::host_firewall;
use crate::store::{Node, Store};

/// Adds names and a remedy to a path that `source` reported. Returns `None` for an unknown node.
#[must_use]
pub fn describe(store: &Store, source: NodeId, path: NetworkPath) -> Option<NetworkPath> {
    let (source, target) = (store.node(source)?, store.node(path.target_id.parse().ok()?)?);
    let (from, to, port) = (name_and_host(source), name_and_host(target), path.udp_port);
    let remedy = match path.state() {
        NetworkPathState::Ok => String::new(),
        NetworkPathState::Blocked => {
            let finding = host_firewall::blocking(target, &format!("{port}/udp"));
            let command = finding.map(|finding| format!(": {}", finding.fix)).unwrap_or_default();
            format!("open UDP port {port} on {to} for {from}{command}")
        }
        NetworkPathState::Unreachable => format!(
            "check the advertised address of {to} and the route from {from}, and open UDP port {port}"
        ),
        NetworkPathState::Unconfigured | NetworkPathState::Unspecified => format!(
            "check that {from} and {to} advertise routable IPv4 addresses, and read their agents' logs"
        ),
    };
    Some(NetworkPath {
        source_id: source.id.to_string(),
        source_name: source.spec.name.clone(),
        target_name: target.spec.name.clone(),
        remedy,
        ..path
    })
}

fn name_and_host(node: &Node) -> String {
    let address = node.status.address.as_str();
    format!("{} ({})", node.spec.name, address.rsplit_once(':').map_or(address, |(host, _)| host))
}

/// The broken paths that are attributed to one node.
#[derive(Debug, Default)]
pub(crate) struct BrokenPaths<'a> {
    /// Names of the nodes at the other ends.
    pub(crate) peers: BTreeSet<&'a str>,
    pub(crate) udp_port: u32,
}

/// Returns the broken paths between nodes that are not down. Each is attributed to the end that has
/// more broken paths, so that one misconfigured firewall raises one alert.
pub(crate) fn broken(store: &Store) -> BTreeMap<NodeId, BrokenPaths<'_>> {
    let is_up = |node: &Node| node.status.state() != NodeState::Down && !node.is_shutting_down();
    let mut paths = Vec::new();
    // Counts all of a node's broken paths, and the inbound paths among them.
    let mut counts: BTreeMap<NodeId, (usize, usize)> = BTreeMap::new();
    for source in store.nodes().filter(|node| is_up(node)) {
        let Some(warnings) = &source.status.warnings else { continue };
        let targets =
            warnings.unreachable_node_ids.iter().filter_map(|id| store.node(id.parse().ok()?));
        for target in targets.filter(|node| is_up(node)) {
            counts.entry(source.id).or_default().0 += 1;
            let count = counts.entry(target.id).or_default();
            *count = (count.0 + 1, count.1 + 1);
            paths.push(([source, target], warnings.overlay_port));
        }
    }
    let mut broken: BTreeMap<NodeId, BrokenPaths<'_>> = BTreeMap::new();
    for (mut ends, udp_port) in paths {
        ends.sort_by_key(|node| (counts[&node.id], node.id));
        let [peer, suspect] = ends;
        let entry = broken.entry(suspect.id).or_default();
        entry.peers.insert(&peer.spec.name);
        entry.udp_port = udp_port;
    }
    broken
}
