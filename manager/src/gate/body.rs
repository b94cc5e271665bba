//! Interrupts and rewrites gRPC bodies.

use std::pin::pin;

use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use prost::bytes::{Buf as _, Bytes, BytesMut};
use shoal_rpc::framing::{PREFIX_LEN, first_message, prefixed};
use tonic::Status;
use tonic::body::Body;

/// Returns a body that fails with the result of `end` as soon as that is ready.
pub(super) fn fail_on(mut body: Body, end: impl Future<Output = Status> + Send + 'static) -> Body {
    Body::new(StreamBody::new(async_stream::stream! {
        let mut end = pin!(end);
        let status = loop {
            let frame = tokio::select! {
                biased;
                status = &mut end => break status,
                frame = body.frame() => frame,
            };
            let Some(frame) = frame else { return };
            yield frame;
        };
        drop(body);
        yield Err(status);
    }))
}

/// Applies `map` to each message of a response. `None` omits the message. An error ends the response
/// between two messages, with its status in the trailers.
pub(super) fn map_messages(
    mut body: Body,
    mut map: impl FnMut(&[u8]) -> Result<Option<Vec<u8>>, Status> + Send + 'static,
) -> Body {
    Body::new(StreamBody::new(async_stream::stream! {
        let mut buffer = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let mapped = frame.and_then(|frame| {
                let Some(data) = frame.data_ref() else { return Ok(frame) };
                buffer.extend_from_slice(data);
                map_complete(&mut buffer, &mut map).map(Frame::data)
            });
            match mapped {
                Ok(frame) if frame.data_ref().is_some_and(Bytes::is_empty) => {}
                Ok(frame) if frame.is_data() => yield Ok(frame),
                last => {
                    yield last.or_else(|status| trailers(&status));
                    return;
                }
            }
        }
    }))
}

/// Removes the complete messages from `buffer` and returns their replacements.
fn map_complete(
    buffer: &mut BytesMut,
    map: &mut impl FnMut(&[u8]) -> Result<Option<Vec<u8>>, Status>,
) -> Result<Bytes, Status> {
    let mut output = BytesMut::new();
    while let Some(message) = first_message(buffer) {
        let length = PREFIX_LEN + message.len();
        if let Some(replacement) = map(message)? {
            output.extend_from_slice(&prefixed(&replacement));
        }
        buffer.advance(length);
    }
    if buffer.is_empty() {
        // An idle stream must not keep the memory of its largest message.
        *buffer = BytesMut::new();
    }
    Ok(output.freeze())
}

fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}
