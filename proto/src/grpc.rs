//! The code behind every generated gRPC method.
//!
//! tonic's framing is generic over the message types, so it would be compiled again for each
//! method, in each crate that calls or serves it (docs/internals/compiling.md#generic-code). The
//! generated methods call this module instead, which passes boxed messages to tonic and takes bytes
//! from it. Only incoming streams keep their type, because callers receive a [`tonic::Streaming`].
//!
//! Unlike with tonic's own methods, a panic in a client fails only that call, and a method that
//! takes one message never decodes a second, which would bypass the limits on lists.

pub(crate) mod client;
pub(crate) mod server;
#[cfg(test)]
mod tests;

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use prost::bytes::{Buf as _, Bytes};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::tokio_stream::Stream;

/// The pending result of a call.
pub(crate) type Reply<'a, T> =
    Pin<Box<dyn Future<Output = Result<tonic::Response<T>, Status>> + Send + 'a>>;

/// The request or response of a method. Unlike those of [`prost::Message`], these functions are not
/// generic, so only this crate compiles them.
pub(crate) trait WireMessage: Send + Sync + 'static {
    fn write(&self, buffer: &mut EncodeBuf<'_>);

    fn read(bytes: Bytes) -> Result<Self, Status>
    where
        Self: Sized;
}

/// Implements [`WireMessage`] for a protobuf message.
macro_rules! wire_message {
    ($message:ty) => {
        impl $crate::grpc::WireMessage for $message {
            fn write(&self, buffer: &mut tonic::codec::EncodeBuf<'_>) {
                prost::Message::encode(self, buffer).expect("the buffer grows as needed");
            }

            fn read(bytes: prost::bytes::Bytes) -> Result<Self, tonic::Status> {
                <Self as prost::Message>::decode(bytes).map_err($crate::grpc::malformed)
            }
        }
    };
}
pub(crate) use wire_message;

/// Reports a message that cannot be decoded, with the code that the gRPC specification assigns.
pub(crate) fn malformed(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Decodes a message. A panic fails the call, even if a loop reads its stream.
fn read_contained<M: WireMessage>(bytes: Bytes) -> Result<M, Status> {
    crate::panic_scope::catch(|| M::read(bytes))?
}

/// A message that is not decoded yet.
struct Encoded(Bytes);

impl WireMessage for Encoded {
    fn write(&self, buffer: &mut EncodeBuf<'_>) {
        prost::bytes::BufMut::put_slice(buffer, &self.0);
    }

    fn read(bytes: Bytes) -> Result<Self, Status> {
        Ok(Self(bytes))
    }
}

/// An outgoing message of any type.
struct AnyMessage(Box<dyn WireMessage>);

impl AnyMessage {
    fn new(message: impl WireMessage) -> Self {
        Self(Box::new(message))
    }
}

/// A boxed stream. The compiler cannot prove that a future which passes a bare `dyn Stream` to
/// tonic is `Send` (rust-lang/rust#102211).
struct AnyStream<T>(Pin<Box<dyn Stream<Item = T> + Send>>);

impl<T> Stream for AnyStream<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.as_mut().poll_next(context)
    }
}

/// A codec that sends any message and receives `M`.
struct Receive<M>(PhantomData<M>);

impl<M: WireMessage> Codec for Receive<M> {
    type Encode = AnyMessage;
    type Decode = M;
    type Encoder = AnyEncoder;
    type Decoder = Self;

    fn encoder(&mut self) -> AnyEncoder {
        AnyEncoder
    }

    fn decoder(&mut self) -> Self {
        Self(PhantomData)
    }
}

impl<M: WireMessage> Decoder for Receive<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        // This splits the receive buffer and copies nothing.
        read_contained(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}

struct AnyEncoder;

impl Encoder for AnyEncoder {
    type Item = AnyMessage;
    type Error = Status;

    fn encode(&mut self, message: AnyMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.write(buffer);
        Ok(())
    }
}
