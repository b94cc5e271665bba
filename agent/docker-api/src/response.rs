//! Response bodies: JSON, JSON lines, byte streams and multiplexed output.
//!
//! A stream is polled only as fast as the client reads, and is dropped when the client disconnects.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use http::header::CONTENT_TYPE;
use serde::Serialize;
use serde_json::{Value, json};
use tonic::{Status, Streaming};

use crate::error::{ApiError, Result};

pub(crate) const JSON: &str = "application/json";
pub(crate) const TAR: &str = "application/x-tar";

/// A JSON response, or a request body decoded by [`Document`](crate::request::Document).
pub(crate) struct Json<T>(pub(crate) T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        json_line(&self.0).map(|body| ([(CONTENT_TYPE, JSON)], body)).into_response()
    }
}

fn json_line(value: &impl Serialize) -> Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value).map_err(ApiError::internal)?;
    line.push(b'\n');
    Ok(line)
}

/// Waits for the first message of a streaming call, so that an early error becomes an HTTP status.
pub(crate) async fn started<T: Send + 'static>(
    call: Result<tonic::Response<Streaming<T>>, Status>,
) -> Result<BoxStream<'static, Result<T, Status>>, Status> {
    let mut messages = call?.into_inner();
    let first = messages.message().await?;
    Ok(stream::iter(first.map(Ok)).chain(messages).boxed())
}

/// Sends the headers immediately, then the chunks. An error aborts the connection, so that the
/// client does not take the body for complete.
pub(crate) fn byte_stream(
    content_type: &'static str,
    chunks: impl Stream<Item = Result<Vec<u8>>> + Send + 'static,
) -> Response {
    ([(CONTENT_TYPE, content_type)], Body::from_stream(chunks)).into_response()
}

/// Sends one JSON value per line and HTTP chunk. An error aborts the connection.
pub(crate) fn json_lines(values: impl Stream<Item = Result<Value>> + Send + 'static) -> Response {
    byte_stream(JSON, values.map(|value| json_line(&value?)))
}

/// Sends the progress of a pull, push, load or build. An error becomes an `errorDetail` message.
pub(crate) fn progress(messages: impl Stream<Item = Result<Value>> + Send + 'static) -> Response {
    let failure = |ApiError { message, .. }| json!({ "errorDetail": { "message": message }, "error": message });
    json_lines(messages.map(move |message| Ok(message.unwrap_or_else(failure))))
}

/// The stream that a frame of multiplexed output belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Channel {
    Stdout = 1,
    Stderr = 2,
    /// An error of the daemon, which the client reports as a failure of the request.
    Error = 3,
}

/// The encoding of a process's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    Raw,
    /// Each chunk follows an 8-byte header with its channel and length.
    Multiplexed,
}

impl Framing {
    pub(crate) fn for_tty(tty: bool) -> Self {
        if tty { Self::Raw } else { Self::Multiplexed }
    }

    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Self::Raw => "application/vnd.docker.raw-stream",
            Self::Multiplexed => "application/vnd.docker.multiplexed-stream",
        }
    }

    pub(crate) fn encode(self, channel: Channel, data: &[u8]) -> Vec<u8> {
        let mut frame = Vec::new();
        self.append(channel, &[data], &mut frame);
        frame
    }

    /// Appends one frame with the concatenated `parts` to `output`.
    pub(crate) fn append(self, channel: Channel, parts: &[&[u8]], output: &mut Vec<u8>) {
        if self == Self::Multiplexed {
            let length: usize = parts.iter().map(|part| part.len()).sum();
            output.extend_from_slice(&[channel as u8, 0, 0, 0]);
            output.extend_from_slice(&(length as u32).to_be_bytes());
        }
        for part in parts {
            output.extend_from_slice(part);
        }
    }
}
