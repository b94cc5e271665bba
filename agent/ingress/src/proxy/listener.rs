//! Accepts client connections and runs HTTP on them.

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use super::activity::Activity;
use super::client_limits::Slot;
use super::{Scheme, Shared, handler, headers};

/// Maximum size of a message's headers, and of each read or write buffer.
pub(super) const MAX_BUFFER_BYTES: usize = 64 << 10;
/// HTTP/2 flow control window of a client connection. It limits buffered request bodies.
const WINDOW_BYTES: u32 = 1 << 20;
const MAX_STREAMS: u32 = 128;
/// Delay after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Detecting a lost node takes two intervals. That must be less than the default response timeout,
/// or requests to the node's tasks time out instead of being retried.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// How long a client may keep its connection after the proxy starts to shut down. Responses in
/// this time ask it to reconnect, which is safer than closing a connection that it is about to use.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A client connection.
pub(super) struct Connection {
    pub(super) shared: Arc<Shared>,
    pub(super) scheme: Scheme,
    pub(super) peer: IpAddr,
    pub(super) peer_header: HeaderValue,
    pub(super) slot: Slot,
    pub(super) activity: Arc<Activity>,
}

pub(super) async fn accept(shared: &Arc<Shared>, listener: TcpListener, scheme: Scheme) {
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            continue;
        };
        let peer = peer.ip().to_canonical();
        let is_trusted = headers::contains(&shared.state.read().settings.trusted_proxies, peer);
        let Some(slot) = shared.limits.admit(peer, is_trusted) else { continue };
        let Ok(peer_header) = peer.to_string().try_into() else { continue };
        let connection = Connection {
            shared: shared.clone(),
            scheme,
            peer,
            peer_header,
            slot,
            activity: Arc::default(),
        };
        shared.connections.spawn(serve(Arc::new(connection), stream));
        // Give the other threads a chance to take the next connection.
        tokio::task::yield_now().await;
    }
}

/// Disables Nagle's algorithm and enables keepalive probes.
pub(super) fn configure_socket(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive =
        TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

async fn serve(connection: Arc<Connection>, stream: TcpStream) {
    if configure_socket(&stream).is_err() {
        return;
    }
    if connection.scheme == Scheme::Http {
        return serve_http(&connection, stream).await;
    }
    let handshake = tokio::select! {
        handshake = connection.shared.tls.accept(stream) => handshake,
        () = connection.activity.stalled() => return,
    };
    if let Ok(stream) = handshake {
        serve_http(&connection, Box::new(stream)).await;
    }
}

async fn serve_http(
    connection: &Arc<Connection>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(MAX_BUFFER_BYTES).title_case_headers(true);
    // The h2 crate's defaults end connections that flood the server with resets or empty frames.
    builder
        .http2()
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_BUFFER_BYTES as u32)
        .max_send_buf_size(MAX_BUFFER_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES / 2);
    let owned = connection.clone();
    let service = service_fn(move |request| {
        let connection = owned.clone();
        async move { Ok::<_, Infallible>(handler::handle(&connection, request).await) }
    });
    let mut http = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let shutdown = connection.shared.shutdown.child_token();
    let shutdown = async {
        shutdown.cancelled().await;
        tokio::time::sleep(RECONNECT_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        _ = &mut http => return,
        () = connection.activity.stalled() => {}
        () = shutdown => {}
    }
    http.as_mut().graceful_shutdown();
    tokio::select! {
        _ = http => {}
        () = connection.activity.stalled() => {}
    }
}
