//! The agent's servers: a Unix socket for local clients, a mutual TLS port for nodes, and optional
//! ports for clients outside the cluster.

pub(crate) mod api_port;
mod connection_limits;
pub(crate) mod docker;
pub(crate) mod external_tls;
mod handshake;
pub(crate) mod metrics;
mod reflection;
pub(crate) mod registry;

use std::convert::Infallible;
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::pin::Pin;
use std::task::{self, Poll};
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures_util::stream::{BoxStream, StreamExt as _};
use http::{Request, Response};
use shoal_deploy::upload::ProjectService;
use shoal_engine::{BuildsApi, ContainersApi, ImagesApi, StatsApi, VolumesApi};
use shoal_manager::ca::Credentials;
use shoal_proto::v1::builds_server::BuildsServer;
use shoal_proto::v1::cluster_restore_server::ClusterRestoreServer;
use shoal_proto::v1::containers_server::ContainersServer;
use shoal_proto::v1::images_server::ImagesServer;
use shoal_proto::v1::lock_server::LockServer;
use shoal_proto::v1::projects_server::ProjectsServer;
use shoal_proto::v1::state_backups_server::StateBackupsServer;
use shoal_proto::v1::stats_server::StatsServer;
use shoal_proto::v1::templates_server::TemplatesServer;
use shoal_proto::v1::volume_transfer_server::VolumeTransferServer;
use shoal_proto::v1::volumes_server::VolumesServer;
use shoal_rpc::auth::PeerAuth;
use shoal_rpc::client::Transport;
use shoal_rpc::listener::{Connection, Limits, Protocol, accept, serve};
use shoal_rpc::method::{Method, Route};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::server::{Connected as _, TcpConnectInfo, TlsConnectInfo};
use tower::{Service, ServiceExt};

use self::connection_limits::UnauthenticatedConns;
pub(crate) use self::handshake::NodePort;
use crate::api::{DetachedCalls, LockApi, RestoreApi, TemplatesApi, UserApi, local_user};
use crate::cluster::managers::Managers;
use crate::cluster::role::{Role, RoleHandle};
use crate::distribution::image_p2p::BlobServer;
use crate::distribution::registry::Registry;

const LOCAL_LIMITS: Limits = Limits {
    max_frame_bytes: Some(shoal_rpc::dial::LARGE_FRAME_BYTES),
    window_bytes: shoal_rpc::dial::LARGE_WINDOW_BYTES,
    ..Limits::new(Protocol::Grpc)
};
const NODE_LIMITS: Limits = Limits {
    // Detects dead hosts.
    ping: Some((Duration::from_secs(10), Duration::from_secs(5))),
    // Pings cannot detect blocked writes, because they are blocked too. Slow readers are unaffected
    // because they use flow control (RFC 9113, section 5.2).
    write_timeout: Some(Duration::from_secs(30)),
    max_streams: Some(MAX_STREAMS),
    ..Limits::new(Protocol::Grpc)
};
/// Maximum number of concurrent requests per connection. Each may buffer a partial message.
const MAX_STREAMS: u32 = 200;
/// Maximum size of a message in a volume transfer request. Agents send half as much.
const MAX_CHUNK_BYTES: usize = 512 << 10;
/// Maximum number of request headers: the registry port's limit plus those that a forwarding node
/// adds.
const MAX_HEADER_COUNT: usize = 110;
/// Default group with access to the socket.
const DEFAULT_GROUP: &str = "shoal";

/// Creates a Unix socket for local clients. The caller holds the run directory lock, so any
/// existing socket is stale.
pub(crate) fn bind_socket(path: &Path, group: Option<&str>) -> anyhow::Result<UnixListener> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot remove {}", path.display()));
        }
        _ => {}
    }
    let listener = UnixListener::bind(path)
        .with_context(|| format!("cannot create the socket {}", path.display()))?;
    chown(path, Some(0), Some(socket_group(group)?))
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o660)))
        .with_context(|| format!("cannot set the permissions of {}", path.display()))?;
    Ok(listener)
}

/// Returns the GID of the group that may use the socket.
fn socket_group(name: Option<&str>) -> anyhow::Result<u32> {
    let Some(name) = name else { return Ok(group_id(DEFAULT_GROUP).unwrap_or(0)) };
    match group_id(name) {
        Some(gid) => Ok(gid),
        None => bail!(
            "no such group: {name:?}; create it with groupadd, or choose another with --group"
        ),
    }
}

fn group_id(name: &str) -> Option<u32> {
    let groups = crate::host::read_lossy("/etc/group");
    groups.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next()? == name).then(|| fields.nth(1)?.parse().ok()).flatten()
    })
}

/// The gRPC services that every node implements, whatever its role.
pub(crate) struct Apis {
    pub(crate) builds: BuildsApi,
    pub(crate) images: ImagesApi,
    pub(crate) containers: ContainersApi,
    pub(crate) volumes: VolumesApi,
    pub(crate) blobs: BlobServer,
    pub(crate) lock: LockApi,
    pub(crate) restore: RestoreApi,
    pub(crate) stats: StatsApi,
    pub(crate) projects: ProjectService,
    pub(crate) templates: TemplatesApi,
}

impl Apis {
    /// Combines the services with gRPC health and reflection. The result performs no authorization.
    pub(crate) async fn into_handlers(self) -> Routes {
        let (health, health_service) = tonic_health::server::health_reporter();
        health.set_service_status("", tonic_health::ServingStatus::Serving).await;
        let routes = Routes::new(ContainersServer::new(self.containers))
            .add_service(ImagesServer::new(self.images))
            .add_service(BuildsServer::new(self.builds))
            .add_service(
                VolumeTransferServer::new(self.volumes.clone())
                    .max_decoding_message_size(MAX_CHUNK_BYTES),
            )
            .add_service(
                StateBackupsServer::new(self.volumes.clone())
                    .max_decoding_message_size(shoal_rpc::client::MAX_MESSAGE),
            )
            .add_service(VolumesServer::new(self.volumes))
            .add_service(LockServer::new(self.lock))
            .add_service(ClusterRestoreServer::new(self.restore))
            .add_service(StatsServer::new(self.stats))
            .add_service(ProjectsServer::new(self.projects))
            .add_service(TemplatesServer::new(self.templates))
            .add_service(self.blobs)
            .add_service(health_service);
        reflection::add_routes(routes.into_axum_router()).into()
    }
}

/// Serves local clients until `stop` is canceled, then waits for in-flight calls.
pub(crate) async fn serve_local(
    listener: UnixListener,
    api: UserApi,
    node_name: String,
    stop: CancellationToken,
) {
    let shared = api.clone();
    let service = Transport::from_fn(move |request| {
        shared.clone().serve(local_user(&request, &node_name), request)
    });
    let connections = async_stream::stream! {
        loop {
            let (stream, _) = accept(|| listener.accept()).await;
            let info = stream.connect_info();
            yield Connection::new(stream).with_extension(info);
        }
    };
    serve_until(stop, connections.boxed(), &LOCAL_LIMITS, service).await;
    api.drain().await;
}

/// Serves cluster nodes and joining hosts until `stop` is canceled. Workers serve only the
/// node-local APIs and images.
pub(crate) async fn serve_nodes(
    port: NodePort,
    role: RoleHandle,
    handlers: Routes,
    registry: Registry,
    managers: Managers,
    mut credentials: watch::Receiver<Option<Credentials>>,
    stop: CancellationToken,
) {
    // Wait until this node has its certificate.
    let known = tokio::select! {
        known = credentials.wait_for(Option::is_some) => known.ok().and_then(|known| known.clone()),
        () = stop.cancelled() => None,
    };
    let Some(credentials) = known else { return };
    let unauthenticated = UnauthenticatedConns::default();
    let handlers = DetachedCalls::new(handlers, TaskTracker::new());
    let handlers = PeerAuth::new(handlers, &credentials.current().identity().cluster, managers);
    let service = NodeRouter { role, handlers, registry, unauthenticated: unauthenticated.clone() };
    // axum sets `Content-Length` and omits the body for `HEAD` in the registry's responses.
    let router = axum::Router::new().fallback_service(service).with_state::<()>(());
    let service = Transport::from_fn(move |request| {
        let response = router.clone().oneshot(request);
        async move {
            let Ok(response) = response.await;
            Ok(response.map(Body::new))
        }
    });
    let connections = handshake::connections(port, credentials, unauthenticated);
    serve_until(stop, connections.boxed(), &NODE_LIMITS, service).await;
}

/// Serves `connections` until `stop` is canceled, then waits for their requests to finish.
async fn serve_until(
    stop: CancellationToken,
    mut connections: BoxStream<'static, Connection>,
    limits: &'static Limits,
    service: Transport,
) {
    let served = TaskTracker::new();
    while let Some(Some(connection)) = stop.run_until_cancelled(connections.next()).await {
        let drain = Box::pin(stop.clone().cancelled_owned());
        served.spawn(serve(connection, limits, service.clone(), Some(drain)));
    }
    // New clients must be refused instead of waiting.
    drop(connections);
    served.close();
    served.wait().await;
}

/// Returns the client's address if the connection has no client certificate.
fn unauthenticated_addr<B>(request: &Request<B>) -> Option<SocketAddr> {
    let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>()?;
    connection.get_ref().remote_addr().filter(|_| connection.peer_certs().is_none())
}

/// Routes requests on the node port to the node-local APIs, the registry, image sharing or the
/// local manager.
#[derive(Clone)]
struct NodeRouter {
    role: RoleHandle,
    handlers: PeerAuth<DetachedCalls<Routes>>,
    registry: Registry,
    unauthenticated: UnauthenticatedConns,
}

impl Service<Request<axum::body::Body>> for NodeRouter {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<axum::body::Body>) -> Self::Future {
        let Self { role, handlers, registry, unauthenticated } = self.clone();
        let request = request.map(Body::new);
        Box::pin(async move {
            if unauthenticated_addr(&request).is_some_and(|from| !unauthenticated.may_call(from)) {
                return Ok(Status::resource_exhausted("too many calls").into_http());
            }
            // With HPACK, a one-byte header can take about 100 bytes of memory for the request's
            // lifetime (RFC 7541, section 6.1).
            if request.headers().len() > MAX_HEADER_COUNT {
                return Ok(Status::invalid_argument("too many headers").into_http());
            }
            // The registry speaks the OCI distribution protocol, not gRPC, and has its own users.
            if Registry::handles(request.uri().path()) {
                return Ok(registry.serve_node(request).await);
            }
            // Both services authorize the request before any handler runs. Neither routes it to
            // another node: the sender has already chosen this one.
            match Method::lookup(request.uri().path()).map(|method| method.route) {
                Ok(Route::Local | Route::Node | Route::Container(_) | Route::FanOut) => {
                    handlers.oneshot(request).await
                }
                Ok(Route::Manager | Route::Leader) => match role.current().await {
                    Role::Manager(running) => running.routes.clone().oneshot(request).await,
                    _ => Ok(Status::unavailable("this node is not a manager").into_http()),
                },
                Err(status) => Ok(status.into_http()),
            }
        })
    }
}
