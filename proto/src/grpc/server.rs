//! Answers the calls that the generated servers receive.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::sync::Arc;

use tonic::body::Body;
use tonic::codec::EnabledCompressionEncodings;
use tonic::codegen::tokio_stream::{self, Stream, StreamExt as _};
use tonic::codegen::{BoxFuture, http};
use tonic::server::{Grpc, ServerStreamingService, StreamingService};
use tonic::{Request, Status, Streaming};

use super::{AnyMessage, AnyStream, Encoded, Receive, Reply, WireMessage};

type HttpReply = BoxFuture<http::Response<Body>, Infallible>;

/// A method of the service `T`.
type Method<T, Q, R> = for<'a> fn(&'a T, Request<Q>) -> Reply<'a, R>;

/// The messages of a response. On the wire, a single message is a stream of one.
pub(crate) struct Responses(AnyStream<Result<AnyMessage, Status>>);

impl Responses {
    /// Responds with one message.
    pub(crate) fn message(message: impl WireMessage) -> Self {
        Self(AnyStream(Box::pin(tokio_stream::once(Ok(AnyMessage::new(message))))))
    }

    /// Responds with a stream.
    pub(crate) fn stream<M: WireMessage>(
        messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
    ) -> Self {
        Self(AnyStream(Box::pin(messages.map(|message| message.map(AnyMessage::new)))))
    }
}

/// A received call, and the settings of the server that received it.
pub(crate) struct Call {
    pub(crate) request: http::Request<Body>,
    pub(crate) accept_compression: EnabledCompressionEncodings,
    pub(crate) send_compression: EnabledCompressionEncodings,
    pub(crate) max_request_bytes: Option<usize>,
    pub(crate) max_response_bytes: Option<usize>,
}

impl Call {
    /// Answers with a method that takes one message.
    pub(crate) fn with_message<T: Send + Sync + 'static, Q: WireMessage, R: 'static>(
        self,
        service: Arc<T>,
        method: Method<T, Q, R>,
        respond: fn(R) -> Responses,
    ) -> HttpReply {
        self.with_encoded_message(Handler(Box::new(move |request| {
            let service = Arc::clone(&service);
            Box::pin(async move {
                let (metadata, extensions, Encoded(bytes)) = request.into_parts();
                let reply =
                    method(&service, Request::from_parts(metadata, extensions, Q::read(bytes)?));
                let (metadata, response, extensions) = reply.await?.into_parts();
                Ok(tonic::Response::from_parts(metadata, respond(response).0, extensions))
            })
        })))
    }

    /// Runs tonic's framing for [`Self::with_message`]. It is a separate function without type
    /// parameters so that it is compiled once, and not again for each method.
    fn with_encoded_message(self, handler: Handler<Encoded>) -> HttpReply {
        let mut grpc = self.grpc::<Encoded>();
        Box::pin(async move { Ok(grpc.server_streaming(handler, self.request).await) })
    }

    /// Answers with a method that takes a stream.
    pub(crate) fn with_stream<T: Send + Sync + 'static, Q: WireMessage, R: 'static>(
        self,
        service: Arc<T>,
        method: Method<T, Streaming<Q>, R>,
        respond: fn(R) -> Responses,
    ) -> HttpReply {
        let handler = Handler(Box::new(move |request| {
            let service = Arc::clone(&service);
            Box::pin(async move {
                Ok(method(&service, request).await?.map(|response| respond(response).0))
            })
        }));
        let mut grpc = self.grpc::<Q>();
        Box::pin(async move { Ok(grpc.streaming(handler, self.request).await) })
    }

    fn grpc<Q: WireMessage>(&self) -> Grpc<Receive<Q>> {
        Grpc::new(Receive(PhantomData))
            .apply_compression_config(self.accept_compression, self.send_compression)
            .apply_max_message_size_config(self.max_request_bytes, self.max_response_bytes)
    }
}

type ResponseStream = AnyStream<Result<AnyMessage, Status>>;

/// A method that is bound to its service.
struct Handler<Q>(Box<dyn Fn(Request<Q>) -> Reply<'static, ResponseStream> + Send>);

impl ServerStreamingService<Encoded> for Handler<Encoded> {
    type Response = AnyMessage;
    type ResponseStream = ResponseStream;
    type Future = Reply<'static, ResponseStream>;

    fn call(&mut self, request: Request<Encoded>) -> Self::Future {
        (self.0)(request)
    }
}

impl<Q> StreamingService<Q> for Handler<Streaming<Q>> {
    type Response = AnyMessage;
    type ResponseStream = ResponseStream;
    type Future = Reply<'static, ResponseStream>;

    fn call(&mut self, request: Request<Streaming<Q>>) -> Self::Future {
        (self.0)(request)
    }
}
