//! Attaches the standard `google.rpc` error details to a gRPC status and reads them back.

use std::collections::HashMap;

use tonic::Status;
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::v1::{ErrorReason, Remedy, RemedyKind};

/// The `domain` of every `google.rpc.ErrorInfo`.
const DOMAIN: &str = "shoal";
const REASON_PREFIX: &str = "ERROR_REASON_";
const REMEDY_PREFIX: &str = "REMEDY_KIND_";

/// Why an RPC failed, and on which object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErrorInfo {
    /// The cause of the failure.
    pub reason: ErrorReason,
    /// Kind of the object, as in the CLI. Empty if the error is not about one object.
    pub kind: String,
    /// Name or ID of the object, if known.
    pub name: String,
}

/// Machine-readable error details on a [`Status`].
pub trait StatusExt: Sized {
    /// Attaches a reason that does not concern a particular object.
    #[must_use]
    fn with_reason(self, reason: ErrorReason) -> Self;

    /// Attaches a reason that concerns the object of the given kind and name.
    #[must_use]
    fn with_object(self, reason: ErrorReason, kind: &str, name: &str) -> Self {
        self.with_reason(reason).with_detail("kind", kind).with_detail("name", name)
    }

    /// Adds an entry to the metadata of the attached reason.
    #[must_use]
    fn with_detail(self, key: &str, value: &str) -> Self;

    /// Attaches the action that the message recommends. Attaching a reason afterwards removes it.
    #[must_use]
    fn with_remedy(self, remedy: &Remedy) -> Self {
        let kind = remedy.kind().as_str_name().trim_start_matches(REMEDY_PREFIX);
        self.with_detail("remedy", kind)
            .with_detail("remedy_name", &remedy.name)
            .with_detail("remedy_command", &remedy.command)
            .with_detail("remedy_command_note", &remedy.command_note)
    }

    /// Like [`Self::with_remedy`], for an action that the message describes in words.
    #[must_use]
    fn with_action(self, kind: RemedyKind, name: &str) -> Self {
        self.with_remedy(&kind.with_command(name, ""))
    }

    /// Like [`Self::with_remedy`], for an error that may recommend nothing.
    #[must_use]
    fn with_optional_remedy(self, remedy: Option<Remedy>) -> Self {
        match remedy {
            Some(remedy) => self.with_remedy(&remedy),
            None => self,
        }
    }

    /// Names the invalid request field, or a compose file path such as `services/web/ports`.
    #[must_use]
    fn with_field(self, field: &str) -> Self;

    /// Returns the attached reason and object, or `None` if they are absent or malformed.
    fn error_info(&self) -> Option<ErrorInfo>;

    /// Returns the attached reason, or [`ErrorReason::Unspecified`] if there is none.
    fn reason(&self) -> ErrorReason {
        self.error_info().unwrap_or_default().reason
    }

    /// Returns a value attached by [`Self::with_detail`].
    fn detail(&self, key: &str) -> Option<String>;

    /// Returns the field named by [`Self::with_field`].
    fn field(&self) -> Option<String>;
}

fn with_details(
    status: &Status,
    edit: impl FnOnce(&mut ErrorDetails) -> &mut ErrorDetails,
) -> Status {
    let mut details = status.get_error_details();
    edit(&mut details);
    let metadata = status.metadata().clone();
    Status::with_error_details_and_metadata(status.code(), status.message(), details, metadata)
}

impl StatusExt for Status {
    fn with_reason(self, reason: ErrorReason) -> Self {
        let reason = reason.as_str_name().trim_start_matches(REASON_PREFIX);
        let metadata = HashMap::<String, String>::new();
        with_details(&self, |details| details.set_error_info(reason, DOMAIN, metadata))
    }

    fn with_detail(self, key: &str, value: &str) -> Self {
        let info = self.get_details_error_info();
        let (reason, mut metadata) =
            info.map(|info| (info.reason, info.metadata)).unwrap_or_default();
        metadata.insert(key.to_owned(), value.to_owned());
        with_details(&self, |details| details.set_error_info(reason, DOMAIN, metadata))
    }

    fn with_field(self, field: &str) -> Self {
        with_details(&self, |details| details.add_bad_request_violation(field, self.message()))
    }

    fn error_info(&self) -> Option<ErrorInfo> {
        let mut info = self.get_details_error_info()?;
        Some(ErrorInfo {
            reason: ErrorReason::from_str_name(&format!("{REASON_PREFIX}{}", info.reason))?,
            kind: info.metadata.remove("kind").unwrap_or_default(),
            name: info.metadata.remove("name").unwrap_or_default(),
        })
    }

    fn detail(&self, key: &str) -> Option<String> {
        self.get_details_error_info()?.metadata.remove(key)
    }

    fn field(&self) -> Option<String> {
        Some(self.get_details_bad_request()?.field_violations.pop()?.field)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_needs_no_reason() {
        let remedy = RemedyKind::DemoteNode.of("m1");
        let status = Status::failed_precondition("any text").with_remedy(&remedy);

        assert_eq!(status.detail("remedy").unwrap(), "DEMOTE_NODE");
        assert_eq!(status.detail("remedy_name").unwrap(), "m1");
        assert_eq!(status.detail("remedy_command").unwrap(), "ctl node demote m1");
        assert_eq!(status.error_info(), None);
    }

    #[test]
    fn details_survive_forwarding() {
        let hop =
            |status: Status| Status::from_header_map(status.into_http::<()>().headers()).unwrap();
        let sent =
            Status::not_found("any text").with_object(ErrorReason::NotFound, "service", "wéb");
        let received = hop(hop(sent.with_field("services/wéb")));
        let info = received.error_info().unwrap();
        assert_eq!(
            (info.reason, &*info.kind, &*info.name),
            (ErrorReason::NotFound, "service", "wéb")
        );
        assert_eq!(received.field().unwrap(), "services/wéb");
        assert_eq!(Status::not_found("no such service: web").reason(), ErrorReason::Unspecified);
    }
}
