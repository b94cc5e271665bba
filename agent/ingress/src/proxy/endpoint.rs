//! A task's address and the pooled connections to it.

use std::io;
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
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::body::RequestBody;
use super::listener::{MAX_BUFFER_BYTES, configure_socket};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
/// Time after which a connection fails if the task's node acknowledges no data.
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of idle connections per thread and port.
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
    /// The value of the sticky cookie, which is the same on all nodes.
    pub(super) cookie: String,
    /// Its reference count grows with the requests that wait for response headers.
    pub(super) pending: Arc<()>,
    pools: Mutex<Vec<Pool>>,
    is_removed: AtomicBool,
}

/// The state of one port, as one thread sees it.
struct Pool {
    key: (ThreadId, u16),
    /// Connections with the time of their last use, oldest first.
    idle: Vec<(Sender, IdleSince)>,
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
    pub(super) fn new(address: IpAddr) -> Self {
        let digest = digest(&SHA256, address.to_string().as_bytes());
        Self {
            address,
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

    pub(super) fn outage(&self, port: u16) -> Option<Outage> {
        self.with_pool(port, |pool| pool.outage)
    }

    fn with_pool<T>(&self, port: u16, work: impl FnOnce(&mut Pool) -> T) -> T {
        let key = (std::thread::current().id(), port);
        let mut pools = self.pools.lock();
        let index = pools.iter().position(|pool| pool.key == key).unwrap_or_else(|| {
            pools.push(Pool { key, idle: Vec::new(), outage: None });
            pools.len() - 1
        });
        work(&mut pools[index])
    }

    /// Takes a connection that has been idle for less than `max_idle` from the pool.
    pub(super) fn reuse(
        self: &Arc<Self>,
        port: u16,
        is_http2: bool,
        max_idle: Duration,
    ) -> Option<Lease> {
        let sender = self.with_pool(port, |pool| {
            let index = pool.idle.iter().rposition(|(sender, _)| match sender {
                Sender::Http1(sender) => !is_http2 && sender.is_ready(),
                Sender::Http2(sender) => is_http2 && sender.is_ready(),
            })?;
            let (sender, since) = pool.idle.remove(index);
            (since.0.elapsed() < max_idle).then_some(sender)
        })?;
        Some(Lease { endpoint: self.clone(), port, sender: Some(sender) })
    }

    /// Opens a connection. On failure, returns the outage that the attempt started or continued.
    pub(super) async fn connect(
        self: &Arc<Self>,

        port: u16,
        is_http2: bool,
    ) -> Result<Lease, Outage> {
        let opened = tokio::time::timeout(CONNECT_TIMEOUT, self.open(port, is_http2)).await;
        self.with_pool(port, |pool| {
            let (previous, now) = (pool.outage.take(), Instant::now());
            if let Ok(Ok(sender)) = opened {
                return Ok(Lease { endpoint: self.clone(), port, sender: Some(sender) });
            }
            pool.idle.clear();
            let first_failure = previous.map_or(now, |outage| outage.first_failure);
            Err(*pool.outage.insert(Outage { first_failure, last_failure: now }))
        })
    }

    async fn open(&self, port: u16, is_http2: bool) -> io::Result<Sender> {
        let stream = TcpStream::connect((self.address, port)).await?;
        configure_socket(&stream)?;
        SockRef::from(&stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_TIMEOUT))?;
        let stream = TokioIo::new(stream);
        if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.initial_stream_window_size(WINDOW_BYTES).max_send_buf_size(MAX_BUFFER_BYTES);
            let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
            tokio::spawn(connection);
            return Ok(Sender::Http2(sender));
        }
        let mut builder = http1::Builder::new();
        builder.max_buf_size(MAX_BUFFER_BYTES).title_case_headers(true);
        let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
        tokio::spawn(connection.with_upgrades());
        Ok(Sender::Http1(sender))
    }
}

/// A connection in use by one request. Dropping the lease returns the connection to the pool.
pub(super) struct Lease {
    pub(super) endpoint: Arc<Endpoint>,
    port: u16,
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
        self.endpoint.with_pool(self.port, |pool| {
            if pool.idle.len() == MAX_IDLE_CONNECTIONS {
                pool.idle.remove(0);
            }
            pool.idle.push((sender, IdleSince::now()));
        });
    }
}
