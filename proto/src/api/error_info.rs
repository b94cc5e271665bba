//! Attaches an [`ErrorInfo`] to a gRPC status and reads it back.
//!
//! The details travel in the status metadata, so they survive forwarding between nodes.

use prost::Message as _;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::v1::{ErrorInfo, ErrorReason};

const METADATA_KEY: &str = "shoal-error-bin";

/// Machine-readable error details on a [`Status`].
pub trait StatusExt: Sized {
    /// Attaches a reason that concerns the object of the given kind and name.
    #[must_use]
    fn with_object(self, reason: ErrorReason, kind: &str, name: &str) -> Self;

    /// Attaches a reason that does not concern a particular object.
    #[must_use]
    fn with_reason(self, reason: ErrorReason) -> Self {
        self.with_object(reason, "", "")
    }

    /// Returns the attached details, or `None` if they are absent or malformed.
    fn error_info(&self) -> Option<ErrorInfo>;

    /// Returns the attached reason, or [`ErrorReason::Unspecified`] if there is none.
    fn reason(&self) -> ErrorReason {
        self.error_info().unwrap_or_default().reason()
    }
}

impl StatusExt for Status {
    fn with_object(mut self, reason: ErrorReason, kind: &str, name: &str) -> Self {
        let info =
            ErrorInfo { reason: reason.into(), kind: kind.to_owned(), name: name.to_owned() };
        let value = MetadataValue::from_bytes(&info.encode_to_vec());
        self.metadata_mut().insert_bin(METADATA_KEY, value);
        self
    }

    fn error_info(&self) -> Option<ErrorInfo> {
        ErrorInfo::decode(self.metadata().get_bin(METADATA_KEY)?.to_bytes().ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_survive_forwarding() {
        let hop =
            |status: Status| Status::from_header_map(status.into_http::<()>().headers()).unwrap();
        let sent =
            Status::not_found("any text").with_object(ErrorReason::NotFound, "service", "wéb");
        let info = hop(hop(sent)).error_info().unwrap();
        assert_eq!(
            (info.reason(), &*info.kind, &*info.name),
            (ErrorReason::NotFound, "service", "wéb")
        );
        assert_eq!(Status::not_found("no such service: web").reason(), ErrorReason::Unspecified);
    }
}
