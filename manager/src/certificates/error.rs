//! The reasons why a certificate cannot be obtained, each with its remedy.

use std::time::Duration;

use http::StatusCode;
use instant_acme::Problem;
use shoal_core::ingress::certificates::Failure;

use super::acme_http::Busy;
use super::dns::ProviderError;
use super::verify::VerifyError;

#[derive(Debug, thiserror::Error)]
pub(super) enum IssueError {
    #[error(
        "cannot reach the ACME server: {0}; check the leader's outbound connectivity and the \
         directory in \"ctl ingress inspect\""
    )]
    Unreachable(String),
    #[error("the ACME server did not complete the order: {0}")]
    Incomplete(String),
    #[error("the ACME server reports: {}{}", .0.detail.as_deref().unwrap_or(kind(.0)), remedy(.0))]
    Problem(Box<Problem>),
    #[error("the ACME server asks to try again later: {0}")]
    Busy(Busy),
    #[error(
        "the ACME server refuses the order: {}; check which names the CA allows",
        .0.detail.as_deref().unwrap_or(kind(.0))
    )]
    OrderRefused(Box<Problem>),
    #[error("the ACME account is deactivated or unknown; the next attempt registers a new one")]
    AccountGone,
    #[error("DNS provider {0}: {1}")]
    Provider(String, ProviderError),
    #[error("the DNS provider was changed during the order")]
    ProviderChanged,
    #[error("a wildcard needs a DNS provider that the stack may use; see \"ctl ingress dns ls\"")]
    NoProvider,
    #[error(
        "the ACME server reports: {}; check that the DNS provider updates the public zone, or \
         raise its propagation delay (--propagation-delay)",
        .0.detail.as_deref().unwrap_or(kind(.0))
    )]
    DnsValidation(Box<Problem>),
    #[error("{0}. The other challenge type failed too: {1}")]
    Both(Box<IssueError>, Box<IssueError>),
    #[error("the secret is unusable: {0}; update the secret")]
    Secret(VerifyError),
    #[error("the CA returned an unusable certificate: {0}")]
    Unusable(VerifyError),
    #[error("the internal CA failed: {0}")]
    Internal(#[from] rcgen::Error),
}

/// Returns the error type without its URN prefix (RFC 8555, section 6.7).
pub(super) fn kind(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or("unknown error")
}

/// Returns whether the CA has tried a challenge and did not get the right response.
pub(super) fn is_validation(problem: &Problem) -> bool {
    matches!(kind(problem), "dns" | "connection" | "tls" | "unauthorized" | "incorrectResponse")
}

fn remedy(problem: &Problem) -> &'static str {
    match kind(problem) {
        _ if is_validation(problem) => {
            "; check that all DNS records of the host point to nodes of this cluster, and that \
             port 80 is reachable from the internet"
        }
        "rejectedIdentifier" => "; for a private name, use \"tls: internal\"",
        "invalidContact" => "; change it with \"ctl ingress update --acme-email\"",
        _ => "",
    }
}

impl From<instant_acme::Error> for IssueError {
    fn from(error: instant_acme::Error) -> Self {
        if let Some(busy) = Busy::of(&error) {
            return Self::Busy(busy.clone());
        }
        match error {
            instant_acme::Error::Api(problem) => Self::Problem(Box::new(problem)),
            instant_acme::Error::Other(error) => {
                let mut cause: &dyn std::error::Error = &*error;
                while let Some(source) = cause.source() {
                    cause = source;
                }
                Self::Unreachable(cause.to_string())
            }
            instant_acme::Error::Json(_) => Self::Unreachable("invalid response".to_owned()),
            other => Self::Incomplete(other.to_string()),
        }
    }
}

impl IssueError {
    /// Returns whether an order with another type of challenge could succeed.
    pub(super) fn depends_on_challenge(&self) -> bool {
        match self {
            Self::Problem(problem) => is_validation(problem) || kind(problem) == "caa",
            _ => matches!(self, Self::Provider(..) | Self::DnsValidation(_) | Self::Incomplete(_)),
        }
    }

    /// Counts the orders that may count against the CA's rate limits.
    fn rejections(&self) -> u32 {
        match self {
            Self::Problem(problem) => {
                let is_temporary = matches!(kind(problem), "badNonce" | "accountDoesNotExist");
                u32::from(!is_temporary)
            }
            // A rate limit that names no end gets the slow backoff.
            Self::Busy(busy) => u32::from(
                busy.status == StatusCode::TOO_MANY_REQUESTS && busy.retry_after.is_none(),
            ),
            Self::Both(first, second) => first.rejections() + second.rejections(),
            Self::Incomplete(_) | Self::Unusable(_) => 1,
            Self::DnsValidation(_) | Self::OrderRefused(_) => 1,
            Self::Unreachable(_) | Self::AccountGone | Self::Secret(_) | Self::Internal(_) => 0,
            Self::Provider(..) | Self::ProviderChanged | Self::NoProvider => 0,
        }
    }

    fn retry_after(&self) -> Duration {
        match self {
            Self::Busy(busy) => busy.retry_after.unwrap_or_default(),
            Self::Both(first, second) => first.retry_after().max(second.retry_after()),
            _ => Duration::ZERO,
        }
    }
}

impl From<IssueError> for Failure {
    fn from(error: IssueError) -> Self {
        Self {
            message: error.to_string(),
            rejections: error.rejections(),
            retry_after: error.retry_after(),
        }
    }
}
