//! The framing of messages in a gRPC body (gRPC over HTTP/2, "Length-Prefixed-Message").

use futures_util::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use prost::bytes::{Bytes, BytesMut};
use shoal_proto::spec::size::in_whole_units;
use tonic::Status;
use tonic::body::Body;

/// Size of the message prefix in bytes: a compression flag and a length.
pub const PREFIX_LEN: usize = 5;

/// Returns `message` with its prefix.
#[must_use]
pub fn prefixed(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &length.to_be_bytes(), message].concat().into()
}

/// Returns the first message in `bytes` without its prefix, if it is complete.
#[must_use]
pub fn first_message(bytes: &[u8]) -> Option<&[u8]> {
    let ([_, length @ ..], rest) = bytes.split_first_chunk::<PREFIX_LEN>()?;
    rest.get(..u32::from_be_bytes(*length) as usize)
}

/// Reads the first message of a request, and returns it with the rest of the body.
///
/// # Errors
/// Fails if the message is missing, compressed or longer than `max_len` bytes.
pub async fn split_first_message(
    mut body: Body,
    max_len: usize,
) -> Result<(Vec<u8>, Body), Status> {
    let mut buffer = BytesMut::new();
    loop {
        if let Some(prefix) = buffer.first_chunk::<PREFIX_LEN>() {
            check_prefix(*prefix, max_len)?;
        }
        if let Some(message) = first_message(&buffer) {
            let surplus = Bytes::copy_from_slice(&buffer[PREFIX_LEN + message.len()..]);
            return Ok((message.to_vec(), prepend(surplus, body)));
        }
        match body.frame().await.transpose()?.and_then(|frame| frame.into_data().ok()) {
            Some(data) => buffer.extend_from_slice(&data),
            None => return Err(Status::invalid_argument("the request has no message")),
        }
    }
}

fn check_prefix([compressed, length @ ..]: [u8; PREFIX_LEN], max_len: usize) -> Result<(), Status> {
    if compressed != 0 {
        return Err(Status::invalid_argument("compressed requests are not supported"));
    }
    let length = u32::from_be_bytes(length) as usize;
    if length > max_len {
        return Err(Status::invalid_argument(format!(
            "the request is too large: it has {length} bytes, and the limit is {}",
            in_whole_units(max_len)
        )));
    }
    Ok(())
}

/// Returns a body that consists of `message` and `rest`.
#[must_use]
pub fn prepend_message(message: &[u8], rest: Body) -> Body {
    prepend(prefixed(message), rest)
}

fn prepend(data: Bytes, rest: Body) -> Body {
    if data.is_empty() {
        return rest;
    }
    Body::new(StreamBody::new(stream::iter([Ok(Frame::data(data))]).chain(BodyStream::new(rest))))
}
