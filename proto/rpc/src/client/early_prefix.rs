//! Saves tonic's decoder a copy of each large message.
//!
//! When the decoder reads a message's prefix, it reserves room for the whole message, in addition
//! to the part that it has already buffered. That part is then moved. If the prefix arrives in a
//! frame of its own, there is nothing to move.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use http_body::Frame;
use prost::bytes::Bytes;
use tonic::Status;
use tonic::body::Body;

use crate::framing::PREFIX_LEN;

/// Size in bytes of the smallest frame that is split.
const MIN_SPLIT_BYTES: usize = 32 << 10;

/// Returns `body` with the first bytes of each large frame in a frame of their own. Such a frame
/// usually starts with a prefix, and a split at any other place does no harm.
pub(super) fn wrap(body: Body) -> Body {
    Body::new(EarlyPrefix { body, rest: None })
}

struct EarlyPrefix {
    body: Body,
    /// The second part of the frame that was last split, until it is returned.
    rest: Option<Bytes>,
}

impl http_body::Body for EarlyPrefix {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(rest) = self.rest.take() {
            return Poll::Ready(Some(Ok(Frame::data(rest))));
        }

        let mut next = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &mut next
            && let Some(data) = frame.data_mut()
            && data.len() >= MIN_SPLIT_BYTES
        {
            self.rest = Some(data.split_off(PREFIX_LEN));
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_none() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use http_body::Body as _;
    use http_body_util::{BodyExt as _, Full};

    use super::*;
    use crate::framing::prefixed;

    #[tokio::test]
    async fn splits_only_large_frames_and_keeps_their_bytes() {
        for (length, expected) in [(10, &[15][..]), (MIN_SPLIT_BYTES, &[5, MIN_SPLIT_BYTES])] {
            let message = prefixed(&vec![7; length]);
            let mut body = wrap(Body::new(Full::new(message.clone())));
            let mut frames = Vec::new();
            while !body.is_end_stream() {
                frames.push(body.frame().await.unwrap().unwrap().into_data().unwrap());
            }
            assert_eq!(Vec::from_iter(frames.iter().map(Bytes::len)), expected);
            assert_eq!(frames.concat(), message);
        }
    }
}
