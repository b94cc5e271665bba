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
use std::sync::{Arc, Mutex};

use axum::body::Body;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use shoal_image::Shelf;
use shoal_manager::ca::Credentials;
use shoal_proto::NodeId;
use shoal_rpc::limit::concurrency::Turns;
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::cluster::managers::Managers;
use crate::cluster::role::{OwnRole, Role, Running};
use crate::engine::node::Node;
use error::Refusal;
use route::Route;
use uploads::Uploads;
use users::{Right, Suspect, User, Users};

/// The cluster registry service. Clones share state.
#[derive(Clone)]
pub(crate) struct Registry {
    shared: Arc<Shared>,
}

struct Shared {
    node: Node,
    shelf: Shelf,
    role: OwnRole,
    managers: Managers,
    credentials: watch::Receiver<Option<Credentials>>,
    users: Users,
    uploads: Uploads,
    /// Concurrency limits per worker.
    turns: Turns<NodeId>,
    /// Cached connections to managers, by address.
    channels: Mutex<BTreeMap<String, Channel>>,
}

/// The origin of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    /// The local agent, on behalf of a user of its socket.
    Own,
    /// Another node, pulling for its containers.
    Node(NodeId),
    /// An external client, and the node that forwarded its request, if any.
    Stranger(IpAddr, Option<NodeId>),
}

/// Context of an authenticated request handled on this manager.
struct Call<'a> {
    registry: &'a Registry,
    manager: &'a Arc<Running>,
    user: User,
    is_own: bool,
    /// Whether the request must be served without consulting other managers.
    is_for_here: bool,
}

impl Registry {
    pub(crate) fn new(
        node: Node,
        role: OwnRole,
        managers: Managers,
        credentials: watch::Receiver<Option<Credentials>>,
    ) -> Self {
        let shelf = node.images.shelf();
        let (users, uploads, channels) = (Users::new(), Uploads::default(), Mutex::default());
        let turns = Turns::default();
        let shared =
            Shared { node, shelf, role, managers, credentials, users, uploads, turns, channels };
        Self { shared: Arc::new(shared) }
    }

    /// Returns the current role of this node.
    pub(crate) async fn role(&self) -> Role {
        self.shared.role.now().await
    }

    pub(crate) async fn answer(&self, request: Request<Body>, caller: Caller) -> Response<Body> {
        let path = request.uri().path().to_owned();
        match self.serve(request, caller).await {
            Ok(answer) => answer,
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
    ) -> Result<Response<Body>, Refusal> {
        let manager = match self.shared.role.now().await {
            Role::Manager(manager) => manager,
            Role::Worker => return self.ask_managers(request, caller).await,
            Role::Locked | Role::Unknown => return Err(Refusal::NotReady),
        };
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let user = self.user(&manager, request.headers(), caller).await?;
        let route = Route::read(request.uri().path())?;
        let right = match (is_read, route.is_list()) {
            (true, false) => Right::Fetch,
            (true, true) => Right::Pull,
            (false, _) => Right::Push,
        };
        if user.right < right {
            // Challenge a node, which can retry with user credentials.
            return Err(match caller {
                Caller::Node(_) => Refusal::NoLogin,
                Caller::Own | Caller::Stranger(..) => Refusal::PullOnly(user.name),
            });
        }
        let (is_own, is_for_here) = (caller == Caller::Own, forward::is_for_here(&request, caller));
        let call = Call { registry: self, manager: &manager, user, is_own, is_for_here };
        call.answer(route, request).await
    }

    /// Authenticates a request and returns its user and permissions.
    async fn user(
        &self,
        manager: &Running,
        headers: &HeaderMap,
        caller: Caller,
    ) -> Result<User, Refusal> {
        let login = users::login(headers)?;
        let from = match caller {
            Caller::Own => return Ok(User { name: "root".to_owned(), right: Right::Push }),
            Caller::Node(_) if login.is_none() => {
                return Ok(User { name: "a node".to_owned(), right: Right::Fetch });
            }
            Caller::Node(node) => vec![Suspect::Node(node)],
            Caller::Stranger(from, by) => {
                let by = by.map(Suspect::Node);
                [Suspect::Address(from)].into_iter().chain(by).collect()
            }
        };
        let login = login.ok_or(Refusal::NoLogin)?;
        self.shared.users.check(&manager.store(), login, from).await
    }
}

impl Call<'_> {
    async fn answer(
        &self,
        route: Route,
        request: Request<Body>,
    ) -> Result<Response<Body>, Refusal> {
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
            (method, _) => Err(Refusal::Method(method.to_owned())),
        }
    }
}

fn json(value: &serde_json::Value) -> Response<Body> {
    whole(StatusCode::OK, &[(CONTENT_TYPE, "application/json")], value.to_string())
}

/// Builds a response with an in-memory body.
fn whole(
    status: StatusCode,
    headers: &[(HeaderName, &str)],
    body: impl Into<bytes::Bytes>,
) -> Response<Body> {
    let body = body.into();
    let length = body.len().to_string();
    let mut answer = Response::new(Body::from(body));
    *answer.status_mut() = status;
    for (name, value) in headers.iter().chain([&(CONTENT_LENGTH, length.as_str())]) {
        // Values from a manifest may not be valid header values.
        if let Ok(value) = HeaderValue::from_str(value) {
            answer.headers_mut().append(name.clone(), value);
        }
    }
    answer
}

/// Returns a query parameter of the request.
fn field(request: &Request<Body>, name: &str) -> Option<String> {
    // Keep `+` literal: media types contain it, and no parameter contains spaces.
    let query = request.uri().query()?.replace('+', "%2B");
    let mut fields = form_urlencoded::parse(query.as_bytes());
    fields.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}
