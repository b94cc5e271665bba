//! Turns a panic in a request handler or in a body into the failure of that request
//! (docs/internals/panics.md).

#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::task::{Context, Poll};

use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response, StatusCode};
use http_body::{Frame, SizeHint};
use prost::bytes::Bytes;
use shoal_proto::panic_scope::{Panicked, catch};
use tonic::Status;
use tonic::body::Body;

/// How a failure is reported to the receiver of a response or a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Report {
    /// As a gRPC status, in the headers or the trailers.
    GrpcStatus,
    /// As status 500, or by breaking off a body that has begun.
    HttpError,
}

impl Report {
    /// Returns the kind of report that the sender of a request with these headers understands.
    #[must_use]
    pub fn for_request(headers: &HeaderMap) -> Self {
        let content_type = headers.get(CONTENT_TYPE);
        match content_type.is_some_and(|value| value == "application/grpc") {
            true => Self::GrpcStatus,
            false => Self::HttpError,
        }
    }

    /// Returns the response to a request whose handler has panicked.
    pub(crate) fn response(self, panicked: Panicked) -> Response<Body> {
        // Clients of gRPC-Web and other variants also find the status in the headers.
        let mut response = Status::from(panicked).into_http();
        if self == Self::HttpError {
            *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        }
        response
    }
}

/// Returns a body that fails, instead of aborting the process, if `body` panics.
#[must_use]
pub fn contain_body(body: Body, report: Report) -> Body {
    Body::new(ContainedBody { body, report })
}

struct ContainedBody {
    body: Body,
    report: Report,
}

impl http_body::Body for ContainedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let status = match catch(|| Pin::new(&mut self.body).poll_frame(context)) {
            Ok(polled) => return polled,
            Err(panicked) => Status::from(panicked),
        };
        self.body = Body::empty();

        Poll::Ready(Some(match self.report {
            Report::HttpError => Err(status),
            Report::GrpcStatus => {
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
            }
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
