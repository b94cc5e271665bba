//! Bounds the memory that the messages of untrusted peers take, before they are decoded.
//!
//! An empty list element takes two bytes on the wire but hundreds in memory, so the limits apply to
//! the estimated decoded size. All calls of a peer reserve that size from one budget.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use prost::bytes::BytesMut;
use shoal_lock::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};

use super::schema::MessageType;
use crate::framing::{PREFIX_LEN, first_message};

/// A message may decode to this many bytes plus [`MAX_EXPANSION`] times its encoded size.
const DECODED_ALLOWANCE: u64 = 32 << 20;
const MAX_EXPANSION: u64 = 8;
/// Limits of another node's response in bytes: encoded, and decoded.
const MAX_RESPONSE_BYTES: u32 = 64 << 20;
const MAX_DECODED_RESPONSE_BYTES: u32 = 256 << 20;
/// How long a call waits for its peer's other calls to release memory.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(30);
const RESERVE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Limits on each message of a body.
#[derive(Debug, Clone, Copy)]
pub struct DecodeLimits {
    /// The type of the messages.
    pub message: MessageType,
    /// Maximum encoded size in bytes.
    pub max_bytes: u32,
    /// Maximum estimated size in memory, in bytes.
    pub max_decoded_bytes: u32,
}

impl DecodeLimits {
    fn check_length(self, length: usize) -> Result<(), Status> {
        let limit = self.max_bytes as usize;
        match length <= limit {
            true => Ok(()),
            false => {
                Err(Status::out_of_range(format!("message exceeds the limit of {limit} bytes")))
            }
        }
    }

    /// Returns the decoded size of a message that is within the limits.
    fn check(self, message: &[u8]) -> Result<u32, Status> {
        self.check_length(message.len())?;
        let size = self.message.decoded_size(message);
        let size = size.ok_or_else(|| Status::invalid_argument("malformed protobuf message"))?;
        let proportional = DECODED_ALLOWANCE + MAX_EXPANSION * message.len() as u64;
        match proportional.min(self.max_decoded_bytes.into()) {
            limit if size <= limit => Ok(size as u32),
            limit => Err(Status::out_of_range(format!(
                "message has too many fields; it exceeds the limit of {limit} bytes when decoded"
            ))),
        }
    }
}

/// One call's share of its peer's memory budget, released when the last clone is dropped.
///
/// It never shrinks, because tonic's receive buffer keeps the capacity of the largest message.
#[derive(Debug, Clone)]
pub struct Reservation {
    budget: Arc<Semaphore>,
    held: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
}

impl Reservation {
    /// Creates an empty reservation. `budget` has one permit per byte.
    #[must_use]
    pub fn new(budget: Arc<Semaphore>) -> Self {
        Self { budget, held: Arc::default() }
    }

    fn try_grow_to(&self, bytes: u32) -> bool {
        let mut held = self.held.lock();
        let missing =
            bytes.saturating_sub(held.as_ref().map_or(0, |permit| permit.num_permits() as u32));
        let Ok(more) = Arc::clone(&self.budget).try_acquire_many_owned(missing) else {
            return false;
        };
        match &mut *held {
            Some(held) => held.merge(more),
            None => *held = Some(more),
        }
        true
    }

    /// Waits until the reservation covers `bytes`. It polls instead of queueing on the semaphore,
    /// because a queued call would take the permits that earlier calls need to finish.
    async fn grow_to(&self, bytes: u32) -> Result<(), Status> {
        let deadline = Instant::now() + RESERVE_TIMEOUT;
        while !self.try_grow_to(bytes) {
            if Instant::now() >= deadline {
                let message = "too many large requests are in progress; try again";
                return Err(Status::resource_exhausted(message));
            }
            tokio::time::sleep(RESERVE_RETRY_INTERVAL).await;
        }
        Ok(())
    }
}

/// Returns the rate limit delay for a message of the given size.
pub type Pace = Box<dyn Fn(u32) -> Duration + Send>;

/// Wraps a gRPC body so that it yields only complete messages that are within the limits and that
/// `reservation` covers.
pub fn checked(body: Body, limits: DecodeLimits, reservation: Reservation, pace: Pace) -> Body {
    let messages = async_stream::try_stream! {
        let mut pieces = BodyStream::new(body);
        let mut buffer = BytesMut::new();
        // Whether the length of the next message has been checked, rate limited and reserved. That
        // happens once, before the rest of the message is read.
        let mut is_admitted = false;

        loop {
            // The gRPC prefix is a compression flag and a big-endian length.
            if let Some([_, length @ ..]) = buffer.first_chunk::<PREFIX_LEN>() {
                let length = u32::from_be_bytes(*length);
                if !is_admitted {
                    is_admitted = true;
                    limits.check_length(length as usize)?;
                    pause(pace(length)).await;
                    reservation.grow_to(length).await?;
                }

                if let Some(first) = first_message(&buffer) {
                    let mut largest = limits.check(first)?;

                    // Batch the other buffered messages into this frame, because receivers close
                    // connections that send many small frames.
                    let mut batch_len = PREFIX_LEN + first.len();
                    let mut wait = Duration::ZERO;
                    while let Some(next) = first_message(&buffer[batch_len..])
                        && let Ok(size) = limits.check(next)
                    {
                        largest = largest.max(size);
                        batch_len += PREFIX_LEN + next.len();
                        wait = wait.max(pace(next.len() as u32));
                    }

                    pause(wait).await;
                    reservation.grow_to(largest).await?;

                    let message = buffer.split_to(batch_len).freeze();
                    // Reallocate so that the buffer does not keep the capacity of the largest
                    // message.
                    buffer = BytesMut::from(&buffer[..]);
                    yield http_body::Frame::data(message);
                    is_admitted = false;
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

/// Applies decode limits to another node's response to a call at `path`.
#[must_use]
pub fn checked_response(path: &str, response: Body) -> Body {
    let limits = DecodeLimits {
        message: MessageType::response(path),
        max_bytes: MAX_RESPONSE_BYTES,
        max_decoded_bytes: MAX_DECODED_RESPONSE_BYTES,
    };
    let budget = Arc::new(Semaphore::new(MAX_DECODED_RESPONSE_BYTES as usize));
    let response =
        checked(response, limits, Reservation::new(budget), Box::new(|_| Duration::ZERO));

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

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::{BodyExt as _, Full};
    use prost::bytes::Bytes;

    use super::*;
    use crate::framing::prefixed;

    const LIMIT: u32 = 100_000;

    /// Builds a framed request with `count` empty log entries.
    fn entries(count: usize) -> Bytes {
        prefixed(&[0x12, 0].repeat(count))
    }

    fn body(messages: &[Bytes], budget: &Arc<Semaphore>) -> Body {
        let message = MessageType::request("/shoal.v1.Dispatcher/PublishLogs");
        let frame = http_body::Frame::data(Bytes::from(messages.concat()));
        let frames = futures_util::stream::iter([Ok::<_, Status>(frame)]);
        checked(
            Body::new(StreamBody::new(frames.chain(futures_util::stream::pending()))),
            DecodeLimits { message, max_bytes: LIMIT, max_decoded_bytes: LIMIT },
            Reservation::new(Arc::clone(budget)),
            Box::new(|_| Duration::ZERO),
        )
    }

    #[tokio::test]
    async fn rejects_small_request_with_large_decoded_size() {
        let messages = [entries(9), entries(0), entries(1000)];
        let mut body = body(&messages, &Arc::new(Semaphore::new(LIMIT as usize)));
        let together = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(together, messages[..2].concat());
        assert_eq!(body.frame().await.unwrap().unwrap_err().code(), Code::OutOfRange);
    }

    #[tokio::test]
    async fn rejects_small_response_with_large_decoded_size() {
        let response = |count| {
            let status = async { Some(Ok(http::HeaderMap::new())) };
            let body = Full::new(prefixed(&[0x0a, 0].repeat(count))).with_trailers(status);
            checked_response("/shoal.v1.Containers/ListContainers", Body::new(body)).collect()
        };
        assert!(!response(5000).await.unwrap().to_bytes().is_empty());
        let refused = response(100_000).await.unwrap();
        let status = Status::from_header_map(refused.trailers().unwrap()).unwrap();
        assert!(status.code() == Code::OutOfRange && refused.to_bytes().is_empty());
    }

    #[tokio::test]
    async fn idle_call_keeps_its_reservation_until_it_ends() {
        let budget = Arc::new(Semaphore::new(LIMIT as usize));
        // A large message needs more than half of the budget.
        let kind = MessageType::request("/shoal.v1.Dispatcher/PublishLogs");
        let size = |count: usize| kind.decoded_size(&[0x12, 0].repeat(count)).unwrap();
        let large = (1..1000).find(|count| size(*count) > u64::from(LIMIT) * 2 / 3).unwrap();
        let [mut first, mut second, mut small] =
            [large, large, 1].map(|count| body(&[entries(count)], &budget));
        assert!(first.frame().await.unwrap().is_ok() && first.frame().now_or_never().is_none());
        assert!(second.frame().now_or_never().is_none());
        assert!(small.frame().now_or_never().is_some());
        drop(first);
        assert!(second.frame().await.unwrap().is_ok());
    }
}
