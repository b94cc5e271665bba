//! Keeps a newer client's options from being ignored. Protobuf decoders drop unknown fields, which
//! could start a container without the restriction that its user asked for.

use http::Request;
use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::api::unknown_fields;
use tonic::Status;
use tonic::body::Body;

use crate::framing::{prepend_message, split_first_message};
use crate::method::{Method, Permission};

/// Metadata key with the protocol version of the client.
pub const PROTOCOL_KEY: &str = "shoal-protocol";
/// Size in bytes of the largest request that any method accepts.
pub const MAX_REQUEST: usize = 17 << 20;

/// Returns the protocol version that the client of `request` has named, if any.
#[must_use]
pub fn client_protocol<T>(request: &tonic::Request<T>) -> Option<u32> {
    request.metadata().get(PROTOCOL_KEY)?.to_str().ok()?.parse().ok()
}

/// Checks the first message of a user's call if its client has a newer protocol version. Other
/// requests are returned unread.
///
/// # Errors
/// Returns `Unimplemented` if the message has a field or enum value that this build does not know.
pub async fn check(request: Request<Body>) -> Result<Request<Body>, Status> {
    let header = request.headers().get(PROTOCOL_KEY);
    let protocol = header.and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
    if protocol.is_none_or(|protocol| protocol <= PROTOCOL_VERSION)
        || !matches!(
            Method::lookup(request.uri().path())?.permission,
            Permission::Operator | Permission::LocalOperator
        )
    {
        return Ok(request);
    }
    let (head, body) = request.into_parts();
    let (message, rest) = split_first_message(body, MAX_REQUEST).await?;
    match unknown_fields::find_in_request(head.uri.path(), &message) {
        None => Ok(Request::from_parts(head, prepend_message(&message, rest))),
        Some(unknown) => Err(Status::unimplemented(format!(
            "the request uses an option that Shoal {} does not support ({unknown}); upgrade the \
             agents, or omit the option",
            env!("CARGO_PKG_VERSION")
        ))),
    }
}
