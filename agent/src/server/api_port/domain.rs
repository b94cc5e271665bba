//! Serves the connections to the dashboard's domain, which ingress proxies pass through to the node
//! port (docs/internals/ingress.md#the-dashboards-domain).

use std::io::Write as _;
use std::net::SocketAddr;

use http::{Request, Response};
use shoal_core::ingress::dashboard;
use shoal_manager::raft::Leadership;
use shoal_rpc::listener::{PassedThrough, handshakes};
use shoal_rpc::passthrough::{NO_LEADER, READY};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;

use super::{ApiPort, HANDSHAKE_TIMEOUT};
use crate::cluster::role::RoleHandle;
use crate::server::external_tls::{ExternalTls, PortKind};

/// Maximum number of connections that wait for the API's thread.
pub(super) const MAX_QUEUED: usize = 256;

/// Starts to serve `queue` once a proxy has sent a connection.
pub(super) async fn start(
    port: &mut ApiPort,
    queue: mpsc::Receiver<PassedThrough>,
) -> std::io::Result<()> {
    let role = port.role.clone();
    let mut admitted = ReceiverStream::new(queue).filter_map(move |passed| admit(&role, passed));
    let Some(first) = admitted.next().await else { return Ok(()) };
    let tls = ExternalTls::for_domain(first.0.local_addr()?, port.role.clone());
    // A socket is registered with the runtime that polls this stream.
    let connections = tokio_stream::once(first)
        .chain(admitted)
        .filter_map(|(stream, client)| Some((TcpStream::from_std(stream).ok()?, client)));
    port.serve(PortKind::Domain, || Ok(handshakes(Box::pin(connections), tls, HANDSHAKE_TIMEOUT)))
}

/// Verifies a proxy's header and responds to it. Returns the connection with its client.
fn admit(
    role: &RoleHandle,
    (stream, header): PassedThrough,
) -> Option<(std::net::TcpStream, SocketAddr)> {
    let manager = role.running()?;
    let client = header.verify(&manager.store().dashboard_domain()?.passthrough_key)?;
    let (raft, mut stream) = (manager.raft(), stream.into_std().ok()?);
    let is_ready =
        raft.leadership() != Leadership::Follower { leader: None } && raft.is_responsive();
    // The send buffer is empty, so the write cannot block.
    stream.write_all(&[if is_ready { READY } else { NO_LEADER }]).ok()?;
    Some((stream, SocketAddr::new(client, 0)))
}

/// Responds to a request that the proxy would have answered itself if it had terminated TLS.
pub(super) fn well_known(role: &RoleHandle, request: &Request<Body>) -> Option<Response<Body>> {
    let path = Some(request.uri().path()).filter(|path| path.starts_with("/.well-known/"))?;
    let text = dashboard::well_known(&role.running()?.store(), role.node(), path)?;
    Response::builder().header(http::header::CONTENT_TYPE, "text/plain").body(Body::new(text)).ok()
}
