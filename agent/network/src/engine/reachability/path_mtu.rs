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
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::offload;
use super::ping::Echo;
use crate::engine::Engine;
use crate::model::desired::Peer;

/// Interval between probe rounds.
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

/// Probes the path MTU and checksum offload for all peers. Never returns.
pub(crate) async fn run(engine: Engine, mut peers: watch::Receiver<BTreeMap<Ipv4Addr, Peer>>) {
    let mut path_mtus = BTreeMap::new();
    let mut pause = INITIAL_RETRY_INTERVAL;
    // The interface on which disabling offload was tried. A recreated interface has offload enabled
    // again.
    let mut offload_tried_on = None;

    loop {
        peers.mark_unchanged();
        sleep(SETTLE_DELAY).await;
        if let Some(paths) = engine.overlay_paths().await {
            let before = path_mtus.clone();
            let reachable = probe_mtus(&paths, &mut path_mtus).await;
            pause = if reachable.len() == paths.marks.len() {
                PROBE_INTERVAL
            } else {
                PROBE_INTERVAL.min(pause * 2)
            };

            let mut reachable_peers = peers.borrow().clone();
            reachable_peers.retain(|node, _| reachable.contains(node));
            if offload_tried_on != Some(paths.device)
                && check_offload(&paths, reachable_peers).await
            {
                offload_tried_on = Some(paths.device);
            }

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

        if timeout(pause, peers.changed()).await.is_ok() {
            pause = INITIAL_RETRY_INTERVAL;
        }
    }
}

/// Updates the reduced path MTUs and returns the peers that replied. Entries of other peers are
/// unchanged.
async fn probe_mtus(
    paths: &OverlayPaths,
    path_mtus: &mut BTreeMap<Ipv4Addr, u32>,
) -> BTreeSet<Ipv4Addr> {
    path_mtus.retain(|node, _| paths.marks.contains_key(node));
    let reachable = ping(&paths.marks, MIN_PROBE_SIZE).await;
    let mut marks = paths.marks.clone();
    marks.retain(|node, _| reachable.contains(node));
    for (node, size) in largest_sizes(marks, paths.mtu).await {
        match size == paths.mtu {
            true => path_mtus.remove(&node),
            false => path_mtus.insert(node, size),
        };
    }
    reachable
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
