//! Registry errors and their HTTP responses (distribution-spec 1.1, "Error Codes").

use axum::body::Body;
use http::header::{CONTENT_TYPE, LOCATION, RANGE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderName, Response, StatusCode};
use serde_json::json;
use shoal_image::{Digest, DigestError, ImageError, ManifestError, ReferenceError};

use super::full_response;

/// `Retry-After` value in seconds when the registry is busy.
const BUSY_RETRY_AFTER: &str = "5";

#[derive(Debug, thiserror::Error)]
pub(super) enum RegistryError {
    #[error("log in with a user name and a password")]
    Unauthenticated,
    #[error("the user name or the password is wrong")]
    InvalidCredentials,
    #[error("too many wrong passwords; try again in a minute")]
    Throttled,
    #[error("too many concurrent requests; try again")]
    Busy,
    #[error("{0} has pull access only and cannot push")]
    PullOnly(String),
    #[error("unknown path {0}")]
    Path(String),
    #[error("method {0} is not allowed for this path")]
    Method(String),
    #[error(transparent)]
    Name(#[from] ReferenceError),
    #[error(transparent)]
    Digest(#[from] DigestError),
    #[error("the digest parameter is required to complete an upload")]
    NoDigest,
    #[error("the uploaded content does not match its digest")]
    DigestMismatch,
    #[error("the request body is incomplete")]
    Truncated,
    #[error("no such repository: {0}")]
    NoRepository(String),
    #[error("no such manifest: {0}")]
    NoManifest(String),
    #[error("no such blob: {0}")]
    NoBlob(Digest),
    #[error("the manifest references {0}, which was not pushed")]
    Missing(Digest),
    #[error("invalid manifest: {0}")]
    Manifest(#[from] ManifestError),
    #[error("the manifest exceeds the limit of {0} bytes")]
    TooLong(usize),
    #[error(
        "the registry's manifest storage is full; remove some images and run \"ctl registry \
         prune\""
    )]
    Full,
    #[error("blob {0} is referenced by a manifest")]
    InUse(Digest),
    #[error("no such upload; it has expired or was completed")]
    NoUpload,
    #[error("chunk out of order: the upload must resume at byte {size}")]
    OutOfOrder { location: String, size: u64 },
    #[error("the requested range is outside the blob")]
    InvalidRange,
    #[error("the node is not ready; try again")]
    NotReady,
    #[error("no manager can be reached: {0}")]
    Unreachable(String),
    #[error("manager request failed: {}", .0.message())]
    Managers(tonic::Status),
    #[error(transparent)]
    Images(#[from] ImageError),
}

impl RegistryError {
    fn code(&self) -> (StatusCode, &'static str) {
        match self {
            Self::Unauthenticated | Self::InvalidCredentials => {
                (StatusCode::UNAUTHORIZED, "UNAUTHORIZED")
            }
            Self::Throttled | Self::Busy => (StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS"),
            Self::PullOnly(_) | Self::Full => (StatusCode::FORBIDDEN, "DENIED"),
            Self::Path(_) => (StatusCode::NOT_FOUND, "UNSUPPORTED"),
            Self::Method(_) | Self::InUse(_) => (StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED"),
            Self::Name(_) => (StatusCode::BAD_REQUEST, "NAME_INVALID"),
            Self::Digest(_) | Self::NoDigest | Self::DigestMismatch => {
                (StatusCode::BAD_REQUEST, "DIGEST_INVALID")
            }
            Self::Truncated => (StatusCode::BAD_REQUEST, "BLOB_UPLOAD_INVALID"),
            Self::NoRepository(_) => (StatusCode::NOT_FOUND, "NAME_UNKNOWN"),
            Self::NoManifest(_) => (StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN"),
            Self::NoBlob(_) => (StatusCode::NOT_FOUND, "BLOB_UNKNOWN"),
            Self::Missing(_) => (StatusCode::NOT_FOUND, "MANIFEST_BLOB_UNKNOWN"),
            Self::Manifest(_) => (StatusCode::BAD_REQUEST, "MANIFEST_INVALID"),
            Self::TooLong(_) => (StatusCode::PAYLOAD_TOO_LARGE, "MANIFEST_INVALID"),
            Self::NoUpload => (StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN"),
            Self::OutOfOrder { .. } | Self::InvalidRange => {
                (StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID")
            }
            Self::NotReady | Self::Unreachable(_) | Self::Managers(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE")
            }
            Self::Images(ImageError::DiskFull { .. }) => {
                (StatusCode::INSUFFICIENT_STORAGE, "DENIED")
            }
            Self::Images(_) => (StatusCode::INTERNAL_SERVER_ERROR, "UNKNOWN"),
        }
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let (status, code) = self.code();
        let text = json!({"errors": [{"code": code, "message": self.to_string()}]}).to_string();
        let mut headers: Vec<(HeaderName, &str)> = vec![(CONTENT_TYPE, "application/json")];
        let range;
        match &self {
            Self::Unauthenticated | Self::InvalidCredentials => {
                headers.push((WWW_AUTHENTICATE, "Basic realm=\"shoal\""));
            }
            Self::Throttled => headers.push((RETRY_AFTER, "60")),
            Self::Busy => headers.push((RETRY_AFTER, BUSY_RETRY_AFTER)),
            Self::OutOfOrder { location, size } => {
                range = super::uploads::received_range(*size);
                headers.extend([(LOCATION, location.as_str()), (RANGE, &range)]);
            }
            _ => {}
        }
        full_response(status, &headers, text)
    }
}
