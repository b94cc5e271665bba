//! A task's address and the pooled connections to it.

pub(super) mod socket;
mod stream;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::ThreadId;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::TokioIo;
use ring::digest::{SHA256, digest};
use shoal_lock::Mutex;
use shoal_proto::v1::ServingTask;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use self::socket::{FAILOVER_TIMEOUT, Socket, SocketHandle};
use self::stream::Stream;
use super::Route;
use super::body::RequestBody;
use crate::backend_tls::{TlsClient, TlsFailure};
use crate::http_limits::{http1_client, http2_client};

/// Maximum number of idle connections per pool.
const MAX_IDLE_CONNECTIONS: usize = 256;
/// HTTP/2 flow control window. It limits what is buffered for a client that stops reading.
const WINDOW_BYTES: u32 = 256 << 10;

/// Number of idle connections in all pools.
static IDLE_CONNECTIONS: AtomicUsize = AtomicUsize::new(0);

pub(super) fn idle_connections() -> usize {
    IDLE_CONNECTIONS.load(Relaxed)
}

/// The time of a connection's last use. Counts the connection as idle until it is dropped.
struct IdleSince(Instant);

impl IdleSince {
    fn now() -> Self {
        IDLE_CONNECTIONS.fetch_add(1, Relaxed);
        Self(Instant::now())
    }
}

impl Drop for IdleSince {
    fn drop(&mut self) {
        IDLE_CONNECTIONS.fetch_sub(1, Relaxed);
    }
}

pub(super) struct Endpoint {
    pub(super) address: IpAddr,
    pub(super) spec_version: u64,
    /// The task as the logs identify it. The revision can change while the task runs.
    pub(super) task: Mutex<ServingTask>,
    /// The value of the sticky cookie, which is the same on all nodes.
    pub(super) cookie: String,
    /// Its reference count grows with the requests that wait for response headers.
    pub(super) pending: Arc<()>,
    pools: Mutex<Vec<Pool>>,
    is_removed: AtomicBool,
}

/// A port and the protocols on it. Different targets share neither connections nor outages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) port: u16,
    pub(super) is_http2: bool,
    /// Identifies the TLS settings.
    pub(super) tls: Option<u64>,
}

/// The targets of one request, which depend on the spec version of the task.
#[derive(Clone, Copy)]
pub(super) struct Targets<'a> {
    pub(super) route: &'a Route,
    pub(super) is_http2: bool,
}

impl<'a> Targets<'a> {
    /// Returns the target for `endpoint`.
    pub(super) fn at(self, endpoint: &Endpoint) -> Target {
        let (port, tls) = self.backend(endpoint);
        Target { port, is_http2: self.is_http2, tls: tls.map(|tls| tls.id) }
    }

    /// Returns the port of `endpoint`, and the TLS client if the port needs one.
    pub(super) fn backend(self, endpoint: &Endpoint) -> (u16, Option<&'a TlsClient>) {
        match self.route.former_backends.get(&endpoint.spec_version) {
            Some(former) => (former.port, former.tls.as_deref()),
            None => (self.route.port, self.route.backend_tls.as_deref()),
        }
    }
}

/// Why a connection could not be opened.
#[derive(Clone, Copy)]
pub(super) enum ConnectError {
    Refused,
    /// There was no answer: the node is lost, or the task's accept queue is full.
    Silent,
    /// The task did not finish the TLS handshake in time.
    Busy,
    Tls(TlsFailure),
}

/// The state of one target, as one thread sees it.
struct Pool {
    key: (ThreadId, Target),
    /// Connections with the time of their last use, oldest first.
    idle: Vec<(Sender, SocketHandle, IdleSince)>,
    outage: Option<Outage>,
}

/// A series of failed attempts to connect.
#[derive(Clone, Copy)]
pub(super) struct Outage {
    pub(super) first_failure: Instant,
    pub(super) last_failure: Instant,
}

/// A connection. It carries one request at a time even with HTTP/2, so that a client cannot use up
/// the stream limit or flow control window of other clients.
enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

impl Endpoint {
    pub(super) fn new(address: IpAddr, spec_version: u64) -> Self {
        let digest = digest(&SHA256, address.to_string().as_bytes());
        Self {
            address,
            spec_version,
            task: Mutex::default(),
            cookie: BASE64_URL_SAFE_NO_PAD.encode(&digest.as_ref()[..12]),
            pending: Arc::default(),
            pools: Mutex::default(),
            is_removed: AtomicBool::new(false),
        }
    }

    /// Closes the idle connections now, and the others when their responses end.
    pub(super) fn close_pools(&self) {
        self.is_removed.store(true, Relaxed);
        self.pools.lock().clear();
    }

    /// Closes the older half of the idle connections.
    pub(super) fn shrink_pools(&self) {
        for pool in self.pools.lock().iter_mut() {
            pool.idle.drain(..pool.idle.len().div_ceil(2));
        }
    }

    pub(super) fn outage(&self, target: Target) -> Option<Outage> {
        self.with_pool(target, |pool| pool.outage)
    }

    /// Closes the idle connections, and returns the outage that the failure starts or continues.
    pub(super) fn record_failure(&self, target: Target) -> Outage {
        self.with_pool(target, |pool| {
            let now = Instant::now();
            pool.idle.clear();
            let first_failure = pool.outage.map_or(now, |outage| outage.first_failure);
            *pool.outage.insert(Outage { first_failure, last_failure: now })
        })
    }

    fn with_pool<T>(&self, target: Target, work: impl FnOnce(&mut Pool) -> T) -> T {
        let key = (std::thread::current().id(), target);
        let mut pools = self.pools.lock();
        let index = pools.iter().position(|pool| pool.key == key).unwrap_or_else(|| {
            pools.push(Pool { key, idle: Vec::new(), outage: None });
            pools.len() - 1
        });
        work(&mut pools[index])
    }

    /// Takes a connection that has been idle for less than `max_idle` from the pool.
    pub(super) fn reuse(self: &Arc<Self>, target: Target, max_idle: Duration) -> Option<Lease> {
        let (sender, socket) = self.with_pool(target, |pool| {
            let index = pool.idle.iter().rposition(|(sender, ..)| match sender {
                Sender::Http1(sender) => sender.is_ready(),
                Sender::Http2(sender) => sender.is_ready(),
            })?;
            let (sender, socket, since) = pool.idle.remove(index);
            (since.0.elapsed() < max_idle).then_some((sender, socket))
        })?;
        Some(Lease { endpoint: self.clone(), socket, is_new: false, target, sender: Some(sender) })
    }

    /// Opens a connection. The node's kernel completes the TCP handshake, but the TLS handshake
    /// waits for the task, so each has its own timeout.
    pub(super) async fn connect(
        self: &Arc<Self>,
        target: Target,
        tls: Option<&TlsClient>,
        tcp_timeout: Duration,
        tls_timeout: Duration,
    ) -> Result<Lease, ConnectError> {
        let connecting = timeout(tcp_timeout, TcpStream::connect((self.address, target.port)));
        let connected = connecting.await.map_err(|_| ConnectError::Silent)?;
        let plain = connected.and_then(Socket::new).map_err(|_| ConnectError::Refused)?;
        let socket = plain.0.clone();
        let stream = match tls {
            None => Stream::Plain(plain),
            Some(tls) => {
                socket.set_silence_timeout(FAILOVER_TIMEOUT);
                let protocols = [if target.is_http2 { "h2" } else { "http/1.1" }];
                let handshake =
                    timeout(tls_timeout, Box::pin(tls.connect(plain, &protocols))).await;
                match handshake.map_err(|_| ConnectError::Busy)? {
                    Ok(stream) => Stream::Tls(Box::new(stream)),
                    Err(_) if socket.is_lost() => return Err(ConnectError::Silent),
                    Err(failure) => return Err(ConnectError::Tls(failure)),
                }
            }
        };
        let sender =
            Sender::start(stream, target.is_http2).await.map_err(|_| ConnectError::Refused)?;
        self.with_pool(target, |pool| pool.outage = None);
        Ok(Lease { endpoint: self.clone(), socket, is_new: true, target, sender: Some(sender) })
    }
}

impl Sender {
    async fn start(stream: Stream, is_http2: bool) -> hyper::Result<Self> {
        let stream = TokioIo::new(stream);
        if is_http2 {
            let mut builder = http2_client();
            builder.initial_stream_window_size(WINDOW_BYTES);
            let (sender, connection) = builder.handshake(stream).await?;
            tokio::spawn(connection);
            return Ok(Self::Http2(sender));
        }
        let mut builder = http1_client();
        builder.title_case_headers(true);
        let (sender, connection) = builder.handshake(stream).await?;
        tokio::spawn(connection.with_upgrades());
        Ok(Self::Http1(sender))
    }
}

/// A connection in use by one request. Dropping the lease returns the connection to the pool.
pub(super) struct Lease {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) socket: SocketHandle,
    /// Whether the connection has carried no request, so the task may not have accepted it yet.
    pub(super) is_new: bool,
    target: Target,
    sender: Option<Sender>,
}

impl Lease {
    /// Sends `request`. On failure, returns the request if none of it was sent.
    pub(super) async fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, Option<Request<RequestBody>>> {
        // A connection whose request fails or is canceled does not return to the pool.
        let mut sender = self.sender.take().ok_or(None)?;
        let response = match &mut sender {
            Sender::Http1(sender) => sender.try_send_request(request).await,
            Sender::Http2(sender) => sender.try_send_request(request).await,
        };
        let response = response.map_err(|mut error: TrySendError<_>| error.take_message())?;
        self.sender = Some(sender);
        Ok(response)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(sender) = self.sender.take() else { return };
        let is_closed = matches!(&sender, Sender::Http1(sender) if sender.is_closed());
        if is_closed || self.endpoint.is_removed.load(Relaxed) {
            return;
        }
        self.endpoint.with_pool(self.target, |pool| {
            if pool.idle.len() == MAX_IDLE_CONNECTIONS {
                pool.idle.remove(0);
            }
            pool.idle.push((sender, self.socket.clone(), IdleSince::now()));
        });
    }
}
