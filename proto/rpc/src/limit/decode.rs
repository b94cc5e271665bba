//! Limits on messages from nodes, enforced before decoding. An empty list element takes two bytes
//! on the wire but hundreds in memory, so fields are counted first. Unprocessed bytes are also
//! capped per node and RPC.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use prost::bytes::BytesMut;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::framing::{PREFIX_LEN, first_message};
use crate::method::Method;

/// Maximum size of one message in bytes, matching tonic's default.
pub const MAX_MESSAGE_BYTES: u32 = 4 << 20;
/// Maximum total size of unprocessed messages in bytes.
pub const MAX_BUFFERED_BYTES: usize = 16 * MAX_MESSAGE_BYTES as usize;

/// Limits on a message's size and on its number of length-delimited fields, counted down to a given
/// depth.
#[derive(Debug, Clone, Copy)]
pub struct DecodeLimits {
    /// Maximum message size in bytes. Must not exceed [`MAX_BUFFERED_BYTES`].
    pub max_bytes: u32,
    /// Maximum number of length-delimited fields.
    pub max_fields: usize,
    /// Nesting depth down to which fields are counted.
    pub depth: usize,
}

/// Returns the rate limit delay for a message of the given size.
pub type Pace = Box<dyn Fn(u32) -> Duration + Send>;

/// Wraps a gRPC body so that it yields only complete messages within the limits. Each message holds
/// permits from `budget` until the next frame is polled.
pub fn checked(body: Body, parts: DecodeLimits, budget: Arc<Semaphore>, pace: Pace) -> Body {
    let messages = async_stream::try_stream! {
        let (mut pieces, mut buffer) = (BodyStream::new(body), BytesMut::new());
        let mut taken = None;
        loop {
            if let Some([_, length @ ..]) = buffer.first_chunk::<PREFIX_LEN>() {
                let length = u32::from_be_bytes(*length);
                if length > parts.max_bytes {
                    Err(Status::out_of_range(format!("message exceeds the limit of {} bytes", parts.max_bytes)))?;
                }
                if taken.is_none() {
                    pause(pace(length)).await;
                    taken = budget.acquire_many(length).await.ok();
                }
                if let Some(first) = first_message(&buffer) {
                    if count(first, parts) > parts.max_fields {
                        Err(Status::out_of_range(format!("message exceeds the limit of {} fields", parts.max_fields)))?;
                    }
                    // Batch the other buffered messages into this frame, because receivers close
                    // connections that send many small frames.
                    let (mut whole, mut wait) = (PREFIX_LEN + first.len(), Duration::ZERO);
                    while let Some(next) = first_message(&buffer[whole..])
                        && next.len() <= parts.max_bytes as usize
                        && count(next, parts) <= parts.max_fields
                    {
                        (whole, wait) = (whole + PREFIX_LEN + next.len(), wait.max(pace(next.len() as u32)));
                    }
                    pause(wait).await;
                    let message = buffer.split_to(whole).freeze();
                    // Reallocate so that the buffer does not keep the capacity of the largest
                    // message.
                    buffer = BytesMut::from(&buffer[..]);
                    yield http_body::Frame::data(message);
                    taken = None;
                    continue;
                }
            }
            match pieces.next().await {
                Some(piece) => match piece?.into_data() {
                    Ok(data) => buffer.extend_from_slice(&data),
                    Err(trailers) => yield trailers,
                },
                None if buffer.is_empty() => break,
                None => Err(Status::internal("the last message is truncated"))?,
            }
        }
    };
    Body::new(StreamBody::new(messages.map(|frame: Result<_, Status>| frame)))
}

async fn pause(time: Duration) {
    if !time.is_zero() {
        tokio::time::sleep(time).await;
    }
}

/// Applies decode limits to another node's response to a proxied call at `path`. This protects the
/// client, which trusts the proxying node.
#[must_use]
pub fn checked_response(path: &str, response: Body) -> Body {
    let limit = Method::lookup(path).ok().and_then(|method| method.field_limit);
    let (max_fields, depth) = limit.unwrap_or((300_000, 8));
    let parts = DecodeLimits { max_bytes: MAX_BUFFERED_BYTES as u32, max_fields, depth };
    let response = checked(
        response,
        parts,
        Arc::new(Semaphore::new(MAX_BUFFERED_BYTES)),
        Box::new(|_| Duration::ZERO),
    );
    // Report the error in trailers; a body error would only look like a broken connection.
    Body::new(StreamBody::new(BodyStream::new(response).map(|frame| match frame {
        Err(refusal) if refusal.code() == Code::OutOfRange => {
            let mut trailers = http::HeaderMap::new();
            Status::out_of_range(format!(
                "the node's response is too large: {}",
                refusal.message()
            ))
            .add_header(&mut trailers)?;
            Ok(http_body::Frame::trailers(trailers))
        }
        frame => frame,
    })))
}

/// Counts length-delimited fields, stopping once the limit is exceeded. Strings are scanned as if
/// they were messages, which rarely adds much.
fn count(mut message: &[u8], DecodeLimits { max_bytes, max_fields, depth }: DecodeLimits) -> usize {
    let mut parts = 0;
    while depth > 0
        && parts <= max_fields
        && let Ok((tag, kind)) = decode_key(&mut message)
    {
        if kind != WireType::LengthDelimited {
            match skip_field(kind, tag, &mut message, DecodeContext::default()) {
                Ok(()) => continue,
                Err(_) => break,
            }
        }
        let length =
            decode_varint(&mut message).ok().and_then(|length| usize::try_from(length).ok());
        let Some((inner, rest)) = length.and_then(|length| message.split_at_checked(length)) else {
            break;
        };
        parts += 1 + count(
            inner,
            DecodeLimits { max_bytes, max_fields: max_fields - parts, depth: depth - 1 },
        );
        message = rest;
    }
    parts
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::{BodyExt as _, Full};
    use prost::bytes::Bytes;

    use super::*;

    /// Builds a framed message with one field that contains `parts` empty fields.
    fn message(parts: u8) -> Vec<u8> {
        [&[0, 0, 0, 0, 2 + 2 * parts, 0x0a, 2 * parts][..], &[0x12, 0].repeat(parts.into())]
            .concat()
    }

    fn body(bytes: Vec<u8>, budget: &Arc<Semaphore>) -> Body {
        let whole = Body::new(Full::new(Bytes::from(bytes)));
        checked(
            whole,
            DecodeLimits { max_bytes: MAX_MESSAGE_BYTES, max_fields: 10, depth: 2 },
            Arc::clone(budget),
            Box::new(|_| Duration::ZERO),
        )
    }

    #[tokio::test]
    async fn rejects_request_with_too_many_fields() {
        let mut body = body(
            [message(9), message(0), message(10)].concat(),
            &Arc::new(Semaphore::new(MAX_BUFFERED_BYTES)),
        );
        let together = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(together, [message(9), message(0)].concat());
        assert!(body.frame().await.unwrap().is_err());
    }

    #[tokio::test]
    async fn rejects_response_with_too_many_fields() {
        let response = |path, parts: u32| {
            let message = [&[0][..], &(2 * parts).to_be_bytes(), &[0x0a, 0].repeat(parts as usize)];
            let status = async { Some(Ok(http::HeaderMap::new())) };
            let body = Full::new(Bytes::from(message.concat())).with_trailers(status);
            checked_response(path, Body::new(body)).collect()
        };
        assert!(response("/Containers/Top", 1000).await.unwrap().trailers().is_some());
        let refused = response("/Containers/Top", 500_000).await.unwrap();
        let status = Status::from_header_map(refused.trailers().unwrap()).unwrap();
        assert!(status.code() == Code::OutOfRange && refused.to_bytes().is_empty());
    }

    #[tokio::test]
    async fn message_waits_for_byte_budget() {
        let budget = Arc::new(Semaphore::new(30));
        let [mut first, mut second] = [(); 2].map(|()| body(message(9), &budget));
        assert!(first.frame().await.is_some() && second.frame().now_or_never().is_none());
        assert!(first.frame().await.is_none() && second.frame().await.is_some());
    }
}
