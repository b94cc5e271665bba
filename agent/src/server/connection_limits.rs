//! Limits on TLS connections to the node port. Unauthenticated connections are limited in number,
//! lifetime and size. Connections per worker are limited too, because each can buffer unread data.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use shoal_core::dispatch::rate_limit::Limiter;
use shoal_manager::ca::NodeCertificate;
use shoal_proto::NodeId;
use shoal_proto::v1::NodeRole;
use shoal_rpc::identity::NodeIdentity;
use shoal_rpc::limit::preauth::{FairSlots, host_key};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Sleep, Timeout};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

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
/// Time after which a connection that accepts no writes is closed. Pings cannot detect this because
/// they are blocked too. Slow readers are unaffected because they use flow control (RFC 9113,
/// section 5.2).
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Connection {
    stream: TlsStream<TcpStream>,
    preauth: Option<PreauthLimits>,
    /// For authenticated peers, a future that completes when their root CA is no longer trusted.
    trusted: Option<BoxFuture<'static, ()>>,
    /// Timer that runs while writes are blocked.
    stalled: Option<Pin<Box<Sleep>>>,
    /// Counts this connection toward its worker's limit until dropped.
    _worker: Option<Arc<NodeId>>,
}

struct PreauthLimits {
    /// Releases the connection slot on drop.
    _slot: DropGuard,
    /// Completes when the connection times out or is evicted.
    until: Pin<Box<Timeout<WaitForCancellationFutureOwned>>>,
    /// Remaining read budget in bytes.
    remaining: usize,
    /// The tracker and source address to charge on drop.
    source: (UnauthenticatedConns, IpAddr),
}

/// Charges for the bytes read, because frames other than requests also cost work (RFC 9113, section
/// 10.5).
impl Drop for PreauthLimits {
    fn drop(&mut self) {
        let (UnauthenticatedConns(state), from) = &self.source;
        let more = (MAX_PREAUTH_BYTES - self.remaining).saturating_sub(FREE_BYTES);
        let cost = COST_PER_BYTE * u32::try_from(more).unwrap_or(u32::MAX);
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
        state.slots.add(from.ip(), slot.clone()).iter().for_each(CancellationToken::cancel);
        state.calls.retain(|_, (slot, _)| !slot.is_cancelled());
        state.calls.insert(from, (slot.clone(), 0));
        let until = tokio::time::timeout(PREAUTH_TIMEOUT, slot.clone().cancelled_owned());
        let (until, source) = (Box::pin(until), (self.clone(), from.ip()));
        Some(PreauthLimits {
            _slot: slot.drop_guard(),
            until,
            remaining: MAX_PREAUTH_BYTES,
            source,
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

/// Connection counts per worker. Clones share state.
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

impl Connection {
    /// Wraps an accepted TLS stream. Returns `None` if the worker or unauthenticated host is over
    /// its limit.
    pub(super) fn admit(
        stream: TlsStream<TcpStream>,
        from: SocketAddr,
        unauthenticated: &UnauthenticatedConns,
        workers: &WorkerConns,
        own: watch::Receiver<NodeCertificate>,
    ) -> Option<Self> {
        let peer_cert = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let (preauth, worker) =
            match peer_cert.and_then(|peer_cert| NodeIdentity::from_der(peer_cert).ok()) {
                None => (Some(unauthenticated.admit(from)?), None),
                Some(known) if known.role == NodeRole::Manager => (None, None),
                Some(known) => (None, Some(workers.admit(known.node)?)),
            };
        let peer_cert = stream.get_ref().1.peer_certificates().filter(|_| preauth.is_none());
        let trusted = peer_cert.map(|peer_cert| while_trusted(peer_cert.to_vec(), own).boxed());
        Some(Self { stream, preauth, trusted, stalled: None, _worker: worker })
    }

    /// Fails if the connection must be closed. Called on both reads and writes, because the server
    /// may be polling only one of them.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Some(preauth) = &mut self.preauth
            && preauth.until.as_mut().poll(context).is_ready()
        {
            return Err(io::ErrorKind::TimedOut.into());
        }
        if let Some(trusted) = &mut self.trusted
            && trusted.poll_unpin(context).is_ready()
        {
            // Keep later polls failing without polling a completed future.
            self.trusted = Some(std::future::ready(()).boxed());
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(())
    }

    /// Polls a write operation, failing if writes have been blocked for too long.
    fn write<T>(
        &mut self,
        context: &mut Context<'_>,
        step: impl FnOnce(Pin<&mut TlsStream<TcpStream>>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.check(context)?;
        let written = step(Pin::new(&mut self.stream), context);
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let stalled =
            self.stalled.get_or_insert_with(|| Box::pin(tokio::time::sleep(WRITE_STALL_TIMEOUT)));
        stalled.poll_unpin(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

/// Completes when the peer's root CA is no longer trusted. A root is rotated when its key may be
/// compromised, so existing connections must close.
async fn while_trusted(
    peer_cert: Vec<CertificateDer<'static>>,
    mut own: watch::Receiver<NodeCertificate>,
) {
    let mut before = own.borrow_and_update().clone();
    // The root CA may have been rotated during the handshake.
    let mut is_trusted = before.accepts_client(&peer_cert);
    while is_trusted {
        if own.changed().await.is_err() {
            return std::future::pending().await;
        }
        let now = own.borrow_and_update().clone();
        let roots = now.trusted_roots();
        is_trusted = before.trusted_roots().iter().all(|root| roots.contains(root))
            || now.accepts_client(&peer_cert);
        before = now;
    }
}

impl Connected for Connection {
    type ConnectInfo = <TlsStream<TcpStream> as Connected>::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if let Some(preauth) = &mut self.preauth {
            match preauth.remaining.checked_sub(buffer.filled().len() - before) {
                Some(remaining) => preauth.remaining = remaining,
                None => {
                    preauth.remaining = 0;
                    return Poll::Ready(Err(io::ErrorKind::QuotaExceeded.into()));
                }
            }
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.write(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write(context, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write(context, AsyncWrite::poll_shutdown)
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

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

    #[tokio::test]
    async fn excess_calls_disconnect_and_throttle_host() {
        let unauthenticated = UnauthenticatedConns::default();
        let [greedy, honest] = [1, 2].map(|host| SocketAddr::from(([192, 0, 2, host], 1)));
        let mut connections = 0;
        while let Some(mut preauth) = unauthenticated.admit(greedy) {
            assert_eq!(
                (0..100).filter(|_| unauthenticated.may_call(greedy)).count(),
                MAX_PREAUTH_CALLS
            );
            assert!(preauth.until.as_mut().await.is_ok());
            connections += 1;
            assert!(connections < 100);
        }
        let _joins = unauthenticated.admit(honest).unwrap();
        assert!(unauthenticated.may_call(honest));
    }

    #[tokio::test]
    async fn large_requests_throttle_host() {
        let (unauthenticated, greedy) =
            (UnauthenticatedConns::default(), SocketAddr::from(([192, 0, 2, 1], 1)));
        let send = || unauthenticated.admit(greedy).map(|mut preauth| preauth.remaining = 0);
        assert!(std::iter::from_fn(send).take(100).count() < 20);
    }

    #[tokio::test]
    async fn evicts_from_host_with_most_connections() {
        let unauthenticated = UnauthenticatedConns::default();
        let [greedy, honest] = [1, 2].map(|host| SocketAddr::from(([192, 0, 2, host], 1)));
        let mut held: Vec<PreauthLimits> =
            (0..MAX_PREAUTH_CONNS).map(|_| unauthenticated.admit(greedy).unwrap()).collect();
        let mut newcomer = unauthenticated.admit(honest).unwrap();
        assert!(
            held[0].until.as_mut().await.is_ok(),
            "the connection should be evicted, not timed out"
        );
        let soon = Duration::from_millis(10);
        for stays in [&mut held[1], &mut newcomer] {
            assert!(tokio::time::timeout(soon, stays.until.as_mut()).await.is_err());
        }
        // Closed connections free their slots.
        held.truncate(2);
        let _more: Vec<PreauthLimits> =
            (3..MAX_PREAUTH_CONNS).map(|_| unauthenticated.admit(greedy).unwrap()).collect();
        assert!(tokio::time::timeout(soon, held[1].until.as_mut()).await.is_err());
    }
}
