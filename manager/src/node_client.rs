//! Connects a manager to the API of a node.

use std::error::Error as _;
use std::time::{Duration, Instant};

use shoal_core::store::Node;
use shoal_rpc::dial::{describe_unreachable, node_endpoint};
use shoal_rpc::limit::decode::checked_response;
use tonic::body::Body;
use tonic::transport::Error;
use tonic::{Code, Response, Status};
use tower::util::{BoxService, MapResponse};

use crate::ca::Credentials;

/// How long [`call`] waits for an agent to restart and to reach a manager.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A connection for calls of one method.
pub(crate) type NodeChannel = BoxService<http::Request<Body>, http::Response<Body>, Error>;

/// Connects to `node`. Responses are limited as those of the method with this gRPC `path`.
pub(crate) async fn connect(
    credentials: &Credentials,
    node: &Node,
    path: &'static str,
) -> Result<NodeChannel, Status> {
    let (name, address) = (&node.spec.name, &node.status.address);
    let unreachable = |error: Error| {
        let cause = describe_unreachable(address, &error);
        Status::failed_precondition(format!("node {name} {cause}"))
    };
    let tls = credentials.current().client_config();
    let endpoint = node_endpoint(address, node.id, tls).map_err(unreachable)?;
    let channel = endpoint.connect().await.map_err(unreachable)?;
    Ok(BoxService::new(MapResponse::new(channel, move |response: http::Response<Body>| {
        response.map(|body| checked_response(path, body))
    })))
}

/// Makes an idempotent call, and repeats it briefly while the node is unreachable or not ready. Only
/// then is the error `Unavailable`. All errors name the node.
pub(crate) async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
    credentials: &Credentials,
    node: &Node,
    path: &'static str,
    send: impl Fn(NodeChannel) -> F,
) -> Result<T, Status> {
    let started = Instant::now();
    loop {
        let error = match connect(credentials, node, path).await {
            Err(error) => error,
            Ok(channel) => match send(channel).await {
                Ok(response) => return Ok(response.into_inner()),
                // A status has a source if the connection was lost.
                Err(status) if status.code() == Code::Unavailable || status.source().is_some() => {
                    failed(node, &status)
                }
                Err(status) => return Err(failed(node, &status)),
            },
        };
        if started.elapsed() >= RESTART_TIMEOUT {
            return Err(Status::unavailable(error.message()));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Converts the error of a call to `node` into the error for the user.
pub(crate) fn failed(node: &Node, status: &Status) -> Status {
    let message = match status.code() {
        Code::Unimplemented => "its agent is too old; upgrade it",
        _ => status.message(),
    };
    Status::failed_precondition(format!("node {}: {message}", node.spec.name))
}
