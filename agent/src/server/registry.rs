//! Registry listeners: a TLS port for external clients and a Unix socket for the local agent.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use shoal_rpc::accept::incoming;
use shoal_rpc::limit::preauth::host_key;
use shoal_rpc::limit::quota::Quota;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio_util::sync::CancellationToken;

use super::external_tls::ExternalTls;
use super::idle_timeout::TrackedStream;
use crate::distribution::registry::{Caller, Registry};

/// Maximum number of concurrent connections.
const MAX_CONNECTIONS: usize = 1024;
/// Maximum number of connections per [`host_key`]. All containers on a node share its address.
const MAX_CONNECTIONS_PER_HOST: usize = 128;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for reading request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without traffic after which a connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);
/// Delay after a failed accept.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Serves external clients until `stop` is canceled.
pub(crate) async fn serve_port(
    registry: Registry,
    tls: ExternalTls,
    listener: TcpListener,
    stop: CancellationToken,
) {
    let connections = Quota::new(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_HOST);
    let mut established = incoming(listener, tls, HANDSHAKE_TIMEOUT);
    while let Some(Some((stream, peer))) = stop.run_until_cancelled(established.recv()).await {
        let peer = peer.ip().to_canonical();
        let Some(permit) = connections.try_acquire(host_key(peer)) else { continue };
        let registry = registry.clone();
        tokio::spawn(async move {
            serve_connection(registry, stream, Caller::External(peer, None)).await;
            drop(permit);
        });
    }
}

/// Serves the local agent until `stop` is canceled.
pub(crate) async fn serve_socket(
    registry: Registry,
    listener: UnixListener,
    stop: CancellationToken,
) {
    loop {
        let connection = tokio::select! {
            connection = listener.accept() => connection,
            () = stop.cancelled() => return,
        };
        match connection {
            Ok((stream, _)) => {
                drop(tokio::spawn(serve_connection(registry.clone(), stream, Caller::Local)))
            }
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await,
        }
    }
}

async fn serve_connection(
    registry: Registry,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    caller: Caller,
) {
    let (stream, activity) = TrackedStream::new(stream);
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let registry = registry.clone();
        async move { Ok::<_, Infallible>(registry.handle(request.map(Body::new), caller).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        // Client connection errors are not worth reporting.
        _ = connection => {}
        () = activity.wait_idle(IDLE_TIMEOUT) => {}
    }
}
