//! The control API entry point on every manager. Reads are served locally and writes are forwarded
//! to the leader. A write waits while there is no leader, and is only retried if it certainly had
//! no effect.

use std::convert::Infallible;
use std::future::Future;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use shoal_proto::api::operation::WAIT_KEY;
use shoal_rpc::auth::Principal;
use shoal_rpc::client::{Presence, Transport};
use shoal_rpc::method::{Method, Route};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tower::{Service, ServiceExt};

use crate::api::AttributedApi;
use crate::linearizable_read::{LEADER_TIMEOUT, NOT_LEADER, no_leader};
use crate::peers::Peers;
use crate::raft::{Leadership, Raft};

/// Maximum request size in bytes. A stack is sent with all of its secrets and configs and becomes
/// one Raft entry.
pub(crate) const MAX_REQUEST: usize = 17 << 20;
/// Longest time for which a call without a ticket waits. Its client shows nothing meanwhile.
pub(crate) const SILENT_WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The control API service with leader forwarding. Clones share their state.
#[derive(Clone)]
pub struct LeaderProxy {
    api: AttributedApi,
    raft: Raft,
    peers: Peers,
}

impl LeaderProxy {
    pub(crate) fn new(api: AttributedApi, raft: Raft, peers: Peers) -> Self {
        Self { api, raft, peers }
    }

    async fn serve(self, request: Request<Body>) -> Response<Body> {
        match Method::lookup(request.uri().path()).map(|method| method.route) {
            Ok(Route::Leader) => self.serve_write(request).await.unwrap_or_else(Status::into_http),
            Ok(_) => self.serve_locally(request).await,
            Err(status) => status.into_http(),
        }
    }

    async fn serve_locally(&self, request: Request<Body>) -> Response<Body> {
        match self.api.clone().oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }

    /// Serves a request on the leader. Another node cannot see whether the client of a waiting call
    /// has left, so a follower repeats the call for a client that does not, until it disconnects.
    async fn serve_write(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let is_follower = matches!(self.raft.leadership(), Leadership::Follower { .. });
        let needs_ticket = is_follower && !request.headers().contains_key(WAIT_KEY);
        let presence = request.extensions().get::<Presence>().filter(|_| needs_ticket).cloned();
        let Some(presence) = presence else { return self.serve_on_leader(request).await };

        let (head, body) = request.into_parts();
        let body = Body::new(Full::new(read_message(body).await?));
        let leader = Transport::from_fn(move |request| {
            let proxy = self.clone();
            async move { proxy.serve_on_leader(request).await }
        });
        let repeating = leader.on_wait(move |wait| {
            let gives_up = presence.has_ended() || wait.waited >= SILENT_WAIT_TIMEOUT;
            if gives_up { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        Ok(repeating.send(Request::from_parts(head, body)).await)
    }

    async fn serve_on_leader(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (mut head, body) = request.into_parts();
        Principal::forward(&mut head);
        let body = read_message(body).await?;

        let build_request = |uri: http::Uri| {
            let mut request = Request::new(Body::new(Full::new(body.clone())));
            *request.method_mut() = head.method.clone();
            *request.uri_mut() = uri;
            *request.headers_mut() = head.headers.clone();
            *request.extensions_mut() = head.extensions.clone();
            *request.version_mut() = head.version;
            request
        };

        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let response = match self.raft.leadership() {
                Leadership::Leader { .. } => {
                    Some(self.serve_locally(build_request(head.uri.clone())).await)
                }
                Leadership::Follower { leader: None } => None,
                Leadership::Follower { leader: Some(leader) } => {
                    self.forward(leader, &head.uri, &build_request).await?
                }
            };

            if let Some(response) = response
                && !response.headers().contains_key(NOT_LEADER)
            {
                return Ok(response);
            }
            if Instant::now() >= deadline {
                return Err(no_leader(&self.raft));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Forwards the request to the leader. Returns `None` if it was not sent and can be retried.
    async fn forward(
        &self,
        leader: u64,
        uri: &http::Uri,
        build_request: &impl Fn(http::Uri) -> Request<Body>,
    ) -> Result<Option<Response<Body>>, Status> {
        let Some(address) = self.peers.address(leader) else { return Ok(None) };
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let uri = path.parse().map_err(|_| Status::invalid_argument("the request has no path"))?;

        // Abort on a leader change, which may happen long before the connection to a dead leader
        // times out.
        let leader_changed = self.raft.leadership_until(|leadership| match leadership {
            Leadership::Follower { leader: current } => current != Some(leader),
            Leadership::Leader { .. } => true,
        });
        tokio::pin!(leader_changed);

        let ready = async {
            let mut channel = self.peers.pooled(&address).await.ok()?;
            let ready = channel.ready().await.is_ok();
            ready.then_some(channel)
        };
        let channel = tokio::select! {
            channel = ready => channel,
            _ = &mut leader_changed => None,
        };
        let Some(mut channel) = channel else {
            self.peers.evict(&address);
            return Ok(None);
        };

        let response = tokio::select! {
            response = channel.call(build_request(uri)) => Some(response),
            _ = &mut leader_changed => None,
        };
        let cause = match response {
            Some(Ok(response)) => return Ok(Some(response.map(Body::new))),
            Some(Err(error)) if Peers::is_unsent(&error) => {
                self.peers.evict(&address);
                return Ok(None);
            }
            Some(Err(error)) => format!(" ({error})"),
            None => String::new(),
        };

        self.peers.evict(&address);
        Err(Status::unavailable(format!(
            "lost contact with the leader at {address} during the request{cause}; check whether \
             the change was applied, and try again if not"
        )))
    }
}

/// Reads a request's body. Every request is a single message, so it can be buffered and replayed.
async fn read_message(body: Body) -> Result<Bytes, Status> {
    match Limited::new(body, MAX_REQUEST).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) => Err(Status::invalid_argument(format!("cannot read the request: {error}"))),
    }
}

impl Service<Request<Body>> for LeaderProxy {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let proxy = self.clone();
        Box::pin(async move { Ok(proxy.serve(request).await) })
    }
}
