//! The error responses that the proxy itself sends.

use http::{HeaderValue, Response, StatusCode, header};

use super::body::Content;

/// Why a request was not answered by a task. The messages are public, so they name no service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Rejection {
    #[error("The request is malformed.")]
    Malformed,
    #[error("The request path is ambiguous.")]
    AmbiguousPath,
    #[error("A user name and password are required.")]
    Unauthenticated,
    #[error("Requests from your address are not allowed.")]
    AddressDenied,
    #[error("The authentication service is unavailable. Try again later.")]
    AuthUnavailable,
    #[error(
        "This site requires HTTPS, but an untrusted proxy forwarded the request over HTTP. The \
         operator can trust the proxy with \"ctl ingress update --trusted-proxy-add\", or make it \
         connect over HTTPS."
    )]
    UntrustedProxy,
    #[error("No route matches this host and path.")]
    NoRoute,
    #[error(
        "This host needs a TLS connection of its own. A load balancer must forward to the HTTPS \
         port, with this host as the server name (SNI)."
    )]
    Misdirected,
    #[error("The request body did not arrive in time.")]
    UploadTimeout,
    #[error("The request body is too large.")]
    BodyTooLarge,
    #[error("Too many login attempts. Try again later.")]
    TooManyLogins,
    #[error("You have sent too many requests. Try again later.")]
    RateLimited,
    #[error("Too many requests are in progress. Try again later.")]
    Overloaded,
    #[error("The service does not accept connections.")]
    ConnectFailed,
    #[error("The service did not send a valid response.")]
    BadResponse,
    #[error("The TLS handshake with the service failed.")]
    BackendTls(crate::backend_tls::TlsFailure),
    #[error("The service is not running. Try again later.")]
    NoTasks,
    #[error("The service did not respond in time.")]
    ResponseTimeout,
}

impl Rejection {
    /// Describes the cause for the logs, with the details that clients must not see.
    pub(super) fn cause(self) -> String {
        match self {
            Self::BackendTls(failure) => failure.to_string(),
            Self::BadResponse => {
                "the connection ended without a valid HTTP response; the task may \
                                  have stopped, or may expect TLS or another HTTP version"
                    .to_owned()
            }
            other => other.to_string(),
        }
    }

    /// Returns the response, which has the rejection as an extension.
    pub(super) fn into_response(self) -> Response<Content> {
        let status = match self {
            Self::Malformed | Self::AmbiguousPath => StatusCode::BAD_REQUEST,
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
            Self::AddressDenied | Self::UntrustedProxy => StatusCode::FORBIDDEN,
            Self::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            Self::NoRoute => StatusCode::NOT_FOUND,
            Self::UploadTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::BodyTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::TooManyLogins | Self::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            Self::ConnectFailed | Self::BadResponse | Self::BackendTls(_) => {
                StatusCode::BAD_GATEWAY
            }
            Self::AuthUnavailable | Self::NoTasks | Self::Overloaded => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::ResponseTimeout => StatusCode::GATEWAY_TIMEOUT,
        };
        let mut response = Content::text(status, format!("{status}\n\n{self}\n"));
        response.extensions_mut().insert(self);
        let mut set =
            |name, value| response.headers_mut().insert(name, HeaderValue::from_static(value));
        set(header::CACHE_CONTROL, "no-store");
        match self {
            Self::Unauthenticated => {
                set(header::WWW_AUTHENTICATE, r#"Basic realm="Restricted", charset="UTF-8""#)
            }
            Self::TooManyLogins => set(header::RETRY_AFTER, "6"),
            // The start of the next request on this connection is uncertain.
            Self::Malformed => set(header::CONNECTION, "close"),
            _ => None,
        };
        response
    }
}
