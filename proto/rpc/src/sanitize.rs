//! Checks the headers and trailers of a peer's gRPC response before tonic reads them.
//!
//! tonic panics if `grpc-status-details-bin` is not Base64, and if headers and trailers together
//! overflow a [`HeaderMap`]. Every connection that carries gRPC responses passes them through
//! [`sanitize_response`], so the code above may parse and forward them.

#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use http::{HeaderMap, Response};
use http_body::{Frame, SizeHint};
use prost::bytes::Bytes;
use shoal_proto::panic_scope::catch;
use tonic::Status;
use tonic::body::Body;

/// Maximum number of headers, and of trailers. Shoal sends fewer than ten.
const MAX_FIELDS: usize = 256;
/// Binary metadata may be padded or not (gRPC over HTTP/2, "Custom-Metadata").
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Returns `response` with malformed headers or trailers replaced by an `Internal` status that names
/// the fault. A well-formed response is unchanged.
#[must_use]
pub fn sanitize_response(response: Response<Body>) -> Response<Body> {
    match check(response.headers()) {
        Ok(()) => response.map(|body| Body::new(SanitizedBody(body))),
        Err(status) => status.into_http(),
    }
}

fn check(fields: &HeaderMap) -> Result<(), Status> {
    let malformed = |fault: &str| {
        Status::internal(format!(
            "the peer sent a malformed gRPC response: {fault}; it may be faulty or compromised"
        ))
    };

    if fields.len() > MAX_FIELDS {
        return Err(malformed(&format!("it has more than {MAX_FIELDS} headers or trailers")));
    }

    // Details without a status count too, because tonic merges headers into the trailers' status.
    let details = fields.get_all(Status::GRPC_STATUS_DETAILS);
    if details.iter().any(|value| BASE64.decode(value.as_bytes()).is_err()) {
        return Err(malformed("grpc-status-details-bin is not Base64"));
    }

    // A loop that reads a stream parses its trailers outside any call. Try that here first.
    catch(|| Status::from_header_map(fields))?;
    Ok(())
}

struct SanitizedBody(Body);

impl http_body::Body for SanitizedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut polled = ready!(Pin::new(&mut self.0).poll_frame(context));

        if let Some(Ok(frame)) = &mut polled
            && let Some(trailers) = frame.trailers_mut()
            && let Err(status) = check(trailers)
        {
            trailers.clear();
            status.add_header(trailers)?;
        }

        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
