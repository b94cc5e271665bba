//! Forwards registry requests between nodes over mutual TLS.

use std::net::IpAddr;
use std::time::Duration;

use axum::body::Body;
use http::header::{CONNECTION, EXPECT, HOST, RANGE, TRANSFER_ENCODING};
use http::{HeaderName, HeaderValue, Method, Request, Response, Version};
use shoal_core::store::Store;
use shoal_image::Digest;
use shoal_proto::NodeId;
use shoal_proto::v1::NodeRole;
use shoal_rpc::dial::{Channel, Dialer, root_cause};
use shoal_rpc::identity::NodeIdentity;
use shoal_rpc::limit::concurrency::with_permit;
use tonic::body::Body as NodeBody;
use tower::{Service as _, ServiceExt as _};

use super::error::RegistryError;
use super::{Caller, Registry, users};
use crate::cluster::role::Role;

/// Header with the address of the original client of a forwarded request.
const CLIENT_HEADER: HeaderName = HeaderName::from_static("shoal-registry-from");
/// Header that forbids further forwarding.
const NO_FORWARD_HEADER: HeaderName = HeaderName::from_static("shoal-registry-here");
const DIALER: Dialer = Dialer {
    connect_timeout: Duration::from_secs(2),
    ..Dialer::with_timeout(Duration::from_secs(5))
};
/// Maximum number of concurrent requests per worker. Each unread response holds about a megabyte.
const MAX_REQUESTS_PER_WORKER: usize = 128;

/// Returns whether a request must not be forwarded. External clients gain nothing by setting the
/// header.
pub(super) fn is_no_forward(request: &Request<Body>, caller: Caller) -> bool {
    caller != Caller::Local && request.headers().contains_key(NO_FORWARD_HEADER)
}

impl Registry {
    /// Returns whether a request on the node port is for the registry.
    pub(crate) fn handles(path: &str) -> bool {
        path == "/v2" || path.starts_with("/v2/")
    }

    /// Handles a request from another node. A demoted manager rejects it rather than forwarding it.
    pub(crate) async fn serve_node(&self, request: Request<NodeBody>) -> Response<NodeBody> {
        let response = match (self.identify_node(&request), self.shared.role.current().await) {
            (Some((node, caller)), Role::Manager(manager)) => {
                // A removed node may still have a valid certificate.
                let role = manager.store().node(node).map(|node| node.effective_role());
                match role {
                    Some(NodeRole::Manager) => self.handle(request.map(Body::new), caller).await,
                    Some(_) => {
                        let permit = self
                            .shared
                            .limits
                            .semaphore_for(node, MAX_REQUESTS_PER_WORKER)
                            .acquire_owned()
                            .await;
                        let response = self.handle(request.map(Body::new), caller).await;
                        return response.map(|body| with_permit(NodeBody::new(body), permit));
                    }
                    None => RegistryError::Unauthenticated.into_response(),
                }
            }
            (Some(_), _) => RegistryError::NotReady.into_response(),
            (None, _) => RegistryError::Unauthenticated.into_response(),
        };
        response.map(NodeBody::new)
    }

    /// Identifies the calling node and the original client. TLS has already verified the
    /// certificate against the root CA.
    fn identify_node(&self, request: &Request<NodeBody>) -> Option<(NodeId, Caller)> {
        let own_identity = self.shared.credentials.borrow().as_ref()?.current().identity().clone();
        let peer = NodeIdentity::of_peer(request.extensions(), &own_identity.cluster).ok()??;
        let caller = match request.headers().get(CLIENT_HEADER) {
            None => Caller::Node(peer.node),
            Some(from) => Caller::External(from.to_str().ok()?.parse().ok()?, Some(peer.node)),
        };
        Some((peer.node, caller))
    }

    /// Forwards a request from this worker to a manager.
    pub(super) async fn forward_to_manager(
        &self,
        mut request: Request<Body>,
        caller: Caller,
    ) -> Result<Response<Body>, RegistryError> {
        let login = users::basic_auth(request.headers())?;
        let headers = request.headers_mut();
        headers.remove(CLIENT_HEADER);
        headers.remove(NO_FORWARD_HEADER);
        if let Caller::External(from, _) = caller {
            // Without credentials, the request could be mistaken for this node's own.
            login.ok_or(RegistryError::Unauthenticated)?;
            headers.insert(CLIENT_HEADER, address_header(from));
        }
        let mut reason = "no manager address is known".to_owned();
        for address in self.shared.managers.addresses() {
            // Connect first, because the body of the request can be sent only once.
            match self.channel(&address).await {
                Ok(_) => return self.send(&address, request).await,
                Err(refusal) => reason = refusal.to_string(),
            }
        }
        Err(RegistryError::Unreachable(reason))
    }

    /// Forwards a request to the manager at `address`.
    pub(super) async fn forward_to(
        &self,
        address: &str,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        request.headers_mut().remove(CLIENT_HEADER);
        request.headers_mut().insert(NO_FORWARD_HEADER, HeaderValue::from_static("1"));
        self.send(address, request).await
    }

    /// Requests a blob from the other managers and returns the first successful response.
    pub(super) async fn request_blob(
        &self,
        store: &Store,
        method: Method,
        digest: &Digest,
        range: Option<&HeaderValue>,
    ) -> Option<Response<Body>> {
        let own_id = self.shared.node.id;
        let others = store.nodes().filter(|node| node.raft_id.is_some() && node.id != own_id);
        let addresses: Vec<String> = others.map(|node| node.status.address.clone()).collect();
        for address in addresses {
            let mut request = Request::new(Body::empty());
            *request.method_mut() = method.clone();
            // The path requires a repository name, although blobs are not scoped to one.
            *request.uri_mut() = format!("/v2/any/blobs/{digest}").parse().ok()?;
            request.headers_mut().insert(NO_FORWARD_HEADER, HeaderValue::from_static("1"));
            if let Some(range) = range {
                request.headers_mut().insert(RANGE, range.clone());
            }
            match self.send(&address, request).await {
                Ok(response) if response.status().is_success() => return Some(response),
                Ok(_) => {}
                Err(refusal) => {
                    tracing::debug!(address, %refusal, "cannot request the blob from this manager")
                }
            }
        }
        None
    }

    async fn send(
        &self,
        address: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        let (mut head, body) = request.into_parts();
        // Forward only registry paths. The request carries this node's certificate, which also
        // authorizes the managers' other services.
        if !Self::handles(head.uri.path()) {
            return Err(RegistryError::Path(head.uri.path().chars().take(200).collect()));
        }
        // The channel supplies the authority. Drop the incoming connection's hop-by-hop headers.
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        head.uri = path.parse().map_err(|_| RegistryError::Path(String::new()))?;
        head.version = Version::HTTP_2;
        for name in [HOST, CONNECTION, TRANSFER_ENCODING, EXPECT] {
            head.headers.remove(name);
        }
        let request = Request::from_parts(head, NodeBody::new(body));
        let mut channel = self.channel(address).await?;
        let ready = channel.ready().await;
        let response = match ready {
            Ok(ready) => ready.call(request).await,
            Err(error) => Err(error),
        };
        let response = response.map_err(|error| {
            self.shared.channels.lock().remove(address);
            RegistryError::Unreachable(format!("{address}: {}", root_cause(&error)))
        })?;
        let (head, body) = response.into_parts();
        let mut response = Response::new(Body::new(body));
        *response.status_mut() = head.status;
        *response.headers_mut() = head.headers;
        Ok(response)
    }

    /// Returns a cached or new connection to a manager, which must present a manager certificate.
    async fn channel(&self, address: &str) -> Result<Channel, RegistryError> {
        if let Some(channel) = self.shared.channels.lock().get(address) {
            return Ok(channel.clone());
        }
        let credentials =
            self.shared.credentials.borrow().clone().ok_or(RegistryError::NotReady)?;
        let unreachable = |error: tonic::transport::Error| {
            RegistryError::Unreachable(format!("{address}: {}", root_cause(&error)))
        };
        let tls = credentials.current().client_config();
        let endpoint =
            DIALER.endpoint(address, tls).map_err(unreachable)?.http2_adaptive_window(true);
        let channel = endpoint.connect().await.map_err(unreachable)?;
        self.shared.channels.lock().insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

fn address_header(from: IpAddr) -> HeaderValue {
    HeaderValue::from_str(&from.to_string()).expect("an IP address is a valid header value")
}
