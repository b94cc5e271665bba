//! gRPC calls to the client of a session.

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Uri};
use prost::Message;
use shoal_proto::panic_scope::catch_future;
use shoal_rpc::client::Transport;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::client::Grpc;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::messages::BytesMessage;

/// Number of messages that are buffered for the client in each call.
const SEND_BACKLOG: usize = 16;

/// A connection to the services of a client. Clones share it.
#[derive(Clone)]
pub(crate) struct Session {
    pub(super) transport: Transport,
    /// The client's name for its context directory. Different directories can have the same key.
    pub(super) shared_key: String,
    pub(super) closed: CancellationToken,
}

/// A streaming call. Dropping it cancels the call.
pub(super) struct Call<S, R = S> {
    pub(super) requests: mpsc::Sender<S>,
    pub(super) responses: BoxStream<'static, Result<R, Status>>,
}

impl<S, R> Call<S, R> {
    /// Sends a message. If the call has ended, the next [`Self::receive`] returns the reason.
    pub(super) async fn send(&mut self, message: S) {
        let _ = self.requests.send(message).await;
    }

    pub(super) async fn receive(&mut self) -> Result<R, Status> {
        let message = self.responses.next().await.transpose()?;
        message.ok_or_else(|| Status::aborted("the client ended the transfer early"))
    }

    /// Ends the requests and waits for the call's status.
    pub(super) async fn close(self) -> Result<(), Status> {
        let Self { requests, mut responses } = self;
        drop(requests);
        while responses.next().await.transpose()?.is_some() {}
        Ok(())
    }
}

impl Session {
    /// Waits until the client has disconnected.
    pub(crate) async fn closed(&self) {
        self.closed.cancelled().await;
    }

    /// Waits until the client has answered a call or has disconnected.
    pub(crate) async fn ping(&self) {
        let _ = self.look_up::<()>("/grpc.health.v1.Health/Check", "").await;
    }

    /// Starts a call. The client may send its response headers only after the last request.
    pub(super) fn call<S, R>(&self, method: &'static str, metadata: HeaderMap) -> Call<S, R>
    where
        S: Message + Send + Sync + 'static,
        R: Message + Default + Send + Sync + 'static,
    {
        let (requests, outgoing) = mpsc::channel(SEND_BACKLOG);
        let mut request = Request::new(ReceiverStream::new(outgoing));
        *request.metadata_mut() = MetadataMap::from_headers(metadata);
        let mut grpc =
            Grpc::with_origin(self.transport.clone(), Uri::from_static("http://session"));
        let started = AbortOnDropHandle::new(shoal_spawn::task(async move {
            let codec = ProstCodec::<S, R>::default();
            let response = grpc.streaming(request, PathAndQuery::from_static(method), codec);
            catch_future(response).await?.map(tonic::Response::into_inner)
        }));
        let responses = stream::once(async move { started.await.unwrap_or_else(task_failed) });
        Call { requests, responses: responses.try_flatten().boxed() }
    }

    /// Calls a unary method that takes a name. Returns `None` if the client lacks the service or
    /// does not know the name.
    pub(super) async fn look_up<R: Message + Default + Send + Sync + 'static>(
        &self,
        method: &'static str,
        name: &str,
    ) -> Result<Option<R>, Status> {
        let Call { requests, mut responses } =
            self.call::<BytesMessage, R>(method, HeaderMap::new());
        let _ = requests.send(BytesMessage { data: name.to_owned().into() }).await;
        drop(requests);
        match responses.next().await.transpose() {
            Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => {
                Ok(None)
            }
            response => response,
        }
    }
}

/// Encodes the value of a metadata key.
pub(super) fn metadata_value(text: &str) -> Result<HeaderValue, Status> {
    HeaderValue::from_str(text)
        .map_err(|_| Status::invalid_argument(format!("{text:?} contains a control character")))
}

/// Returns metadata with a single key.
pub(super) fn metadata(key: &'static str, value: &str) -> Result<HeaderMap, Status> {
    let mut metadata = HeaderMap::new();
    metadata.insert(key, metadata_value(value)?);
    Ok(metadata)
}

/// Explains a failed call. Its code is dropped, because clients would take it for the agent's own.
pub(super) fn cannot(action: &str, cause: &Status) -> Status {
    Status::unknown(format!("cannot {action}: {}", cause.message()))
}

pub(super) fn task_failed<T>(error: tokio::task::JoinError) -> Result<T, Status> {
    Err(Status::internal(error.to_string()))
}
