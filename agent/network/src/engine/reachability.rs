//! Probes the reachability of peer hosts.
//!
//! Heartbeats are not enough: traffic keeps flowing when only an agent stops, and managers report
//! nothing without a quorum. Each node therefore probes its peers directly. Unreachable hosts get
//! no new connections, and existing ones are reset rather than left to TCP's 15-minute timeout (RFC
//! 1122, section 4.2.3.5).

pub(crate) mod check;
mod offload;
pub(crate) mod path_mtu;
mod ping;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::engine::Engine;
use crate::model::desired::Peer;
use ping::Echo;

/// Interval between probe rounds.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// ICMP echo settings for one probe round.
const ECHO: Echo = Echo { size: 64, attempts: 3, pause: Duration::from_millis(150) };
/// Timeout of the fallback TCP probe, for hosts that block ICMP.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// Consecutive failed rounds before a previously reachable host counts as unreachable.
const MAX_MISSED_PROBES: u32 = 3;

/// Probe history of a peer host.
#[derive(Debug, Default, Clone, Copy)]
struct PeerHealth {
    is_unresponsive: bool,
    has_responded: bool,
    /// Whether the host has responded since its heartbeat status changed. If so, only its agent is
    /// down.
    has_responded_since: bool,
    missed: u32,
}

impl PeerHealth {
    fn set_unresponsive(&mut self, is_unresponsive: bool) {
        if self.is_unresponsive != is_unresponsive {
            self.has_responded_since = false;
        }
        self.is_unresponsive = is_unresponsive;
    }

    fn record_probe(&mut self, responded: bool) {
        self.has_responded |= responded;
        self.has_responded_since |= responded;
        self.missed = if responded { 0 } else { self.missed + 1 };
    }

    fn is_unreachable(&self) -> bool {
        if self.is_unresponsive && !self.has_responded_since {
            return self.missed > 0;
        }
        // A host that sends heartbeats but has never responded may just be filtering probes.
        self.has_responded && self.missed >= MAX_MISSED_PROBES
    }
}

/// Probes all peers and reports the unreachable ones to the engine. Never returns.
pub(crate) async fn run(engine: Engine, mut peers: watch::Receiver<BTreeMap<Ipv4Addr, Peer>>) {
    let mut known: BTreeMap<Ipv4Addr, PeerHealth> = BTreeMap::new();
    let mut unreachable = BTreeSet::new();
    loop {
        let now = peers.borrow_and_update().clone();
        known.retain(|node, _| now.contains_key(node));
        for (node, peer) in &now {
            known.entry(*node).or_default().set_unresponsive(peer.is_unresponsive);
        }

        let reachable = probe_all(&now).await;
        known.iter_mut().for_each(|(node, host)| host.record_probe(reachable.contains(node)));
        let missing = known.iter().filter(|(_, host)| host.is_unreachable()).map(|(node, _)| *node);
        let missing: BTreeSet<Ipv4Addr> = missing.collect();
        if missing != unreachable {
            let lost = &missing - &unreachable;
            let back = &unreachable - &missing;
            tracing::info!(?lost, ?back, "reachability of peer hosts changed");
            engine.set_unreachable(missing.clone()).await;
            unreachable = missing;
        }

        if known.is_empty() {
            // The sender stays alive because this task holds the engine.
            let _ = peers.changed().await;
        } else {
            let _ = timeout(PROBE_INTERVAL, peers.changed()).await;
        }
    }
}

/// Returns the peers that respond to an ICMP echo request, or that accept or refuse a TCP
/// connection to the agent port.
async fn probe_all(peers: &BTreeMap<Ipv4Addr, Peer>) -> BTreeSet<Ipv4Addr> {
    let unmarked = peers.keys().map(|node| (*node, 0)).collect();
    let mut reachable = ECHO.ping(&unmarked).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot send ICMP echo requests");
        BTreeSet::new()
    });
    let others = peers.iter().filter(|(node, _)| !reachable.contains(node));
    let connect = others.map(|(node, peer)| async {
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect((*node, peer.port))).await;
        let responded = connected.is_ok_and(|connected| match connected {
            Ok(_) => true,
            Err(error) => error.kind() == ErrorKind::ConnectionRefused,
        });
        responded.then_some(*node)
    });
    let connected: Vec<Option<Ipv4Addr>> = join_all(connect).await;
    reachable.extend(connected.into_iter().flatten());
    reachable
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(host: &mut PeerHealth, probes: &[bool]) -> Vec<bool> {
        let record = |responded: &bool| {
            host.record_probe(*responded);
            host.is_unreachable()
        };
        probes.iter().map(record).collect()
    }

    #[test]
    fn detects_failure_faster_when_heartbeats_also_stop() {
        let mut host = PeerHealth::default();
        host.set_unresponsive(true);
        assert_eq!(after(&mut host, &[false]), [true], "both heartbeats and probes have stopped");
        assert_eq!(after(&mut host, &[true, false, false, false]), [false, false, false, true]);
    }

    #[test]
    fn detects_failure_without_managers() {
        let mut host = PeerHealth::default();
        assert_eq!(after(&mut host, &[false; 4]), [false; 4], "the host may filter all probes");
        assert_eq!(after(&mut host, &[true, false, false]), [false; 3]);
        host.set_unresponsive(true);
        assert!(host.is_unreachable(), "heartbeats have also stopped");
        host.set_unresponsive(false);
        assert_eq!(after(&mut host, &[false, true]), [true, false]);
    }
}
