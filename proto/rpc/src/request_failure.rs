//! Ends a call with the status that has failed its request, such as a revoked token or an oversized
//! message.
//!
//! The receiver of a request cannot be relied on to return that status. Over HTTP/2, hyper replaces it
//! with a reset of the stream, and a local handler may take it for the end of its input.

#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::BodyExt as _;
use prost::bytes::Bytes;
use tonic::Status;
use tonic::body::Body;

/// The error of a request's body. It is recorded before the body's reader sees it, so it is known by
/// the time that the response shows any effect of it.
#[derive(Debug)]
pub struct RequestFailure(Arc<OnceLock<Status>>);

impl RequestFailure {
    /// Returns `request` with a body that records its first error.
    #[must_use]
    pub fn watch(request: Request<Body>) -> (Request<Body>, Self) {
        let failure = Arc::new(OnceLock::new());
        let recorded = Arc::clone(&failure);
        let record = move |status: Status| recorded.get_or_init(|| status).clone();
        (request.map(|body| Body::new(body.map_err(record))), Self(failure))
    }

    /// Returns a response with the request's error, if the request has failed.
    #[must_use]
    pub fn response(&self) -> Option<Response<Body>> {
        self.0.get().cloned().map(Status::into_http)
    }

    /// Replaces all that `response` yields after the request has failed with the request's error.
    #[must_use]
    pub fn apply(self, response: Response<Body>) -> Response<Body> {
        self.response().unwrap_or_else(|| {
            response.map(|body| Body::new(ResponseBody { body, failure: Some(self) }))
        })
    }
}

struct ResponseBody {
    body: Body,
    /// `None` once the response has ended.
    failure: Option<RequestFailure>,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // Poll first: another thread can fail the request between a check and the poll.
        let polled = ready!(Pin::new(&mut self.body).poll_frame(context));
        let Some(failure) = self.failure.take() else { return Poll::Ready(polled) };

        if let Some(status) = failure.0.get() {
            self.body = Body::empty();
            // An error instead of trailers would become a reset again on the next connection.
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers)?;
            return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
        }

        if matches!(&polled, Some(Ok(frame)) if frame.is_data()) {
            self.failure = Some(failure);
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
