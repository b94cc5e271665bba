//! Probes the reachability of peer hosts.
//!
//! Heartbeats are not enough: traffic keeps flowing when only an agent stops, and managers report
//! nothing without a quorum. Each node therefore probes its peers directly. Unreachable hosts get
//! no new connections, and existing ones are reset rather than left to TCP's 15-minute timeout (RFC
//! 1122, section 4.2.3.5).
//!
//! Every round probes the peers that this node has just sent traffic to, and those that may have
//! failed. The others take turns. Only the peer's kernel answers, so its release does not matter.

pub(crate) mod check;
mod offload;
pub(crate) mod path_mtu;
mod ping;
mod rotation;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use futures_util::future::join_all;
use shoal_spawn::timer::next_tick;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};

use crate::engine::Engine;
use crate::model::desired::Peer;
use ping::Echo;
use rotation::{PEERS_PER_TURN, Rotation};
use traffic::{Recipients, TrafficMonitor};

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

    /// Returns whether the host has failed or may have, so that every round must probe it.
    fn is_suspect(&self) -> bool {
        self.is_unresponsive || (self.has_responded && self.missed > 0)
    }

    fn is_unreachable(&self) -> bool {
        if self.is_unresponsive && !self.has_responded_since {
            return self.missed > 0;
        }
        // A host that sends heartbeats but has never responded may just be filtering probes.
        self.has_responded && self.missed >= MAX_MISSED_PROBES
    }
}

/// The probe history of all peers, from which each round is planned.
#[derive(Default)]
struct Prober {
    hosts: BTreeMap<Ipv4Addr, PeerHealth>,
    idle_turns: Rotation,
}

impl Prober {
    /// Catches up with `peers`, and returns those to probe in this round.
    fn select(
        &mut self,
        peers: &BTreeMap<Ipv4Addr, Peer>,
        recipients: &Recipients,
    ) -> BTreeMap<Ipv4Addr, Peer> {
        self.hosts.retain(|node, _| peers.contains_key(node));

        let mut due = BTreeSet::new();
        let mut idle = Vec::new();
        for (node, peer) in peers {
            // Only a host that has responded once can fail without the managers' confirmation.
            let is_new = !self.hosts.contains_key(node);
            let host = self.hosts.entry(*node).or_default();
            host.set_unresponsive(peer.is_unresponsive);

            if is_new || host.is_suspect() || recipients.may_include(*node) {
                due.insert(*node);
            } else {
                idle.push(*node);
            }
        }

        due.extend(self.idle_turns.advance(idle.into_iter()));
        due.into_iter().map(|node| (node, peers[&node])).collect()
    }

    /// Records a round in which the `responded` ones of the `probed` peers have responded.
    fn record(&mut self, probed: &BTreeMap<Ipv4Addr, Peer>, responded: &BTreeSet<Ipv4Addr>) {
        for node in probed.keys() {
            self.hosts.entry(*node).or_default().record_probe(responded.contains(node));
        }
    }

    fn unreachable(&self) -> BTreeSet<Ipv4Addr> {
        let hosts = self.hosts.iter().filter(|(_, host)| host.is_unreachable());
        hosts.map(|(node, _)| *node).collect()
    }
}

/// Probes the peers and reports the unreachable ones to the engine. Never returns.
pub(crate) async fn run(engine: Engine, mut peers: watch::Receiver<BTreeMap<Ipv4Addr, Peer>>) {
    let mut prober = Prober::default();
    let mut traffic = TrafficMonitor::new(engine.shared.names.overlay());
    let mut unreachable = BTreeSet::new();
    loop {
        let now = peers.borrow_and_update().clone();
        // In a small cluster, it is every peer's turn anyway.
        let recipients = match now.len() <= PEERS_PER_TURN {
            true => Recipients::Unknown,
            false => traffic.recipients().await,
        };

        let probed = prober.select(&now, &recipients);
        let responded = probe_all(&probed).await;
        prober.record(&probed, &responded);

        let missing = prober.unreachable();
        if missing != unreachable {
            let lost = &missing - &unreachable;
            let back = &unreachable - &missing;
            tracing::info!(?lost, ?back, "reachability of peer hosts changed");
            engine.set_unreachable(missing.clone()).await;
            unreachable = missing;
        }

        if now.is_empty() {
            // The sender stays alive because this task holds the engine.
            let _ = peers.changed().await;
        } else if responded.len() == probed.len() {
            let _ = timeout_at(next_tick(PROBE_INTERVAL), peers.changed()).await;
        } else {
            // Pause in full, so that a brief outage cannot fail several rounds.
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

    /// A prober that has seen the hosts 1 to 49 respond.
    struct Cluster {
        prober: Prober,
        peers: BTreeMap<Ipv4Addr, Peer>,
    }

    fn node(host: u8) -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, host)
    }

    impl Cluster {
        fn new() -> Self {
            let peer = Peer { port: 2377, is_unresponsive: false };
            let peers = (1..50).map(|host| (node(host), peer)).collect();
            let mut cluster = Self { prober: Prober::default(), peers };
            assert_eq!(cluster.round(&[], &[]), 49, "new peers are probed at once");
            cluster
        }

        /// Runs a round after traffic to the `used` hosts, and returns the number of probes.
        fn round(&mut self, used: &[u8], dead: &[u8]) -> usize {
            let recipients = Recipients::Known(used.iter().copied().map(node).collect());
            let probed = self.prober.select(&self.peers, &recipients);
            let alive = probed.keys().filter(|peer| !dead.contains(&peer.octets()[3]));
            self.prober.record(&probed, &alive.copied().collect());
            probed.len()
        }
    }

    #[test]
    fn probes_grow_with_traffic_and_not_with_the_cluster() {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.round(&[], &[]), PEERS_PER_TURN);
        assert_eq!(cluster.round(&[1, 20, 30], &[]), PEERS_PER_TURN + 3);
        assert_eq!(cluster.prober.select(&cluster.peers, &Recipients::Unknown).len(), 49);
    }

    #[test]
    fn detects_failure_and_recovery_in_a_large_cluster() {
        const DEAD: u8 = 49;
        // (case, recipients before the first round, whether heartbeats stop, rounds until detected)
        let cases: [(&str, &[u8], bool, usize); 3] = [
            ("one packet was sent to it", &[DEAD], false, 3),
            ("its heartbeats have stopped", &[], true, 1),
            ("it is idle and the managers are silent", &[], false, 15),
        ];
        for (case, used, is_unresponsive, expected) in cases {
            let mut cluster = Cluster::new();
            cluster.peers.insert(node(DEAD), Peer { port: 2377, is_unresponsive });

            cluster.round(used, &[DEAD]);
            for _ in 1..expected {
                assert!(cluster.prober.unreachable().is_empty(), "{case}");
                cluster.round(&[], &[DEAD]);
            }
            assert_eq!(cluster.prober.unreachable(), BTreeSet::from([node(DEAD)]), "{case}");

            cluster.round(&[], &[]);
            assert!(cluster.prober.unreachable().is_empty(), "{case}");
        }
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
