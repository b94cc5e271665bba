//! Checks the overlay paths from this node, on request and periodically for the managers' alert.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_network::{self as net, PathState};
use shoal_proto::MAX_PROBED_PEERS;
use shoal_proto::api::time::{proto_duration, timestamp};
use shoal_proto::v1::{NetworkPath, NetworkPathState, Peer};
use shoal_spawn::sync::Modify as _;
use tokio::time::sleep;

use super::Node;

/// Interval between checks while all paths work.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between checks after a failure.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Number of consecutive failed checks after which a path is reported.
const FAILURE_THRESHOLD: u32 = 3;

/// Probes the paths that involve the node with the ID `focus`, or a sample if it is empty.
pub(crate) async fn check(node: &Node, focus: &str) -> Vec<NetworkPath> {
    let peers = select(&node.peers.borrow(), &node.id.to_string(), focus);
    let address = |peer: &Peer| node.peer_addresses.address(&peer.address);

    let target = |peer: &Peer| {
        let port = peer.address.rsplit(':').next()?.parse().ok()?;
        Some((address(peer)?, net::Peer { port, is_unresponsive: false }))
    };
    let targets: BTreeMap<_, _> = peers.iter().filter_map(target).collect();
    let reports = node.network.check_paths(&targets).await;

    let path = |peer: &Peer| {
        let report = address(peer).and_then(|address| reports.peers.get(&address).copied());
        let report = report.unwrap_or_default();
        let state = match report.state {
            PathState::Open => NetworkPathState::Ok,
            PathState::Blocked => NetworkPathState::Blocked,
            PathState::Unreachable => NetworkPathState::Unreachable,
            PathState::Unconfigured => NetworkPathState::Unconfigured,
        };
        NetworkPath {
            target_id: peer.node_id.clone(),
            state: state.into(),
            latency: report.latency.map(proto_duration),
            mtu: report.mtu.unwrap_or_default(),
            encrypted: reports.is_encrypted,
            last_handshake: report.handshake.map(timestamp),
            udp_port: reports.udp_port.into(),
            ..NetworkPath::default()
        }
    };

    // Agents on the same host need no overlay.
    let is_remote = |peer: &&Peer| address(peer).is_none_or(|ip| Some(ip) != node.address());
    peers.iter().filter(is_remote).map(path).collect()
}

/// Selects the peers to probe. The sample is this node's successors in the ring of node IDs, so
/// every node is probed by equally many others.
fn select(peers: &BTreeMap<String, Peer>, own: &str, focus: &str) -> Vec<Peer> {
    let ring = peers.range(own.to_owned()..).chain(peers.range(..own.to_owned()));
    let ring =
        ring.map(|(_, peer)| peer).filter(|peer| peer.node_id != own && !peer.heartbeat_expired);
    match focus {
        "" => ring.take(MAX_PROBED_PEERS).cloned().collect(),
        _ => ring.filter(|peer| focus == own || focus == peer.node_id).cloned().collect(),
    }
}

/// Reports the paths that keep failing in the node's warnings. Never returns.
pub(crate) async fn monitor(node: &Node) {
    let own = node.id.to_string();
    let mut peers = node.peers.subscribe();
    let mut failures: BTreeMap<String, u32> = BTreeMap::new();

    loop {
        if failures.is_empty() {
            // The sender is in `node`.
            let _ = peers.wait_for(|peers| peers.keys().any(|id| *id != own)).await;
        }
        sleep(if failures.is_empty() { CHECK_INTERVAL } else { RECHECK_INTERVAL }).await;

        let mut failed = check(node, "").await;
        failed.retain(|path| {
            matches!(path.state(), NetworkPathState::Blocked | NetworkPathState::Unreachable)
        });
        let count = |id: &String| failures.get(id).map_or(1, |count| count.saturating_add(1));
        failures =
            failed.iter().map(|path| (path.target_id.clone(), count(&path.target_id))).collect();
        failed.retain(|path| failures[&path.target_id] >= FAILURE_THRESHOLD);

        node.warnings.modify_if(|warnings| {
            let before = warnings.clone();
            warnings.overlay_port = failed.first().map_or(0, |path| path.udp_port);
            warnings.unreachable_node_ids = failed.into_iter().map(|path| path.target_id).collect();
            *warnings != before
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_bounded_wraps_around_and_skips_down_nodes() {
        let peer = |number: u32| {
            let (node_id, heartbeat_expired) = (format!("{number:04}"), number == 0);
            (node_id.clone(), Peer { node_id, heartbeat_expired, ..Peer::default() })
        };
        let peers = (0..5000).map(peer).collect();
        let sample = select(&peers, "4998", "");
        assert_eq!(sample.len(), MAX_PROBED_PEERS);
        assert_eq!([&sample[0].node_id, &sample[1].node_id], ["4999", "0001"]);
        assert_eq!(["4998", "0100"].map(|focus| select(&peers, "4998", focus).len()), [4998, 1]);
    }
}
