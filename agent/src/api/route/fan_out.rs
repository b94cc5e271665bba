//! Serves the calls that can cover several nodes: queries each node and merges the responses.
//!
//! A worker's response is untrusted. Its size and duration are limited, and the manager, not the
//! worker, records which node it came from. A node that fails costs only its own share.

mod container_search;
mod container_stats;
mod listing;
mod network_check;
mod node_check;
mod selection;
mod usage;
mod usage_history;

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use shoal_engine::Caller;
use shoal_proto::v1::NodeError;
use shoal_rpc::client::{MAX_MESSAGE, Transport};
use shoal_rpc::framing::{prefixed, split_first_message};
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use self::selection::{Selection, Target};
use super::container_router::{ContainerRouter, MAX_FIRST_MESSAGE_LEN};

/// Maximum number of nodes that one call queries at a time.
const MAX_QUERIES_PER_CALL: usize = 64;
/// Maximum number of concurrent queries of all calls. Each query uses a connection.
const MAX_QUERIES: usize = 256;
/// Maximum size in bytes of one node's share of a response.
const MAX_SHARE_BYTES: usize = 8 << 20;
/// Maximum length of a node's error message, in characters.
const MAX_ERROR_CHARS: usize = 500;
/// How long a node may take to respond.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Encoded response messages.
type Messages = BoxStream<'static, Result<Vec<u8>, Status>>;

/// Serves the methods whose route is `FanOut`. Clones share the concurrency limit.
#[derive(Clone)]
pub(super) struct FanOut {
    nodes: ContainerRouter,
    permits: Arc<Semaphore>,
}

/// One user's call, which is repeated on each node with the same principal.
#[derive(Clone)]
struct Call {
    nodes: ContainerRouter,
    permits: Arc<Semaphore>,
    head: Arc<Parts>,
}

impl FanOut {
    pub(super) fn new(nodes: ContainerRouter) -> Self {
        Self { nodes, permits: Arc::new(Semaphore::new(MAX_QUERIES)) }
    }

    /// Serves a call of `method`.
    pub(super) async fn serve(
        self,
        method: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let (mut head, body) = request.into_parts();
        head.headers.remove(CONTENT_LENGTH);
        let (message, _) = split_first_message(body, MAX_FIRST_MESSAGE_LEN).await?;
        let call = Call { nodes: self.nodes, permits: self.permits, head: Arc::new(head) };
        Ok(response(match method {
            "ListContainers" => unary(&call.list_containers(decode(&message)?).await?),
            "ListImages" => unary(&call.list_images(decode(&message)?).await?),
            "ListVolumes" => unary(&call.list_volumes(decode(&message)?).await?),
            "GetUsage" => unary(&call.usage(decode(&message)?).await?),
            "GetUsageHistory" => unary(&call.usage_history(decode(&message)?).await?),
            "GetRouteTraffic" => unary(&call.route_traffic(decode(&message)?).await?),
            "CheckNetwork" => unary(&call.check_network(decode(&message)?).await?),
            "CheckNodes" => unary(&call.check_nodes(decode(&message)?).await?),
            "ContainerStats" => call.container_stats(decode(&message)?).await?,
            _ => return Err(Status::unimplemented(format!("{method} has no merge function"))),
        }))
    }
}

impl Call {
    /// Queries the selected nodes, and passes each response to `merge` as it arrives. Returns the
    /// nodes that failed.
    ///
    /// # Errors
    /// If the call selects one node, that node's error is the error of the call.
    async fn gather<Q: Message + 'static, R: Message + Default + 'static>(
        &self,
        selection: Selection,
        timeout: Duration,
        request: impl Fn(&Target) -> Q,
        mut merge: impl FnMut(&Target, R) -> Result<(), Status>,
    ) -> Result<Vec<NodeError>, Status> {
        let mut targets = match selection {
            Selection::One(target) => {
                let responses = self.open(&target, request(&target), MAX_MESSAGE).await?;
                let response = first(responses).await?;
                return merge(&target, response).map(|()| Vec::new());
            }
            Selection::Several(targets) => targets.into_iter(),
        };

        let caller = self.head.extensions.get::<Caller>().cloned().unwrap_or_default();
        let mut queries = stream::FuturesUnordered::new();
        let mut errors = Vec::new();
        loop {
            for target in targets.by_ref().take(MAX_QUERIES_PER_CALL - queries.len()) {
                let call = self.clone();
                let request = request(&target);
                let query = async move {
                    let result = call.query::<Q, R>(&target, request, timeout).await;
                    (target, result)
                };
                queries.push(query.boxed());
            }

            let next = tokio::select! {
                next = queries.next() => next,
                () = caller.disconnected() => return Err(Status::cancelled("the client disconnected")),
            };
            let Some((target, result)) = next else { break };
            if let Err(status) = result.and_then(|response| merge(&target, response)) {
                errors.push(NodeError {
                    node_id: target.id.to_string(),
                    node_name: target.name,
                    code: status.code().into(),
                    message: status.message().chars().take(MAX_ERROR_CHARS).collect(),
                });
            }
        }

        errors.sort_by(|left, right| left.node_name.cmp(&right.node_name));
        Ok(errors)
    }

    /// Queries one of several nodes, within the limits.
    async fn query<Q: Message + 'static, R: Message + Default + 'static>(
        &self,
        target: &Target,
        request: Q,
        timeout: Duration,
    ) -> Result<R, Status> {
        if target.is_down {
            return Err(Status::unavailable("the node is down"));
        }
        let _permit = self.permits.acquire().await;
        let response = async { first(self.open(target, request, MAX_SHARE_BYTES).await?).await };
        tokio::time::timeout(timeout, response).await.unwrap_or_else(|_| {
            Err(Status::deadline_exceeded(format!("no response within {timeout:?}")))
        })
    }

    /// Sends `request` to a node. A unary response is a stream of one message.
    async fn open<Q: Message + 'static, R: Message + Default + 'static>(
        &self,
        target: &Target,
        request: Q,
        max_bytes: usize,
    ) -> Result<Streaming<R>, Status> {
        let call = self.clone();
        let id = target.id.to_string();
        let transport = Transport::from_fn(move |request: Request<Body>| {
            let request = Request::from_parts(Parts::clone(&call.head), request.into_body());
            let nodes = call.nodes.clone();
            let id = id.clone();
            async move {
                match nodes.is_local(&id) {
                    true => Ok(nodes.serve_local(request).await),
                    false => nodes.forward_to_node(&id, request).await,
                }
            }
        });

        let mut client = tonic::client::Grpc::new(transport).max_decoding_message_size(max_bytes);
        // The transport substitutes the path of the user's call.
        let path = PathAndQuery::from_static("/");
        let codec = ProstCodec::<Q, R>::default();
        Ok(client.server_streaming(tonic::Request::new(request), path, codec).await?.into_inner())
    }
}

async fn first<R>(mut responses: Streaming<R>) -> Result<R, Status> {
    responses.message().await?.ok_or_else(|| Status::internal("the node sent no response"))
}

fn decode<Q: Message + Default>(message: &[u8]) -> Result<Q, Status> {
    Q::decode(message).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn unary(message: &impl Message) -> Messages {
    stream::iter([Ok(message.encode_to_vec())]).boxed()
}

/// Frames `messages` as a gRPC response that ends at the first error.
fn response(mut messages: Messages) -> Response<Body> {
    let frames = async_stream::stream! {
        let status = loop {
            match messages.next().await {
                Some(Ok(message)) => yield Ok(Frame::data(prefixed(&message))),
                Some(Err(status)) => break status,
                None => break Status::ok(""),
            }
        };
        let mut trailers = HeaderMap::new();
        yield status.add_header(&mut trailers).map(|()| Frame::trailers(trailers));
    };
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
