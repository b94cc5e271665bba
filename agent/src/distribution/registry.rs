//! The built-in cluster registry (OCI distribution-spec 1.1). Nodes pull `cluster/…` images from
//! it. An optional port exposes it to docker, podman, skopeo and other clusters.
//!
//! Tags and manifests live in the Raft store, so all nodes agree and partial pushes are invisible.
//! Blobs are stored on the managers, which replicate them from each other. Workers forward requests
//! to a manager.
//!
//! The port is reachable by untrusted clients, including containers:
//!
//! - Request bodies are not read before authentication.
//! - A node may pull images by name, but pushing requires user credentials, so that a compromised
//!   worker cannot change what other nodes run.

mod blobs;
mod error;
mod forward;
mod manifests;
mod metadata;
mod replication;
mod route;
mod uploads;
mod users;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use axum::body::Body;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use shoal_engine::Node;
use shoal_image::RegistryBlobs;
use shoal_lock::Mutex;
use shoal_manager::ca::Credentials;
use shoal_proto::NodeId;
use shoal_rpc::dial::Channel;
use shoal_rpc::limit::concurrency::ConcurrencyLimiter;
use shoal_spawn::OpaqueArc;
use tokio::sync::watch;

use crate::cluster::managers::Managers;
use crate::cluster::role::{Role, RoleHandle, RunningManager};
use error::RegistryError;
use route::Route;
use uploads::Uploads;
use users::{Access, Authenticator, ThrottleKey, User};

/// The cluster registry service. Clones share state.
#[derive(Clone)]
pub(crate) struct Registry {
    shared: Arc<Shared>,
}

struct Shared {
    node: Node,
    blobs: RegistryBlobs,
    role: RoleHandle,
    managers: Managers,
    credentials: watch::Receiver<Option<Credentials>>,
    users: Authenticator,
    uploads: Uploads,
    /// Concurrency limits per worker.
    limits: ConcurrencyLimiter<NodeId>,
    /// Cached connections to managers, by address.
    channels: Mutex<BTreeMap<String, Channel>>,
}

/// The origin of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    /// The local agent, on behalf of a user of its socket.
    Local,
    /// Another node, pulling for its containers.
    Node(NodeId),
    /// An external client, and the node that forwarded its request, if any.
    External(IpAddr, Option<NodeId>),
}

/// Context of an authenticated request handled on this manager.
struct RequestContext<'a> {
    registry: &'a Registry,
    manager: &'a OpaqueArc<RunningManager>,
    user: User,
    caller: Caller,
    /// Whether the request must be served without consulting other managers.
    no_forward: bool,
}

impl Registry {
    pub(crate) fn new(
        node: Node,
        role: RoleHandle,
        managers: Managers,
        credentials: watch::Receiver<Option<Credentials>>,
    ) -> Self {
        let blobs = node.images.registry_blobs();
        let (users, uploads, channels) =
            (Authenticator::new(), Uploads::default(), Mutex::default());
        let limits = ConcurrencyLimiter::default();
        let shared =
            Shared { node, blobs, role, managers, credentials, users, uploads, limits, channels };
        Self { shared: Arc::new(shared) }
    }

    pub(crate) async fn handle(&self, request: Request<Body>, caller: Caller) -> Response<Body> {
        let path = request.uri().path().to_owned();
        match self.serve(request, caller).await {
            Ok(response) => response,
            Err(refusal) => {
                tracing::debug!(path, %refusal, "registry request rejected");
                refusal.into_response()
            }
        }
    }

    async fn serve(
        &self,
        request: Request<Body>,
        caller: Caller,
    ) -> Result<Response<Body>, RegistryError> {
        let manager = match self.shared.role.current().await {
            Role::Manager(manager) => manager,
            Role::Worker => return self.forward_to_manager(request, caller).await,
            Role::Locked | Role::Unknown => return Err(RegistryError::NotReady),
        };
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let user = self.authenticate(&manager, request.headers(), caller).await?;
        let route = Route::parse(request.uri().path())?;
        let required = match (is_read, route.is_list()) {
            (true, false) => Access::Fetch,
            (true, true) => Access::Pull,
            (false, _) => Access::Push,
        };
        if user.access < required {
            // Challenge a node, which can retry with user credentials.
            return Err(match caller {
                Caller::Node(_) => RegistryError::Unauthenticated,
                Caller::Local | Caller::External(..) => RegistryError::PullOnly(user.name),
            });
        }
        let no_forward = forward::is_no_forward(&request, caller);
        let call = RequestContext { registry: self, manager: &manager, user, caller, no_forward };
        call.dispatch(route, request).await
    }

    /// Authenticates a request and returns its user and permissions.
    async fn authenticate(
        &self,
        manager: &RunningManager,
        headers: &HeaderMap,
        caller: Caller,
    ) -> Result<User, RegistryError> {
        let login = users::basic_auth(headers)?;
        let from = match caller {
            Caller::Local => return Ok(User { name: "root".to_owned(), access: Access::Push }),
            Caller::Node(_) if login.is_none() => {
                return Ok(User { name: "a node".to_owned(), access: Access::Fetch });
            }
            Caller::Node(node) => vec![ThrottleKey::Node(node)],
            Caller::External(from, forwarder) => {
                let forwarder = forwarder.map(ThrottleKey::Node);
                [ThrottleKey::Address(from)].into_iter().chain(forwarder).collect()
            }
        };
        let login = login.ok_or(RegistryError::Unauthenticated)?;
        self.shared.users.check(&manager.store(), login, from).await
    }
}

impl RequestContext<'_> {
    async fn dispatch(
        &self,
        route: Route,
        request: Request<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        let is_head = request.method() == Method::HEAD;
        match (request.method().as_str(), route) {
            ("GET" | "HEAD", Route::Root) => Ok(json(&serde_json::json!({}))),
            ("GET", Route::Catalog) => self.catalog(&request),
            ("GET", Route::Tags(repository)) => self.tags(&repository, &request),
            ("GET", Route::Referrers(repository, digest)) => {
                Ok(self.referrers(&repository, &digest, &request))
            }
            ("GET" | "HEAD", Route::Manifest(repository, version)) => {
                self.manifest(&repository, &version, is_head)
            }
            ("PUT", Route::Manifest(repository, version)) => {
                self.put_manifest(&repository, version, request).await
            }
            ("DELETE", Route::Manifest(repository, version)) => {
                self.delete_manifest(&repository, &version).await
            }
            ("GET" | "HEAD", Route::Blob(_, digest)) => self.blob(&digest, request).await,
            ("DELETE", Route::Blob(_, digest)) => self.delete_blob(&digest).await,
            ("POST", Route::Uploads(repository)) => self.begin_upload(&repository, request).await,
            (_, Route::Upload(repository, id)) => self.upload(&repository, &id, request).await,
            (method, _) => Err(RegistryError::Method(method.to_owned())),
        }
    }
}

fn json(value: &serde_json::Value) -> Response<Body> {
    full_response(StatusCode::OK, &[(CONTENT_TYPE, "application/json")], value.to_string())
}

/// Builds a response with an in-memory body.
fn full_response(
    status: StatusCode,
    headers: &[(HeaderName, &str)],
    body: impl Into<bytes::Bytes>,
) -> Response<Body> {
    let body = body.into();
    let length = body.len().to_string();
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    for (name, value) in headers.iter().chain([&(CONTENT_LENGTH, length.as_str())]) {
        // Values from a manifest may not be valid header values.
        if let Ok(value) = HeaderValue::from_str(value) {
            response.headers_mut().append(name.clone(), value);
        }
    }
    response
}

/// Returns a query parameter of the request.
fn query_param(request: &Request<Body>, name: &str) -> Option<String> {
    // Keep `+` literal: media types contain it, and no parameter contains spaces.
    let query = request.uri().query()?.replace('+', "%2B");
    let mut fields = form_urlencoded::parse(query.as_bytes());
    fields.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}
