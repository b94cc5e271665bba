//! Accepts client connections and runs HTTP on them.

use std::iter;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use http::{HeaderValue, Request, Version};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use shoal_lock::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::unconstrained;
use tokio_util::sync::CancellationToken;

use super::activity::Activity;
use super::backlog::{Backlog, MeteredStream};
use super::budget::Account;
use super::headers::Origin;
use super::pacing::Pacing;
use super::passthrough::{self, Handshake};
use super::proxy_protocol::ProxyHeader;
use super::start_queue::StartQueue;
use super::wakeup::poll_when_woken;
use super::{Scheme, Shared, handler};
use crate::http_limits::{MAX_BUFFER_BYTES, MAX_HEADERS};

/// HTTP/2 flow control window of a client connection. It limits buffered request bodies.
pub(super) const WINDOW_BYTES: u32 = 1 << 20;
const MAX_STREAMS: u32 = 128;
/// A new connection is charged only the minimum of the budget.
const NO_EXTRA_BYTES: usize = 0;
/// Maximum unsent data in a client's socket, which could otherwise be megabytes.
const MAX_UNSENT_BYTES: u32 = 128 << 10;
/// Delay after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// A thread is overloaded if one round of its runtime takes this long.
pub(super) const OVERLOADED_ROUND: Duration = Duration::from_millis(20);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// How long a client may keep its connection after the proxy starts to shut down. Responses in
/// this time ask it to reconnect, which is safer than closing a connection that it is about to use.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A client connection.
pub(super) struct Connection {
    pub(super) shared: Arc<Shared>,
    pub(super) scheme: Scheme,
    pub(super) proxy_header: Option<ProxyHeader>,
    /// The client that the PROXY header names, or else the other end of the socket.
    pub(super) peer: IpAddr,
    pub(super) peer_header: HeaderValue,
    /// Whether the peer was a trusted proxy when it connected.
    pub(super) is_proxy: bool,
    pub(super) account: Arc<Account>,
    pub(super) backlog: Arc<Backlog>,
    pub(super) activity: Arc<Activity>,
    pub(super) pacing: Pacing,
    /// Passes the eviction of a trusted proxy's newest HTTP/2 request to [`StreamExecutor`].
    stream_eviction: Mutex<Option<CancellationToken>>,
}

impl Connection {
    /// Returns the account to charge for a new request. A request from a trusted proxy gets its own
    /// account under the forwarded address, so that its eviction spares the proxy's other requests.
    pub(super) fn account_for(&self, request: &Request<Incoming>) -> Arc<Account> {
        if !self.is_proxy {
            return self.account.clone();
        }
        let origin = Origin::of(self, request.headers(), &self.shared.state.read());
        let eviction = match request.version() {
            Version::HTTP_2 => self.stream_eviction.lock().insert(CancellationToken::new()).clone(),
            // An HTTP/1 connection carries no other request.
            _ => self.account.eviction.clone(),
        };
        let is_proxy = false;
        self.shared.budget.open(origin.address, is_proxy, eviction)
    }
}

/// Spawns the task of each HTTP/2 stream, which hyper requests right after it calls the service.
/// Only dropping that task resets a stream whose client has stopped reading.
#[derive(Clone)]
struct StreamExecutor(Arc<Connection>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        let eviction = if self.0.is_proxy { self.0.stream_eviction.lock().take() } else { None };
        match eviction {
            Some(eviction) => tokio::spawn(until_evicted(eviction, stream)),
            None => tokio::spawn(stream),
        };
    }
}

/// Runs `work` until it finishes or `eviction` is canceled.
pub(super) fn until_evicted(
    eviction: CancellationToken,
    work: impl Future<Output = ()>,
) -> impl Future<Output = ()> {
    // Boxed, because the block would otherwise have space for two copies.
    let work = Box::pin(work);
    async move {
        tokio::select! {
            biased;
            () = poll_when_woken(eviction.cancelled()) => {}
            () = work => {}
        }
    }
}

/// Accepts connections forever. An overloaded thread accepts them in batches, and queues their
/// start.
pub(super) async fn accept(shared: &Arc<Shared>, listener: TcpListener, scheme: Scheme) {
    let queue = StartQueue::new();
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            continue;
        };
        admit(shared, Accepted { stream, scheme, queue: None }, peer);
        // Give the other threads a chance to take the next connection.
        let round = Instant::now();
        tokio::task::yield_now().await;
        if round.elapsed() >= OVERLOADED_ROUND {
            let pending = iter::from_fn(|| unconstrained(listener.accept()).now_or_never()?.ok());
            // A batch must not cause an eviction or use up the file descriptors.
            let batch = queue.free_slots().min(shared.budget.free_sockets());
            for (stream, peer) in pending.take(batch) {
                admit(shared, Accepted { stream, scheme, queue: Some(queue.clone()) }, peer);
            }
        }
    }
}

/// A connection that has not been read from.
struct Accepted {
    stream: TcpStream,
    scheme: Scheme,
    /// The queue in which it must wait before it starts.
    queue: Option<Arc<StartQueue>>,
}

/// Configures an accepted socket and starts serving it.
fn admit(shared: &Arc<Shared>, accepted: Accepted, peer: SocketAddr) {
    let peer = peer.ip().to_canonical();
    let unsent = SockRef::from(&accepted.stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
    if unsent.and_then(|()| configure_socket(&accepted.stream)).is_err() {
        return;
    }
    let may_send_header = {
        let state = shared.state.read();
        state.settings.proxy_protocol && state.is_trusted_proxy(peer)
    };
    match may_send_header {
        true => spawn_after_header(shared, accepted, peer),
        false => spawn(shared, accepted, peer, None),
    }
}

/// Serves a trusted proxy's connection, which is charged to the proxy until it names its client.
fn spawn_after_header(shared: &Arc<Shared>, mut accepted: Accepted, peer: IpAddr) {
    let eviction = CancellationToken::new();
    let task_shared = shared.clone();
    let is_proxy = true;
    let charge = shared.budget.open(peer, is_proxy, eviction.clone()).charge(NO_EXTRA_BYTES);
    shared.connections.spawn(until_evicted(eviction, async move {
        if let Ok(header) = ProxyHeader::read(&mut accepted.stream, charge).await {
            spawn(&task_shared, accepted, peer, header);
        }
    }));
}

/// Serves a connection in a new task.
fn spawn(
    shared: &Arc<Shared>,
    Accepted { stream, scheme, queue }: Accepted,
    peer: IpAddr,
    proxy_header: Option<ProxyHeader>,
) {
    let peer = proxy_header.and_then(|header| header.client).unwrap_or(peer);
    let Ok(peer_header) = peer.to_string().try_into() else { return };
    let is_proxy = shared.state.read().trusts_headers(peer, proxy_header);
    let eviction = CancellationToken::new();
    let backlog = Arc::<Backlog>::default();
    let account = shared.budget.open(peer, is_proxy, eviction.clone());
    let charge = account.clone().charge(NO_EXTRA_BYTES);
    let stream = MeteredStream::new(stream, backlog.clone(), charge, is_proxy);
    let connection = Connection {
        shared: shared.clone(),
        scheme,
        proxy_header,
        peer,
        peer_header,
        is_proxy,
        account,
        backlog,
        activity: Arc::default(),
        pacing: Pacing::default(),
        stream_eviction: Mutex::default(),
    };
    shared.connections.spawn(until_evicted(eviction, serve(Arc::new(connection), stream, queue)));
}

/// Disables Nagle's algorithm and enables keepalive probes.
pub(super) fn configure_socket(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive =
        TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Waits for the connection's turn, unless it is from a trusted proxy. Then serves HTTP, with or
/// without TLS, or relays the connection to a manager.
async fn serve(connection: Arc<Connection>, stream: MeteredStream, queue: Option<Arc<StartQueue>>) {
    let budget = &connection.shared.budget;
    if let Some(queue) = queue.filter(|_| !connection.is_proxy) {
        queue.wait(connection.peer, budget).await;
    }
    if let Some(start) = budget.delayed_start(connection.peer).filter(|_| !connection.is_proxy) {
        let delay = tokio::time::sleep_until(start);
        if connection.shared.shutdown.run_until_cancelled(delay).await.is_none() {
            return;
        }
    }
    if connection.scheme == Scheme::Http {
        return serve_http(&connection, stream).await;
    }
    let handshake = tokio::select! {
        handshake = Box::pin(passthrough::accept(&connection, stream)) => handshake,
        () = connection.activity.stalled() => return,
    };
    match handshake {
        Ok(Handshake::Done(stream)) => serve_http(&connection, stream).await,
        Ok(Handshake::ForManager(stream, hello)) => {
            // The client sees an error as a closed connection.
            let _ = Box::pin(passthrough::relay(&connection, stream, hello)).await;
        }
        Err(_) => {}
    }
}

async fn serve_http(
    connection: &Arc<Connection>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) {
    let mut builder = auto::Builder::new(StreamExecutor(connection.clone()));
    builder
        .http1()
        .max_buf_size(MAX_BUFFER_BYTES)
        .max_headers(MAX_HEADERS)
        .title_case_headers(true);
    // The h2 crate's defaults end connections that flood the server with resets or empty frames.
    builder
        .http2()
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_BUFFER_BYTES as u32)
        .max_send_buf_size(MAX_BUFFER_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES / 2);
    let service_connection = connection.clone();
    let service = service_fn(move |request| handler::handle(service_connection.clone(), request));
    let mut http = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));

    let shutdown = connection.shared.shutdown.child_token();
    let shutdown = async {
        shutdown.cancelled().await;
        tokio::time::sleep(RECONNECT_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        _ = &mut http => return,
        () = poll_when_woken(connection.activity.stalled()) => {}
        () = poll_when_woken(shutdown) => {}
    }

    // Let the requests in progress finish, unless the connection has stalled.
    http.as_mut().graceful_shutdown();
    tokio::select! {
        _ = http => {}
        () = connection.activity.stalled() => {}
    }
}
