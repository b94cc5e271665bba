//! The largest packets that get to each node. A path may take smaller ones than the devices at its ends, and lose the
//! others without a word (RFC 2923, section 2.1): small requests pass, and whatever is answered with more hangs. So
//! packets of the usual size are sent there and back, wrapped as the containers' are; where they get lost, the largest of
//! those that pass is found. The routes to that node's containers take no larger ones then, and the kernel tells
//! whoever sends such.
//!
//! Some virtual cards say that they make checksums for what is wrapped, and make wrong ones: echoes pass then, and no
//! connection does. This host makes them itself, where that helps.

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

/// Between two looks at the same nodes.
const LOOK: Duration = Duration::from_secs(30);
/// Until the ways to new nodes are there.
const SETTLED: Duration = Duration::from_secs(1);
/// The first wait for those that have none at their end yet; each further one is twice as long, up to [`LOOK`].
const SOON: Duration = Duration::from_secs(2);
/// What gets through everywhere.
const SMALL: u32 = 128;
/// What is tried where the usual size gets lost.
const SIZES: [u32; 7] = [1400, 1350, 1280, 1200, 1000, 800, 576];
const TIMES: u16 = 3;
const PAUSE: Duration = Duration::from_millis(200);
/// For a connection; its first packet is sent again after a second.
const CONNECT: Duration = Duration::from_millis(1500);

/// The ways to the other nodes.
#[derive(Debug)]
pub(crate) struct Ways {
    /// This node's address.
    pub(crate) own: Ipv4Addr,
    /// What wraps the packets.
    pub(crate) device: u32,
    /// What leads a packet each way.
    pub(crate) marks: BTreeMap<Ipv4Addr, u32>,
    /// The largest packets that the device takes.
    pub(crate) mtu: u32,
}

/// Never ends.
pub(crate) async fn run(engine: Engine, mut peers: watch::Receiver<BTreeMap<Ipv4Addr, Peer>>) {
    let mut narrow = BTreeMap::new();
    let mut pause = SOON;
    // The device whose checksums were looked after: one that is made anew has them made by the card again.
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
                    "larger packets than that get lost between this node and the other, though their devices take \
                     them: containers are told to send smaller ones"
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

/// Brings up to date which nodes get only packets of a certain size. Those that answer nothing stay as they are; returns
/// the others.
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

/// Whether there was something wrong, and it was tried to do better.
async fn look_at_checksums(ways: &Ways, mut nodes: BTreeMap<Ipv4Addr, Peer>) -> bool {
    let wrapped = connected(ways, &nodes, true).await;
    nodes.retain(|node, _| !wrapped.contains(node));
    // An agent that is away takes no connection of any kind.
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
                "wrapped connections to these nodes do not pass, though echoes do"
            );
        }
        Ok(better) => tracing::warn!(
            nodes = ?better,
            "this host's card makes wrong checksums for wrapped packets to these nodes: the kernel makes them from now on"
        ),
        Err(error) => tracing::warn!(%error, "who makes checksums can't be changed"),
    }
    true
}

/// Those whose agents take a connection, or refuse it.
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
        tracing::debug!(%error, size, "ways to other nodes can't be tried");
        BTreeSet::new()
    })
}
