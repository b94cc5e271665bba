//! gRPC handlers for this node's containers, images, volumes and builds.
//!
//! Handlers translate between gRPC and `ops`. They know nothing about listeners or routing.

pub(super) mod builds;
pub(super) mod containers;
pub(super) mod images;
mod state_backups;
pub(super) mod stats;
mod status;
mod volume_transfer;
pub(super) mod volumes;

use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Request, Response, Status, Streaming};

use crate::Caller;
use crate::ops::{OpError, OpStream};

type Reply<T> = Result<Response<T>, Status>;
type ResponseStream<T> = BoxStream<'static, Result<T, Status>>;

/// Converts the result of an operation into a unary response.
fn reply<T>(result: Result<T, OpError>) -> Reply<T> {
    Ok(Response::new(result?))
}

/// Converts the result of an operation into a streaming response.
fn reply_stream<T: 'static>(result: Result<OpStream<T>, OpError>) -> Reply<ResponseStream<T>> {
    Ok(Response::new(Box::pin(result?.map_err(Status::from))))
}

/// Converts a streaming request into the input of an operation.
fn input<T: 'static>(request: Request<Streaming<T>>) -> OpStream<T> {
    Box::pin(request.into_inner().map_err(|status| OpError::Input {
        message: status.message().to_owned(),
        source: Box::new(status),
    }))
}

/// Returns the handle that reports when the client of `request` disconnects.
fn caller_of<T>(request: &Request<T>) -> Caller {
    request.extensions().get().cloned().unwrap_or_default()
}

/// Returns the client's PID if the request came over the local socket.
fn client_pid<T>(request: &Request<T>) -> Option<i32> {
    let peer = request.extensions().get::<UdsConnectInfo>()?.peer_cred?;
    peer.pid().filter(|pid| *pid > 0)
}
