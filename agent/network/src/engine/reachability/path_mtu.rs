//! Path MTU discovery for the overlay.
//!
//! A path can silently drop packets that the interfaces at both ends accept (a PMTU black hole, RFC
//! 2923, section 2.1), so that large responses hang. Encapsulated probes find the largest size that
//! passes. It is set as the MTU of the routes to that node's containers, and the kernel reports it
//! to senders.
//!
//! Some virtual NICs compute wrong checksums for encapsulated packets, so that ping works but TCP
//! does not. Checksum offload is disabled if that fixes the problem.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use nix::sys::socket::{setsockopt, sockopt};
use shoal_proto::backoff::doubled;
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::offload;
use super::ping::Echo;
use super::rotation::Rotation;
use crate::engine::Engine;
use crate::model::desired::Peer;

/// Interval at which every path is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before probing, to let routes to new nodes be installed.
const SETTLE_DELAY: Duration = Duration::from_secs(1);
/// Initial retry interval for peers whose overlay is not ready. Doubles up to [`PROBE_INTERVAL`].
const INITIAL_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Probe size in bytes that fits any path.
const MIN_PROBE_SIZE: u32 = 128;
/// Sizes in bytes to try if full-size packets are dropped.
const FALLBACK_SIZES: [u32; 7] = [1400, 1350, 1280, 1200, 1000, 800, 576];
const PING_ATTEMPTS: u16 = 3;
const PING_TIMEOUT: Duration = Duration::from_millis(200);
/// Timeout of a TCP probe. Allows for one SYN retransmission after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The overlay paths to other nodes.
#[derive(Debug)]
pub(crate) struct OverlayPaths {
    /// This node's address on its own interface.
    pub(crate) local_addr: Ipv4Addr,
    /// Index of the VXLAN interface.
    pub(crate) device: u32,
    /// Routing mark for each peer.
    pub(crate) marks: BTreeMap<Ipv4Addr, u32>,
    /// MTU of the VXLAN interface in bytes.
    pub(crate) mtu: u32,
}

/// The probe results for one VXLAN interface. A recreated interface has another MTU or underlay, and
/// has offload enabled again.
#[derive(Default)]
struct Measurements {
    /// Index of the interface.
    device: u32,
    /// The peers that have replied in the current [`PROBE_INTERVAL`], each with its state at that
    /// time. That is `None` while this node has no networks.
    measured: BTreeMap<Ipv4Addr, Option<Peer>>,
    /// The peers for which checksum offload has been checked.
    offload_checked: BTreeSet<Ipv4Addr>,
    offload_turns: Rotation,
    has_tried_without_offload: bool,
}

impl Measurements {
    /// Starts an interval in which every path is measured again. Offload is a property of the local
    /// network card, so a few peers suffice to recheck it.
    fn start_interval(&mut self) {
        self.measured.clear();
        for node in self.offload_turns.advance(self.offload_checked.iter().copied()) {
            self.offload_checked.remove(&node);
        }
    }

    /// Returns the marks of the peers that have not replied in this interval, or have changed since.
    fn due(
        &mut self,
        paths: &OverlayPaths,
        peers: &BTreeMap<Ipv4Addr, Peer>,
    ) -> BTreeMap<Ipv4Addr, u32> {
        if self.device != paths.device {
            *self = Self { device: paths.device, ..Self::default() };
        }
        self.measured.retain(|node, state| state.as_ref() == peers.get(node));
        self.offload_checked.retain(|node| peers.contains_key(node));

        let mut due = paths.marks.clone();
        due.retain(|node, _| !self.measured.contains_key(node));
        due
    }

    /// Records the peers that have replied. Returns those for which offload must be checked.
    fn record(
        &mut self,
        replied: &BTreeSet<Ipv4Addr>,
        peers: &BTreeMap<Ipv4Addr, Peer>,
    ) -> BTreeMap<Ipv4Addr, Peer> {
        let mut unchecked = BTreeMap::new();
        for node in replied {
            let peer = peers.get(node).copied();
            self.measured.insert(*node, peer);
            if let Some(peer) = peer
                && self.offload_checked.insert(*node)
            {
                unchecked.insert(*node, peer);
            }
        }
        unchecked
    }
}

/// Probes the path MTU and checksum offload for all peers. When a peer changes, only its path is
/// probed early. Never returns.
pub(crate) async fn run(engine: Engine, mut peers: watch::Receiver<BTreeMap<Ipv4Addr, Peer>>) {
    let mut path_mtus = BTreeMap::new();
    let mut pause = INITIAL_RETRY_INTERVAL;
    let mut measurements = Measurements::default();
    let mut next_interval = Instant::now();

    loop {
        peers.mark_unchanged();
        sleep(SETTLE_DELAY).await;
        if next_interval <= Instant::now() {
            measurements.start_interval();
            next_interval = Instant::now() + PROBE_INTERVAL;
        }

        if let Some(paths) = engine.overlay_paths().await {
            let before = path_mtus.clone();
            let now = peers.borrow().clone();
            let have_all_replied = probe(&paths, &now, &mut measurements, &mut path_mtus).await;
            pause =
                if have_all_replied { PROBE_INTERVAL } else { doubled(pause, 1, PROBE_INTERVAL) };

            for (node, size) in path_mtus.iter().filter(|(node, _)| !before.contains_key(*node)) {
                tracing::warn!(
                    %node,
                    size,
                    "the path to this node drops packets larger than this size; lowering the MTU \
                     of routes to its containers"
                );
            }

            if path_mtus != before {
                engine.set_path_mtus(path_mtus.clone()).await;
            }
        } else if peers.borrow().is_empty() {
            // The sender stays alive because this task holds the engine.
            let _ = peers.changed().await;
            pause = INITIAL_RETRY_INTERVAL;
            continue;
        }

        if timeout_at(next_interval.min(Instant::now() + pause), peers.changed()).await.is_ok() {
            pause = INITIAL_RETRY_INTERVAL;
        }
    }
}

/// Probes the paths that are due, and updates the reduced path MTUs of the peers that reply. Returns
/// whether all of them did.
async fn probe(
    paths: &OverlayPaths,
    peers: &BTreeMap<Ipv4Addr, Peer>,
    measurements: &mut Measurements,
    path_mtus: &mut BTreeMap<Ipv4Addr, u32>,
) -> bool {
    let due = measurements.due(paths, peers);
    path_mtus.retain(|node, _| paths.marks.contains_key(node));

    // Most paths pass full-size packets, and then need no other probe.
    let mut replied = ping(&due, paths.mtu).await;
    path_mtus.retain(|node, _| !replied.contains(node));

    let mut others = due.clone();
    others.retain(|node, _| !replied.contains(node));
    replied.extend(ping(&others, MIN_PROBE_SIZE).await);
    others.retain(|node, _| replied.contains(node));
    for (node, size) in largest_sizes(others, paths.mtu).await {
        match size == paths.mtu {
            true => path_mtus.remove(&node),
            false => path_mtus.insert(node, size),
        };
    }

    let unchecked = measurements.record(&replied, peers);
    if !measurements.has_tried_without_offload {
        measurements.has_tried_without_offload = check_offload(paths, unchecked).await;
    }
    replied.len() == due.len()
}

/// Returns the largest packet size up to `mtu` that each peer in `marks` replies to.
pub(super) async fn largest_sizes(
    mut marks: BTreeMap<Ipv4Addr, u32>,
    mtu: u32,
) -> BTreeMap<Ipv4Addr, u32> {
    let mut sizes = BTreeMap::new();
    for size in [mtu].into_iter().chain(FALLBACK_SIZES.into_iter().filter(|size| *size < mtu)) {
        for node in ping(&marks, size).await {
            marks.remove(&node);
            sizes.insert(node, size);
        }
    }
    sizes
}

/// Tries disabling checksum offload if TCP fails only over the overlay. Returns whether it was
/// tried.
async fn check_offload(paths: &OverlayPaths, mut nodes: BTreeMap<Ipv4Addr, Peer>) -> bool {
    const VIA_OVERLAY: bool = true;
    const DIRECTLY: bool = false;

    let encapsulated = connected(paths, &nodes, VIA_OVERLAY).await;
    nodes.retain(|node, _| !encapsulated.contains(node));
    // Ignore peers that are also unreachable without the overlay.
    let plain = connected(paths, &nodes, DIRECTLY).await;
    nodes.retain(|node, _| plain.contains(node));
    if nodes.is_empty() {
        return false;
    }

    let try_without_offload = async {
        offload::set_tx_checksum(paths.device, false)?;
        let fixed = connected(paths, &nodes, VIA_OVERLAY).await;
        if fixed.is_empty() {
            offload::set_tx_checksum(paths.device, true)?;
        }
        Ok::<_, io::Error>(fixed)
    };

    match try_without_offload.await {
        Ok(fixed) if fixed.is_empty() => {
            let nodes: Vec<&Ipv4Addr> = nodes.keys().collect();
            tracing::warn!(
                ?nodes,
                fix = "check the firewalls and network cards between the nodes",
                "TCP connections to these nodes fail over the overlay network, although ping works"
            );
        }
        Ok(fixed) => tracing::warn!(
            nodes = ?fixed,
            "the network card computes wrong checksums for VXLAN packets to these nodes; \
             disabled checksum offload"
        ),
        Err(error) => tracing::warn!(%error, "cannot change checksum offload"),
    }
    true
}

/// Returns the peers that accept or refuse a TCP connection to the agent port.
pub(super) async fn connected(
    paths: &OverlayPaths,
    nodes: &BTreeMap<Ipv4Addr, Peer>,
    via_overlay: bool,
) -> BTreeSet<Ipv4Addr> {
    let connect = nodes.iter().map(|(node, peer)| {
        let to = SocketAddr::from((*node, peer.port));
        let mark = paths.marks.get(node).copied().filter(|_| via_overlay);
        let node = *node;
        let from = SocketAddr::from((paths.local_addr, 0));
        async move {
            let responded = match timeout(CONNECT_TIMEOUT, connect(from, to, mark)).await {
                Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
                connected => connected.is_ok(),
            };
            responded.then_some(node)
        }
    });
    join_all(connect).await.into_iter().flatten().collect()
}

async fn connect(from: SocketAddr, to: SocketAddr, mark: Option<u32>) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    if let Some(mark) = mark {
        setsockopt(&socket, sockopt::Mark, &mark)?;
    }
    socket.bind(from)?;
    socket.connect(to).await.map(drop)
}

async fn ping(nodes: &BTreeMap<Ipv4Addr, u32>, size: u32) -> BTreeSet<Ipv4Addr> {
    let echo = Echo { size, attempts: PING_ATTEMPTS, pause: PING_TIMEOUT };
    echo.ping(nodes).await.unwrap_or_else(|error| {
        tracing::debug!(%error, size, "cannot probe the path MTU to other nodes");
        BTreeSet::new()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::reachability::rotation::PEERS_PER_TURN;

    /// Runs a round in which all peers reply. Returns the number of pinged and of connected peers.
    fn round(
        measurements: &mut Measurements,
        device: u32,
        peers: &BTreeMap<Ipv4Addr, Peer>,
    ) -> (usize, usize) {
        let marks = peers.keys().map(|node| (*node, 1)).collect();
        let paths = OverlayPaths { local_addr: Ipv4Addr::LOCALHOST, device, marks, mtu: 1450 };
        let replied: BTreeSet<Ipv4Addr> = measurements.due(&paths, peers).into_keys().collect();
        (replied.len(), measurements.record(&replied, peers).len())
    }

    #[test]
    fn change_of_one_peer_probes_only_its_path() {
        let node = |host: u8| Ipv4Addr::new(192, 0, 2, host);
        let peer = Peer { port: 2377, is_unresponsive: false };
        let mut peers: BTreeMap<_, _> = (1..=20).map(|host| (node(host), peer)).collect();
        let mut measurements = Measurements::default();
        assert_eq!(round(&mut measurements, 1, &peers), (20, 20));
        assert_eq!(round(&mut measurements, 1, &peers), (0, 0));

        peers.insert(node(21), peer);
        assert_eq!(round(&mut measurements, 1, &peers), (1, 1), "a node has joined");
        peers.insert(node(5), Peer { is_unresponsive: true, ..peer });
        assert_eq!(round(&mut measurements, 1, &peers), (1, 0), "a node is down");

        measurements.start_interval();
        assert_eq!(round(&mut measurements, 1, &peers), (21, PEERS_PER_TURN));
        assert_eq!(round(&mut measurements, 2, &peers), (21, 21), "the interface was recreated");
    }
}
