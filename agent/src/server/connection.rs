//! Limits on TLS connections to the node port. Unauthenticated connections are limited in number,
//! lifetime and size. Connections per worker are limited too, because each can buffer unread data.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use rustls::pki_types::CertificateDer;
use shoal_core::dispatch::rate_limit::Limiter;
use shoal_manager::ca::NodeCertificate;
use shoal_proto::NodeId;
use shoal_proto::v1::NodeRole;
use shoal_rpc::identity::NodeIdentity;
use shoal_rpc::limit::preauth::{Places, host};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Sleep, Timeout};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

/// Maximum number of concurrent unauthenticated connections.
const STRANGERS: usize = 128;
/// Maximum lifetime of an unauthenticated connection. Joining takes only seconds.
const STRANGERS_STAY: Duration = Duration::from_secs(30);
/// Maximum bytes read from an unauthenticated connection. A join needs a few kilobytes, and
/// incomplete requests are buffered.
const STRANGERS_BYTES: usize = 32 << 10;
/// Maximum number of calls per unauthenticated connection. A join needs one.
const STRANGERS_CALLS: usize = 2;
/// What a connection costs his host ([`shoal_core::dispatch::rate_limit`]), and one that he has made more calls by.
const A_STRANGER: Duration = Duration::from_millis(10);
const TOO_MANY_CALLS: Duration = Duration::from_secs(1);
/// Bytes included in the connection's cost, and the cost of each further byte.
const USUAL_BYTES: usize = 2 << 10;
const A_FURTHER_BYTE: Duration = Duration::from_micros(20);

/// Maximum number of connections per worker. It needs a few for its session, layers and the
/// registry.
const WORKERS_EACH: usize = 32;
/// Time after which a connection that accepts no writes is closed. Pings cannot detect this because
/// they are blocked too. Slow readers are unaffected because they use flow control (RFC 9113,
/// section 5.2).
const STALL: Duration = Duration::from_secs(30);

pub(super) struct Connection {
    stream: TlsStream<TcpStream>,
    stranger: Option<Stranger>,
    /// For authenticated peers, a future that completes when their root CA is no longer trusted.
    trusted: Option<BoxFuture<'static, ()>>,
    /// Timer that runs while writes are blocked.
    stalled: Option<Pin<Box<Sleep>>>,
    /// Counts this connection toward its worker's limit until dropped.
    _worker: Option<Arc<NodeId>>,
}

struct Stranger {
    /// Releases the connection slot on drop.
    _place: DropGuard,
    /// Completes when the connection times out or is evicted.
    until: Pin<Box<Timeout<WaitForCancellationFutureOwned>>>,
    /// Remaining read budget in bytes.
    room: usize,
    /// The tracker and source address to charge on drop.
    of: (Strangers, IpAddr),
}

/// Charges for the bytes read, because frames other than requests also cost work (RFC 9113, section
/// 10.5).
impl Drop for Stranger {
    fn drop(&mut self) {
        let (Strangers(present), from) = &self.of;
        let more = (STRANGERS_BYTES - self.room).saturating_sub(USUAL_BYTES);
        let cost = A_FURTHER_BYTE * u32::try_from(more).unwrap_or(u32::MAX);
        let mut present = present.lock().unwrap_or_else(PoisonError::into_inner);
        let now = present.origin.elapsed();
        present.allowances.spend(host(*from), cost, now);
    }
}

/// Tracker of unauthenticated connections. Clones share state.
#[derive(Clone)]
pub(super) struct Strangers(Arc<Mutex<Present>>);

struct Present {
    places: Places<CancellationToken>,
    /// Slot and call count of each connection.
    calls: BTreeMap<SocketAddr, (CancellationToken, usize)>,
    allowances: Limiter<IpAddr>,
    /// Time origin for the rate limiter.
    origin: Instant,
}

impl Default for Strangers {
    fn default() -> Self {
        let (calls, allowances) = Default::default();
        let (places, origin) = (Places::new(STRANGERS), Instant::now());
        Self(Arc::new(Mutex::new(Present { places, calls, allowances, origin })))
    }
}

impl Strangers {
    /// Admits a connection. Returns `None` if its host has exceeded the rate limit.
    fn admit(&self, from: SocketAddr) -> Option<Stranger> {
        let place = CancellationToken::new();
        let mut present = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = present.origin.elapsed();
        present.allowances.admit(host(from.ip()), A_STRANGER, Duration::ZERO, now)?;
        present.places.forget(CancellationToken::is_cancelled);
        present.places.add(from.ip(), place.clone()).iter().for_each(CancellationToken::cancel);
        present.calls.retain(|_, (place, _)| !place.is_cancelled());
        present.calls.insert(from, (place.clone(), 0));
        let until = tokio::time::timeout(STRANGERS_STAY, place.clone().cancelled_owned());
        let (until, of) = (Box::pin(until), (self.clone(), from.ip()));
        Some(Stranger { _place: place.drop_guard(), until, room: STRANGERS_BYTES, of })
    }

    /// Counts a call and returns whether it is allowed. An excess call closes the connection,
    /// because rejecting a call costs more than sending one.
    pub(super) fn may_call(&self, from: SocketAddr) -> bool {
        let mut present = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((place, calls)) = present.calls.get_mut(&from) else { return false };
        *calls += 1;
        if *calls <= STRANGERS_CALLS {
            return true;
        }
        place.cancel();
        present.calls.remove(&from);
        let now = present.origin.elapsed();
        present.allowances.spend(host(from.ip()), TOO_MANY_CALLS, now);
        false
    }
}

/// Connection counts per worker. Clones share state.
#[derive(Clone, Default)]
pub(super) struct Workers(Arc<Mutex<BTreeMap<NodeId, Weak<NodeId>>>>);

impl Workers {
    /// Admits a connection. Returns `None` if the worker is at its limit.
    fn admit(&self, node: NodeId) -> Option<Arc<NodeId>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = all.get(&node).and_then(Weak::upgrade) {
            return Some(known).filter(|known| Arc::strong_count(known) <= WORKERS_EACH);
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
    pub(super) fn of(
        stream: TlsStream<TcpStream>,
        from: SocketAddr,
        strangers: &Strangers,
        workers: &Workers,
        own: watch::Receiver<NodeCertificate>,
    ) -> Option<Self> {
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let (stranger, worker) = match shown.and_then(|shown| NodeIdentity::from_der(shown).ok()) {
            None => (Some(strangers.admit(from)?), None),
            Some(known) if known.role == NodeRole::Manager => (None, None),
            Some(known) => (None, Some(workers.admit(known.node)?)),
        };
        let shown = stream.get_ref().1.peer_certificates().filter(|_| stranger.is_none());
        let trusted = shown.map(|shown| while_trusted(shown.to_vec(), own).boxed());
        Some(Self { stream, stranger, trusted, stalled: None, _worker: worker })
    }

    /// Fails if the connection must be closed. Called on both reads and writes, because the server
    /// may be polling only one of them.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Some(stranger) = &mut self.stranger
            && stranger.until.as_mut().poll(context).is_ready()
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
        let stalled = self.stalled.get_or_insert_with(|| Box::pin(tokio::time::sleep(STALL)));
        stalled.poll_unpin(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

/// Completes when the peer's root CA is no longer trusted. A root is rotated when its key may be
/// compromised, so existing connections must close.
async fn while_trusted(
    shown: Vec<CertificateDer<'static>>,
    mut own: watch::Receiver<NodeCertificate>,
) {
    let mut before = own.borrow_and_update().clone();
    // The root CA may have been rotated during the handshake.
    let mut is_trusted = before.lets_in(&shown);
    while is_trusted {
        if own.changed().await.is_err() {
            return std::future::pending().await;
        }
        let now = own.borrow_and_update().clone();
        let roots = now.trusted_roots();
        is_trusted =
            before.trusted_roots().iter().all(|root| roots.contains(root)) || now.lets_in(&shown);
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
        if let Some(stranger) = &mut self.stranger {
            match stranger.room.checked_sub(buffer.filled().len() - before) {
                Some(room) => stranger.room = room,
                None => {
                    stranger.room = 0;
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
            let root = Some(ClusterCa::make_root("cluster", now).unwrap());
            ClusterCa::of(&ClusterState {
                id: "cluster".to_owned(),
                root,
                ..ClusterState::default()
            })
            .unwrap()
        });
        let issue =
            |ca: &ClusterCa| ca.issue(NodeId::from_bits(1), NodeRole::Manager, day, now).unwrap();
        let key = NodeKey::generate().unwrap();
        let shown =
            old.sign(key.request_pem(), NodeId::from_bits(2), NodeRole::Manager, day, now).unwrap();
        let shown = CertificateDer::from_pem_slice(shown.as_bytes()).unwrap();
        let own = watch::Sender::new(issue(&old));
        let mut trusted = while_trusted(vec![shown], own.subscribe()).boxed();
        for (ca, is_over) in [(&old, false), (&old, false), (&new, true)] {
            own.send_replace(issue(ca));
            assert_eq!((&mut trusted).now_or_never().is_some(), is_over);
        }
    }

    #[test]
    fn limits_connections_per_worker() {
        let workers = Workers::default();
        let [greedy, honest] = [1, 2].map(NodeId::from_bits);
        let mut held: Vec<_> =
            (0..2 * WORKERS_EACH).filter_map(|_| workers.admit(greedy)).collect();
        assert_eq!(held.len(), WORKERS_EACH);
        assert!(workers.admit(honest).is_some());
        held.pop();
        assert!(workers.admit(greedy).is_some());
    }

    #[tokio::test]
    async fn excess_calls_disconnect_and_throttle_host() {
        let strangers = Strangers::default();
        let [greedy, honest] = [1, 2].map(|host| SocketAddr::from(([192, 0, 2, host], 1)));
        let mut connections = 0;
        while let Some(mut stranger) = strangers.admit(greedy) {
            assert_eq!((0..100).filter(|_| strangers.may_call(greedy)).count(), STRANGERS_CALLS);
            assert!(stranger.until.as_mut().await.is_ok());
            connections += 1;
            assert!(connections < 100);
        }
        let _joins = strangers.admit(honest).unwrap();
        assert!(strangers.may_call(honest));
    }

    #[tokio::test]
    async fn large_requests_throttle_host() {
        let (strangers, greedy) = (Strangers::default(), SocketAddr::from(([192, 0, 2, 1], 1)));
        let send = || strangers.admit(greedy).map(|mut stranger| stranger.room = 0);
        assert!(std::iter::from_fn(send).take(100).count() < 20);
    }

    #[tokio::test]
    async fn evicts_from_host_with_most_connections() {
        let strangers = Strangers::default();
        let [greedy, honest] = [1, 2].map(|host| SocketAddr::from(([192, 0, 2, host], 1)));
        let mut held: Vec<Stranger> =
            (0..STRANGERS).map(|_| strangers.admit(greedy).unwrap()).collect();
        let mut newcomer = strangers.admit(honest).unwrap();
        assert!(held[0].until.as_mut().await.is_ok(), "the connection should be evicted, not timed out");
        let soon = Duration::from_millis(10);
        for stays in [&mut held[1], &mut newcomer] {
            assert!(tokio::time::timeout(soon, stays.until.as_mut()).await.is_err());
        }
        // Closed connections free their slots.
        held.truncate(2);
        let _more: Vec<Stranger> =
            (3..STRANGERS).map(|_| strangers.admit(greedy).unwrap()).collect();
        assert!(tokio::time::timeout(soon, held[1].until.as_mut()).await.is_err());
    }
}
