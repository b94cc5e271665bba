//! Limits on TLS connections to the node port. Unauthenticated connections are limited in number,
//! lifetime and size. Connections per worker are limited too, because each can buffer unread data.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use rustls::pki_types::CertificateDer;
use shoal_core::dispatch::rate_limit::Limiter;
use shoal_lock::Mutex;
use shoal_manager::ca::NodeCertificate;
use shoal_proto::NodeId;
use shoal_proto::v1::NodeRole;
use shoal_rpc::identity::NodeIdentity;
use shoal_rpc::limit::preauth::{FairSlots, host_key};
use shoal_rpc::listener::Connection;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected as _;

/// Maximum number of concurrent unauthenticated connections.
const MAX_PREAUTH_CONNS: usize = 128;
/// Maximum lifetime of an unauthenticated connection. Joining takes only seconds.
const PREAUTH_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum bytes read from an unauthenticated connection. A join needs a few kilobytes, and
/// incomplete requests are buffered.
const MAX_PREAUTH_BYTES: usize = 32 << 10;
/// Maximum number of calls per unauthenticated connection. A join needs one.
const MAX_PREAUTH_CALLS: usize = 2;
/// Rate limit cost ([`shoal_core::dispatch::rate_limit`]) of an unauthenticated connection, and the
/// penalty for exceeding the call limit.
const CONNECTION_COST: Duration = Duration::from_millis(10);
const EXCESS_CALL_COST: Duration = Duration::from_secs(1);
/// Bytes included in the connection's cost, and the cost of each further byte.
const FREE_BYTES: usize = 2 << 10;
const COST_PER_BYTE: Duration = Duration::from_micros(20);

/// Maximum number of connections per worker. It needs a few for its session, layers and the
/// registry.
const MAX_CONNS_PER_WORKER: usize = 32;

struct PreauthLimits {
    /// The connection's slot, which is canceled on eviction and on drop.
    slot: CancellationToken,
    /// Remaining read budget in bytes.
    remaining: usize,
    /// The tracker and source address to charge on drop.
    source: (UnauthenticatedConns, IpAddr),
}

impl PreauthLimits {
    /// Counts `bytes` against the read budget, and returns whether they were within it.
    fn may_read(&mut self, bytes: usize) -> bool {
        let remaining = self.remaining.checked_sub(bytes);
        self.remaining = remaining.unwrap_or(0);
        remaining.is_some()
    }
}

/// Charges for the bytes read, because frames other than requests also cost work (RFC 9113, section
/// 10.5).
impl Drop for PreauthLimits {
    fn drop(&mut self) {
        self.slot.cancel();
        let (UnauthenticatedConns(state), from) = &self.source;
        let excess_bytes = (MAX_PREAUTH_BYTES - self.remaining).saturating_sub(FREE_BYTES);
        let cost = COST_PER_BYTE * u32::try_from(excess_bytes).unwrap_or(u32::MAX);
        let mut state = state.lock();
        let now = state.origin.elapsed();
        state.allowances.spend(host_key(*from), cost, now);
    }
}

/// Tracker of unauthenticated connections. Clones share state.
#[derive(Clone)]
pub(super) struct UnauthenticatedConns(Arc<Mutex<PreauthState>>);

struct PreauthState {
    slots: FairSlots<CancellationToken>,
    /// Slot and call count of each connection.
    calls: BTreeMap<SocketAddr, (CancellationToken, usize)>,
    allowances: Limiter<IpAddr>,
    /// Time origin for the rate limiter.
    origin: Instant,
}

impl Default for UnauthenticatedConns {
    fn default() -> Self {
        let (calls, allowances) = Default::default();
        let (slots, origin) = (FairSlots::new(MAX_PREAUTH_CONNS), Instant::now());
        Self(Arc::new(Mutex::new(PreauthState { slots, calls, allowances, origin })))
    }
}

impl UnauthenticatedConns {
    /// Admits a connection. Returns `None` if its host has exceeded the rate limit.
    fn admit(&self, from: SocketAddr) -> Option<PreauthLimits> {
        let slot = CancellationToken::new();
        let mut state = self.0.lock();
        let now = state.origin.elapsed();
        state.allowances.admit(host_key(from.ip()), CONNECTION_COST, Duration::ZERO, now)?;
        state.slots.remove_if(CancellationToken::is_cancelled);
        let evicted = state.slots.add(from.ip(), slot.clone());
        evicted.iter().for_each(CancellationToken::cancel);
        state.calls.retain(|_, (slot, _)| !slot.is_cancelled());
        state.calls.insert(from, (slot.clone(), 0));
        Some(PreauthLimits {
            slot,
            remaining: MAX_PREAUTH_BYTES,
            source: (self.clone(), from.ip()),
        })
    }

    /// Counts a call and returns whether it is allowed. An excess call closes the connection,
    /// because rejecting a call costs more than sending one.
    pub(super) fn may_call(&self, from: SocketAddr) -> bool {
        let mut state = self.0.lock();
        let Some((slot, calls)) = state.calls.get_mut(&from) else { return false };
        *calls += 1;
        if *calls <= MAX_PREAUTH_CALLS {
            return true;
        }
        slot.cancel();
        state.calls.remove(&from);
        let now = state.origin.elapsed();
        state.allowances.spend(host_key(from.ip()), EXCESS_CALL_COST, now);
        false
    }
}

/// Connection counts per worker. Each connection holds an `Arc`, so the reference count is the
/// number of connections. Clones share state.
#[derive(Clone, Default)]
pub(super) struct WorkerConns(Arc<Mutex<BTreeMap<NodeId, Weak<NodeId>>>>);

impl WorkerConns {
    /// Admits a connection. Returns `None` if the worker is at its limit.
    fn admit(&self, node: NodeId) -> Option<Arc<NodeId>> {
        let mut all = self.0.lock();
        if let Some(known) = all.get(&node).and_then(Weak::upgrade) {
            return Some(known).filter(|known| Arc::strong_count(known) <= MAX_CONNS_PER_WORKER);
        }
        all.retain(|_, connections| connections.strong_count() > 0);
        let first = Arc::new(node);
        all.insert(node, Arc::downgrade(&first));
        Some(first)
    }
}

/// Admits an accepted TLS stream. Returns `None` if the worker or unauthenticated host is over its
/// limit.
pub(super) fn admit(
    stream: TlsStream<TcpStream>,
    from: SocketAddr,
    unauthenticated: &UnauthenticatedConns,
    workers: &WorkerConns,
    own_certificate: watch::Receiver<NodeCertificate>,
) -> Option<Connection> {
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let info = stream.connect_info();
    let connection = Connection::new(stream).with_extension(info);
    let Some(peer) = chain.first().and_then(|leaf| NodeIdentity::from_der(leaf).ok()) else {
        let mut preauth = unauthenticated.admit(from)?;
        let evicted = tokio::time::timeout(PREAUTH_TIMEOUT, preauth.slot.clone().cancelled_owned());
        let connection = connection.close_when(async move { evicted.await.unwrap_or_default() });
        return Some(connection.limit_reads(move |bytes| preauth.may_read(bytes)));
    };
    let worker = match peer.role {
        NodeRole::Manager => None,
        _ => Some(workers.admit(peer.node)?),
    };
    Some(connection.close_when(async move {
        // The connection counts toward its worker's limit until it is closed.
        let _worker = worker;
        while_trusted(chain, own_certificate).await;
    }))
}

/// Completes when the peer's root CA is no longer trusted. A root is rotated when its key may be
/// compromised, so existing connections must close.
async fn while_trusted(
    peer_cert: Vec<CertificateDer<'static>>,
    mut own_certificate: watch::Receiver<NodeCertificate>,
) {
    let mut previous = own_certificate.borrow_and_update().clone();
    // The root CA may have been rotated during the handshake.
    let mut is_trusted = previous.accepts_client(&peer_cert);
    while is_trusted {
        if own_certificate.changed().await.is_err() {
            return std::future::pending().await;
        }
        let current = own_certificate.borrow_and_update().clone();
        let roots = current.trusted_roots();
        // Verify the peer again only if a root was removed.
        is_trusted = previous.trusted_roots().iter().all(|root| roots.contains(root))
            || current.accepts_client(&peer_cert);
        previous = current;
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use futures_util::FutureExt as _;
    use rustls::pki_types::pem::PemObject as _;
    use shoal_manager::ca::{ClusterCa, NodeKey};
    use shoal_proto::v1::ClusterState;

    use super::*;

    #[test]
    fn closes_connection_when_root_ca_is_rotated() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let (now, day) = (SystemTime::now(), Duration::from_hours(24));
        let [old, new] = [(); 2].map(|()| {
            let root = Some(ClusterCa::generate_root("cluster", now).unwrap());
            ClusterCa::from_state(&ClusterState {
                id: "cluster".to_owned(),
                root,
                ..ClusterState::default()
            })
            .unwrap()
        });
        let issue =
            |ca: &ClusterCa| ca.issue(NodeId::from_bits(1), NodeRole::Manager, day, now).unwrap();
        let key = NodeKey::generate().unwrap();
        let peer_cert =
            old.sign(key.request_pem(), NodeId::from_bits(2), NodeRole::Manager, day, now).unwrap();
        let peer_cert = CertificateDer::from_pem_slice(peer_cert.as_bytes()).unwrap();
        let own = watch::Sender::new(issue(&old));
        let mut trusted = while_trusted(vec![peer_cert], own.subscribe()).boxed();
        for (ca, is_over) in [(&old, false), (&old, false), (&new, true)] {
            own.send_replace(issue(ca));
            assert_eq!((&mut trusted).now_or_never().is_some(), is_over);
        }
    }

    #[test]
    fn limits_connections_per_worker() {
        let workers = WorkerConns::default();
        let [greedy, honest] = [1, 2].map(NodeId::from_bits);
        let mut held: Vec<_> =
            (0..2 * MAX_CONNS_PER_WORKER).filter_map(|_| workers.admit(greedy)).collect();
        assert_eq!(held.len(), MAX_CONNS_PER_WORKER);
        assert!(workers.admit(honest).is_some());
        held.pop();
        assert!(workers.admit(greedy).is_some());
    }

    #[test]
    fn excess_calls_disconnect_and_throttle_host() {
        let unauthenticated = UnauthenticatedConns::default();
        let [greedy, honest] = [1, 2].map(|host| SocketAddr::from(([192, 0, 2, host], 1)));
        let mut connections = 0;
        while let Some(preauth) = unauthenticated.admit(greedy) {
            assert_eq!(
                (0..100).filter(|_| unauthenticated.may_call(greedy)).count(),
                MAX_PREAUTH_CALLS
            );
            assert!(preauth.slot.is_cancelled());
            connections += 1;
            assert!(connections < 100);
        }
        let _joins = unauthenticated.admit(honest).unwrap();
        assert!(unauthenticated.may_call(honest));
    }

    #[test]
    fn large_requests_throttle_host() {
        let (unauthenticated, greedy) =
            (UnauthenticatedConns::default(), SocketAddr::from(([192, 0, 2, 1], 1)));
        let send = || unauthenticated.admit(greedy).map(|mut preauth| preauth.may_read(usize::MAX));
        assert!(std::iter::from_fn(send).take(100).count() < 20);
    }

    #[test]
    fn evicts_from_host_with_most_connections() {
        let unauthenticated = UnauthenticatedConns::default();
        let [greedy, honest] = [1, 2].map(|host| SocketAddr::from(([192, 0, 2, host], 1)));
        let mut held: Vec<PreauthLimits> =
            (0..MAX_PREAUTH_CONNS).map(|_| unauthenticated.admit(greedy).unwrap()).collect();
        let newcomer = unauthenticated.admit(honest).unwrap();
        assert!(held[0].slot.is_cancelled());
        assert!(!held[1].slot.is_cancelled() && !newcomer.slot.is_cancelled());
        // Closed connections free their slots.
        held.truncate(2);
        let _more: Vec<PreauthLimits> =
            (3..MAX_PREAUTH_CONNS).map(|_| unauthenticated.admit(greedy).unwrap()).collect();
        assert!(!held[1].slot.is_cancelled());
    }
}
