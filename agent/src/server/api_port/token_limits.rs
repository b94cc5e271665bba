//! Bounds the memory that the calls of one token can occupy, so that oversized requests and slow
//! readers affect only that token's clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use shoal_rpc::client::Transport;
use shoal_rpc::limit::concurrency::{ConcurrencyLimiter, bytes_with_permit};
use shoal_rpc::limit::decode::{DecodeLimits, Reservation, checked};
use shoal_rpc::limit::quota::{Permit, Quota};
use shoal_rpc::limit::schema::MessageType;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;

/// Maximum number of concurrent calls, in total and per token.
const MAX_CALLS: usize = 8192;
const MAX_CALLS_PER_TOKEN: usize = 1024;
/// Maximum size in bytes of the responses that a token's clients have not read yet.
const MAX_UNREAD_BYTES: usize = 256 << 20;
/// Maximum size of a request message in bytes. The largest is a stack with its secrets and configs.
const MAX_REQUEST_BYTES: u32 = 17 << 20;
/// Memory budget in bytes for the requests of one token.
const MAX_RESERVED_BYTES: u32 = 128 << 20;

/// The budgets of all tokens. Clones share them.
#[derive(Clone)]
pub(super) struct TokenLimits {
    calls: Quota<String>,
    request_bytes: ConcurrencyLimiter<String>,
    response_bytes: ConcurrencyLimiter<String>,
}

impl TokenLimits {
    pub(super) fn new() -> Self {
        let (request_bytes, response_bytes) = Default::default();
        Self { calls: Quota::new(MAX_CALLS, MAX_CALLS_PER_TOKEN), request_bytes, response_bytes }
    }

    /// Sends a call to `api` within the budgets of the token that `token` identifies.
    pub(super) async fn send(
        self,
        api: Transport,
        token: String,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let call = self.calls.try_acquire(token.clone()).ok_or_else(|| {
            Status::resource_exhausted("too many concurrent calls; close the unused streams")
        })?;
        let budget = self.request_bytes.semaphore_for(token.clone(), MAX_RESERVED_BYTES as usize);
        let memory = Reservation::new(budget);
        let limits = DecodeLimits {
            message: MessageType::request(request.uri().path()),
            max_bytes: MAX_REQUEST_BYTES,
            max_decoded_bytes: MAX_RESERVED_BYTES / 2,
        };
        let request =
            request.map(|body| checked(body, limits, memory.clone(), Box::new(|_| Duration::ZERO)));
        let response = api.send(request).await;
        // An error in the headers must also end the stream, which a wrapped body would prevent.
        if response.headers().contains_key(Status::GRPC_STATUS) {
            return Ok(response);
        }
        let budget = self.response_bytes.semaphore_for(token, MAX_UNREAD_BYTES);
        Ok(response.map(|body| metered(body, budget, call)))
    }
}

/// Charges the data of `body` to `budget`, and ends the response if the budget is exhausted.
/// Waiting instead would keep the data in memory.
fn metered(mut body: Body, budget: Arc<Semaphore>, call: Permit) -> Body {
    let charge = move |frame: Frame<Bytes>| -> Result<Frame<Bytes>, Status> {
        let size = frame.data_ref().map_or(0, Bytes::len).min(MAX_UNREAD_BYTES) as u32;
        let permit = Arc::clone(&budget).try_acquire_many_owned(size).map_err(|_| {
            Status::resource_exhausted("this token's clients have too many unread responses")
        })?;
        Ok(frame.map_data(|data| bytes_with_permit(data, permit)))
    };
    Body::new(StreamBody::new(async_stream::stream! {
        let _call = call;
        while let Some(frame) = body.frame().await {
            match frame.and_then(&charge) {
                Ok(frame) => yield Ok(frame),
                Err(status) => {
                    let mut trailers = HeaderMap::new();
                    let added = status.add_header(&mut trailers);
                    yield added.map(|()| Frame::trailers(trailers));
                    break;
                }
            }
        }
    }))
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;

    use super::*;

    #[tokio::test]
    async fn unread_responses_exhaust_only_their_own_token() {
        let (limits, data) = (TokenLimits::new(), Bytes::from(vec![0; MAX_UNREAD_BYTES / 64]));
        let api = Transport::from_fn(move |_| {
            std::future::ready(Ok(Response::new(Body::new(Full::new(data.clone())))))
        });
        let first_frame = async |token: &str| {
            let response = limits.clone().send(api.clone(), token.to_owned(), Request::default());
            response.await.unwrap().into_body().frame().await.unwrap().unwrap()
        };
        let mut unread = Vec::new();
        for _ in 0..64 {
            unread.push(first_frame("slow").await.into_data().unwrap());
        }
        assert_eq!(first_frame("slow").await.into_trailers().unwrap()["grpc-status"], "8");
        assert!(first_frame("other").await.is_data());
        unread.pop();
        assert!(first_frame("slow").await.is_data());
    }
}
