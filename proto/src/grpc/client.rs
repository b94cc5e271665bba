//! Sends the calls of the generated clients. A panic in a call fails that call.

use std::marker::PhantomData;

use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::{self, Stream, StreamExt as _};
use tonic::codegen::{Body as HttpBody, StdError};
use tonic::{Request, Response, Status, Streaming};

use super::{AnyMessage, AnyStream, Encoded, Receive, Reply, WireMessage, read_contained};
use crate::panic_scope::catch_future;

/// A call that has not been sent yet.
pub(crate) struct Call {
    path: &'static str,
    request: Request<AnyStream<AnyMessage>>,
}

impl Call {
    /// Prepares a call that sends one message.
    pub(crate) fn with_message(path: &'static str, request: Request<impl WireMessage>) -> Self {
        let (metadata, extensions, message) = request.into_parts();
        let messages = AnyStream(Box::pin(tokio_stream::once(AnyMessage::new(message))));
        Self { path, request: Request::from_parts(metadata, extensions, messages) }
    }

    /// Prepares a call that sends a stream.
    pub(crate) fn with_stream<S>(path: &'static str, request: Request<S>) -> Self
    where
        S: Stream<Item: WireMessage> + Send + 'static,
    {
        let (metadata, extensions, messages) = request.into_parts();
        let messages = AnyStream(Box::pin(messages.map(AnyMessage::new)));
        Self { path, request: Request::from_parts(metadata, extensions, messages) }
    }
}

/// The connection of a generated client.
pub(crate) struct Connection<'a, T>(pub(crate) &'a mut Grpc<T>);

impl<'a, T> Connection<'a, T>
where
    T: GrpcService<Body> + Send,
    T::Future: Send,
    T::ResponseBody: HttpBody + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
{
    /// Sends a call whose response is one message.
    pub(crate) fn message<R: WireMessage>(self, call: Call) -> Reply<'a, R> {
        decode(contain(self.encoded_message(call)))
    }

    fn encoded_message(self, Call { path, request }: Call) -> Reply<'a, Encoded> {
        Box::pin(async move {
            self.0.ready().await.map_err(not_ready)?;
            let path = PathAndQuery::from_static(path);
            self.0.client_streaming(request, path, Receive(PhantomData)).await
        })
    }

    /// Sends a call whose response is a stream.
    pub(crate) fn stream<R: WireMessage>(self, call: Call) -> Reply<'a, Streaming<R>> {
        contain(Box::pin(async move {
            self.0.ready().await.map_err(not_ready)?;
            let path = PathAndQuery::from_static(call.path);
            self.0.streaming(call.request, path, Receive(PhantomData)).await
        }))
    }
}

fn contain<R: 'static>(reply: Reply<'_, R>) -> Reply<'_, R> {
    let reply = catch_future(reply);
    Box::pin(async move { reply.await? })
}

fn decode<R: WireMessage>(reply: Reply<'_, Encoded>) -> Reply<'_, R> {
    Box::pin(async move {
        let (metadata, Encoded(bytes), extensions) = reply.await?.into_parts();
        Ok(Response::from_parts(metadata, read_contained(bytes)?, extensions))
    })
}

fn not_ready(error: impl Into<StdError>) -> Status {
    Status::unknown(format!("Service was not ready: {}", error.into()))
}
