//! The reasons why a certificate cannot be obtained, each with its remedy.

use instant_acme::Problem;
use shoal_core::ingress::certificates::Failure;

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

fn remedy(problem: &Problem) -> &'static str {
    match kind(problem) {
        "dns" | "connection" | "unauthorized" | "incorrectResponse" => {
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

impl From<IssueError> for Failure {
    fn from(error: IssueError) -> Self {
        let is_rejection = match &error {
            IssueError::Problem(problem) => {
                !matches!(kind(problem), "badNonce" | "accountDoesNotExist")
            }
            IssueError::Incomplete(_) | IssueError::Unusable(_) => true,
            IssueError::Unreachable(_) | IssueError::Secret(_) | IssueError::Internal(_) => false,
        };
        Self { message: error.to_string(), is_rejection }
    }
}
