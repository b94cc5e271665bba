//! The HTTP/1.1 server on a Unix socket. HTTP/2 connections are passed to BuildKit's API.

mod hijack;
mod peer;
mod viewer_limits;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse as _;
use futures_util::FutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use shoal_proto::v1::UserRole;
use shoal_rpc::client::Transport;
use shoal_rpc::trace::RequestTrace;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::Instrument as _;

pub(crate) use self::hijack::{Hijack, RawConnection};
use self::peer::Peer;
use self::viewer_limits::ViewerLimits;
use crate::DockerApi;

/// Maximum number of connections per socket. `docker stats` opens one for each container.
const MAX_CONNECTIONS: usize = 2048;
const MAX_VIEWER_CONNECTIONS: usize = 512;
/// Maximum size of a connection's buffers, and therefore of a request's headers.
const MAX_BUFFER_BYTES: usize = 128 << 10;
/// Delay after `accept(2)` fails.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a client may keep sending after the last response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// The start of an HTTP/2 connection (RFC 9113, section 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2";

/// Serves the Docker Engine API with the permissions of `transport`. Never returns. Dropping the
/// future closes all connections. `role` selects the resource limits and whether BuildKit's API is
/// served. `caller` names the socket's clients in logs.
pub async fn serve(listener: UnixListener, transport: Transport, role: UserRole, caller: &str) {
    let (max_connections, limits) = match role {
        UserRole::Admin => (MAX_CONNECTIONS, None),
        _ => (MAX_VIEWER_CONNECTIONS, Some(ViewerLimits::new())),
    };
    // A socket that no client uses needs no routing table.
    let mut api = None;
    let create_api: fn(Transport) -> DockerApi =
        if role == UserRole::Admin { DockerApi::with_buildkit } else { DockerApi::new };
    let caller = Arc::<str>::from(caller);
    let mut connections = JoinSet::new();

    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(), if connections.len() < max_connections => accepted,
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, _)) => {
                let api = api.get_or_insert_with(|| create_api(transport.clone())).clone();
                let limits = limits.clone();
                let caller = Arc::clone(&caller);
                connections.spawn(async move {
                    if let Err(error) = serve_connection(stream, api, limits, caller).await {
                        tracing::debug!(%error, "Docker API connection failed");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a Docker API connection");
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }
}

async fn serve_connection(
    stream: UnixStream,
    api: DockerApi,
    limits: Option<ViewerLimits>,
    caller: Arc<str>,
) -> io::Result<()> {
    let peer = Peer::new(&stream)?;
    let buildkit = api.buildkit.clone();
    let (hijacker, mut hijacks) = mpsc::channel(1);

    let service = service_fn(move |request: http::Request<Incoming>| {
        let api = api.clone();
        let limits = limits.clone();
        let hijacker = hijacker.clone();
        let upgrade = request.headers().get(http::header::UPGRADE);
        let upgrade = upgrade.map(|protocol| if protocol == "h2c" { "h2c" } else { "tcp" });
        // The query is omitted, because it may contain secrets such as build arguments.
        let method = request.method();
        let path = request.uri().path();
        let trace = RequestTrace::start(&format_args!("{method} {path}"), Some(&caller));
        let span = trace.span();

        async move {
            let request = request.map(Body::new);
            let mut response = match limits {
                Some(limits) => limits.handle(api, request).await.into_response(),
                None => api.handle(request).await,
            };
            trace.finish(&response.status());
            if let Some(hijack) = Hijack::take(&mut response) {
                let _ = hijacker.send((hijack, upgrade)).await;
                // hyper must not write a response.
                std::future::pending::<()>().await;
            }
            Ok::<_, Infallible>(response)
        }
        .instrument(span)
        .boxed()
    });

    let mut connection = http1::Builder::new()
        .half_close(true)
        .title_case_headers(true)
        .max_buf_size(MAX_BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    let (hijack, upgrade) = tokio::select! {
        biased;
        served = &mut connection => {
            let parts = connection.into_parts();
            let is_http2 = parts.read_buf.starts_with(HTTP2_PREFACE);
            if is_http2 && let Some(buildkit) = buildkit {
                buildkit.serve_grpc(parts.io.into_inner(), parts.read_buf).boxed().await;
                return Ok(());
            }
            linger(parts.io.into_inner()).await;
            return served.map_err(io::Error::other);
        }
        Some(hijack) = hijacks.recv() => hijack,
        () = peer.closed() => return Ok(()),
    };

    drop(peer);
    let parts = connection.into_parts();
    hijack.run(parts.io.into_inner(), parts.read_buf, upgrade).await
}

/// Discards the rest of a refused upload (RFC 9112, section 9.6). If the socket were closed at once,
/// the client would report a broken pipe instead of the response.
async fn linger(mut stream: UnixStream) {
    let mut sink = tokio::io::sink();
    let _ = tokio::time::timeout(LINGER_TIMEOUT, tokio::io::copy(&mut stream, &mut sink)).await;
}
