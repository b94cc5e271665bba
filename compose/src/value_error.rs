//! Errors for single values in a compose file. Callers add the attribute path and the location
//! when they turn an error into a diagnostic.

use shoal_proto::text::suggest::join_with_or;
use shoal_proto::units::bytesize::ByteSizeError;
use shoal_proto::units::duration::DurationError;

use crate::path::HomeNotSet;
use crate::shellwords::SplitError;

/// A value that its attribute does not accept.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ValueError {
    #[error("expected {expected}, found {found}")]
    Type { expected: &'static str, found: &'static str },
    /// The value has the right type but not the required format.
    #[error("invalid {subject} {value:?}: expected {expected}")]
    Invalid { subject: &'static str, value: String, expected: &'static str },
    #[error("invalid value {value:?}: expected {}", join_with_or(.known.iter().copied()))]
    Choice { value: String, known: &'static [&'static str] },
    #[error("expected true or false, found {0:?}")]
    NotBoolean(String),
    #[error("{0:?} is not an integer")]
    NotInteger(String),
    #[error("{0:?} is negative; expected an integer of 0 or more")]
    Negative(String),
    #[error("{0:?} is out of range")]
    OutOfRange(String),
    #[error("{0:?} is not an integer from {min} to {max}", min = i32::MIN, max = i32::MAX)]
    Priority(String),
    #[error("size {0:?} is too large")]
    SizeTooLarge(String),
    #[error("{0:?} is not an absolute path")]
    RelativePath(String),
    #[error("the hostname is {length} bytes long; the maximum is {max}")]
    HostnameTooLong { length: usize, max: usize },
    #[error("expected a service name")]
    EmptyServiceName,
    #[error("refresh requires pull_refresh_after, such as 24h")]
    MissingRefreshInterval,
    #[error(transparent)]
    Size(#[from] ByteSizeError),
    #[error(transparent)]
    Duration(#[from] DurationError),
    #[error(transparent)]
    Home(#[from] HomeNotSet),
    #[error(transparent)]
    Command(#[from] SplitError),
}

impl ValueError {
    pub(crate) fn invalid(subject: &'static str, value: &str, expected: &'static str) -> Self {
        Self::Invalid { subject, value: value.to_owned(), expected }
    }
}
