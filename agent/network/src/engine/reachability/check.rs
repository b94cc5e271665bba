//! Diagnoses the overlay paths to other nodes.
//!
//! The peer's kernel answers every probe, so a busy or stopped agent does not fail a path. An echo
//! reply returns through the overlay, but the reset that answers a TCP probe does not. Together they
//! show which direction is blocked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, SystemTime};

use super::path_mtu::{self, OverlayPaths};
use super::ping::Echo;
use crate::engine::Engine;
use crate::model::desired::Peer;

/// Allows for packet loss and for a WireGuard handshake on an intercontinental path.
const ECHO: Echo = Echo { size: 128, attempts: 4, pause: Duration::from_millis(400) };
/// Number of additional round trips. The shortest is reported as the latency.
const LATENCY_SAMPLES: usize = 2;

/// The outcome of probing a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PathState {
    /// Overlay packets reach the peer.
    Open,
    /// The peer responds, but not through the overlay.
    Blocked,
    /// The peer does not respond at all.
    Unreachable,
    /// This node has no overlay route to the peer.
    #[default]
    Unconfigured,
}

/// Measurements of the path to one peer.
#[derive(Debug, Clone, Copy, Default)]
pub struct PathReport {
    /// Whether the path works.
    pub state: PathState,
    /// Round-trip time through the overlay.
    pub latency: Option<Duration>,
    /// Size in bytes of the largest inner packet that passed.
    pub mtu: Option<u32>,
    /// Time of the last WireGuard handshake.
    pub handshake: Option<SystemTime>,
}

/// The result of [`Engine::check_paths`].
#[derive(Debug, Clone)]
pub struct PathReports {
    /// Whether overlay packets are sent through WireGuard.
    pub is_encrypted: bool,
    /// The UDP port that carries the overlay.
    pub udp_port: u16,
    /// Reports by peer address. Peers without an overlay route are omitted.
    pub peers: BTreeMap<Ipv4Addr, PathReport>,
}

impl Engine {
    /// Probes the overlay paths to `peers` concurrently. Takes a few seconds if any path is broken.
    pub async fn check_paths(&self, peers: &BTreeMap<Ipv4Addr, Peer>) -> PathReports {
        let mut reports = BTreeMap::new();
        if let Some(mut paths) = self.overlay_paths().await {
            paths.marks.retain(|peer, _| peers.contains_key(peer));
            reports = probe(&paths, peers).await;
        }
        let handshakes = self.handshakes().await;
        for (peer, report) in &mut reports {
            report.handshake = handshakes.as_ref().and_then(|times| times.get(peer).copied());
        }
        let is_encrypted = handshakes.is_some();
        let udp_port =
            if is_encrypted { shoal_proto::net::WIREGUARD_PORT } else { crate::overlay::PORT };
        PathReports { is_encrypted, udp_port, peers: reports }
    }
}

async fn probe(
    paths: &OverlayPaths,
    peers: &BTreeMap<Ipv4Addr, Peer>,
) -> BTreeMap<Ipv4Addr, PathReport> {
    let mut latencies = ECHO.round_trips(&paths.marks).await.unwrap_or_default();
    let mut replying = paths.marks.clone();
    let mut silent = peers.clone();
    replying.retain(|peer, _| latencies.contains_key(peer));
    silent.retain(|peer, _| paths.marks.contains_key(peer) && !replying.contains_key(peer));

    for _ in 0..LATENCY_SAMPLES {
        let samples = Echo { attempts: 1, ..ECHO }.round_trips(&replying).await;
        for (peer, sample) in samples.unwrap_or_default() {
            latencies.entry(peer).and_modify(|latency| *latency = sample.min(*latency));
        }
    }

    let via_overlay = true;
    let (mtus, one_way, live_hosts): (_, BTreeSet<_>, BTreeSet<_>) = tokio::join!(
        path_mtu::largest_sizes(replying, paths.mtu),
        path_mtu::connected(paths, &silent, via_overlay),
        super::probe_all(&silent),
    );

    let report = |peer: &Ipv4Addr| {
        let latency = latencies.get(peer).copied();
        let state = if latency.is_some() || one_way.contains(peer) {
            PathState::Open
        } else if live_hosts.contains(peer) {
            PathState::Blocked
        } else {
            PathState::Unreachable
        };
        (*peer, PathReport { state, latency, mtu: mtus.get(peer).copied(), handshake: None })
    };
    paths.marks.keys().map(report).collect()
}
