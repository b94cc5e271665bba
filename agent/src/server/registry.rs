//! Registry listeners: a TLS port for external clients and a Unix socket for the local agent.

use std::time::Duration;

use shoal_rpc::client::Transport;
use shoal_rpc::limit::preauth::host_key;
use shoal_rpc::limit::quota::Quota;
use shoal_rpc::listener::{Connection, Limits, Protocol, accept, incoming, serve};
use tokio::net::{TcpListener, UnixListener};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use super::external_tls::ExternalTls;
use crate::distribution::registry::{Caller, Registry};

/// Maximum number of concurrent connections.
const MAX_CONNECTIONS: usize = 1024;
/// Maximum number of connections per [`host_key`]. All containers on a node share its address.
const MAX_CONNECTIONS_PER_HOST: usize = 128;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const LIMITS: Limits =
    Limits { idle_timeout: Some(Duration::from_secs(150)), ..Limits::new(Protocol::Http1) };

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
        let service = service(registry.clone(), Caller::External(peer, None));
        shoal_spawn::task(async move {
            serve(Connection::new(stream), &LIMITS, service, None).await;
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
    let service = service(registry, Caller::Local);
    while let Some((stream, _)) = stop.run_until_cancelled(accept(|| listener.accept())).await {
        shoal_spawn::task(serve(Connection::new(stream), &LIMITS, service.clone(), None));
    }
}

fn service(registry: Registry, caller: Caller) -> Transport {
    Transport::from_fn(move |request| {
        let (registry, request) = (registry.clone(), request.map(axum::body::Body::new));
        async move { Ok(registry.handle(request, caller).await.map(Body::new)) }
    })
}
