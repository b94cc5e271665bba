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
const LOOK: Duration = Duration::from_secs(30);
/// Delay before probing, to let routes to new nodes be installed.
const SETTLED: Duration = Duration::from_secs(1);
/// Initial retry interval for peers whose overlay is not ready. Doubles up to [`LOOK`].
const SOON: Duration = Duration::from_secs(2);
/// Probe size in bytes that fits any path.
const SMALL: u32 = 128;
/// Sizes in bytes to try if full-size packets are dropped.
const SIZES: [u32; 7] = [1400, 1350, 1280, 1200, 1000, 800, 576];
const TIMES: u16 = 3;
const PAUSE: Duration = Duration::from_millis(200);
/// Timeout of a TCP probe. Allows for one SYN retransmission after a second.
const CONNECT: Duration = Duration::from_millis(1500);

/// The overlay paths to other nodes.
#[derive(Debug)]
pub(crate) struct Ways {
    /// This node's address.
    pub(crate) own: Ipv4Addr,
    /// Index of the VXLAN interface.
    pub(crate) device: u32,
    /// Routing mark for each peer.
    pub(crate) marks: BTreeMap<Ipv4Addr, u32>,
    /// MTU of the VXLAN interface in bytes.
    pub(crate) mtu: u32,
}

/// Probes the path MTU and checksum offload for all peers. Never returns.
pub(crate) async fn run(engine: Engine, mut peers: watch::Receiver<BTreeMap<Ipv4Addr, Peer>>) {
    let mut narrow = BTreeMap::new();
    let mut pause = SOON;
    // The interface on which disabling offload was tried. A recreated interface has offload enabled
    // again.
    let mut tried = None;
    loop {
        peers.mark_unchanged();
        sleep(SETTLED).await;
        if let Some(ways) = engine.ways().await {
            let before = narrow.clone();
            let there = look(&ways, &mut narrow).await;
            pause = if there.len() == ways.marks.len() { LOOK } else { LOOK.min(pause * 2) };
            let mut known = peers.borrow().clone();
            known.retain(|node, _| there.contains(node));
            if tried != Some(ways.device) && look_at_checksums(&ways, known).await {
                tried = Some(ways.device);
            }
            for (node, size) in narrow.iter().filter(|(node, _)| !before.contains_key(*node)) {
                tracing::warn!(
                    %node,
                    size,
                    "the path to this node drops packets larger than this size; lowering the MTU \
                     of routes to its containers"
                );
            }
            if narrow != before {
                engine.narrow(narrow.clone()).await;
            }
        }
        if timeout(pause, peers.changed()).await.is_ok() {
            pause = SOON;
        }
    }
}

/// Updates the reduced path MTUs and returns the peers that replied. Entries of other peers are
/// unchanged.
async fn look(ways: &Ways, narrow: &mut BTreeMap<Ipv4Addr, u32>) -> BTreeSet<Ipv4Addr> {
    narrow.retain(|node, _| ways.marks.contains_key(node));
    let there = pass(&ways.marks, SMALL).await;
    let mut left: BTreeMap<Ipv4Addr, u32> =
        ways.marks.iter().filter(|(node, _)| there.contains(node)).map(|(n, m)| (*n, *m)).collect();
    for size in [ways.mtu].into_iter().chain(SIZES.into_iter().filter(|size| *size < ways.mtu)) {
        for node in pass(&left, size).await {
            left.remove(&node);
            match size == ways.mtu {
                true => narrow.remove(&node),
                false => narrow.insert(node, size),
            };
        }
    }
    there
}

/// Tries disabling checksum offload if TCP fails only over the overlay. Returns whether it was
/// tried.
async fn look_at_checksums(ways: &Ways, mut nodes: BTreeMap<Ipv4Addr, Peer>) -> bool {
    let wrapped = connected(ways, &nodes, true).await;
    nodes.retain(|node, _| !wrapped.contains(node));
    // Ignore peers that are also unreachable without the overlay.
    let plain = connected(ways, &nodes, false).await;
    nodes.retain(|node, _| plain.contains(node));
    if nodes.is_empty() {
        return false;
    }
    let better = async {
        offload::set(ways.device, false)?;
        let better = connected(ways, &nodes, true).await;
        if better.is_empty() {
            offload::set(ways.device, true)?;
        }
        Ok::<_, io::Error>(better)
    };
    match better.await {
        Ok(better) if better.is_empty() => {
            let nodes: Vec<&Ipv4Addr> = nodes.keys().collect();
            tracing::warn!(
                ?nodes,
                "TCP connections to these nodes fail over the overlay network, although ping works"
            );
        }
        Ok(better) => tracing::warn!(
            nodes = ?better,
            "the network card computes wrong checksums for VXLAN packets to these nodes; \
             disabled checksum offload"
        ),
        Err(error) => tracing::warn!(%error, "cannot change checksum offload"),
    }
    true
}

/// Returns the peers that accept or refuse a TCP connection to the agent port.
async fn connected(
    ways: &Ways,
    nodes: &BTreeMap<Ipv4Addr, Peer>,
    is_wrapped: bool,
) -> BTreeSet<Ipv4Addr> {
    let connect = nodes.iter().map(|(node, peer)| {
        let to = SocketAddr::from((*node, peer.port));
        let mark = ways.marks.get(node).copied().filter(|_| is_wrapped);
        let (node, from) = (*node, SocketAddr::from((ways.own, 0)));
        async move {
            let answers = match timeout(CONNECT, connect(from, to, mark)).await {
                Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
                connected => connected.is_ok(),
            };
            answers.then_some(node)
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

async fn pass(nodes: &BTreeMap<Ipv4Addr, u32>, size: u32) -> BTreeSet<Ipv4Addr> {
    let echo = Echo { size, times: TIMES, pause: PAUSE };
    echo.ask(nodes).await.unwrap_or_else(|error| {
        tracing::debug!(%error, size, "cannot probe the path MTU to other nodes");
        BTreeSet::new()
    })
}
