//! Errors with Docker's status codes and the phrases that clients match on.

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde_json::json;
use shoal_docker::filter::FilterError;
use shoal_docker::request::RequestError;
use shoal_proto::StatusExt as _;
use shoal_proto::api::error_info::ErrorInfo;
use shoal_proto::v1::ErrorReason;
use tonic::{Code, Status};

use crate::response::Json;

pub(crate) type Result<T, E = ApiError> = std::result::Result<T, E>;

const NOT_MANAGER: &str = "This node is not a swarm manager. Run this command on a manager, or \
    promote this node with `ctl node promote`.";

/// A failed request. The response body is `{"message": ...}`.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl ToString) -> Self {
        Self { status, message: message.to_string() }
    }

    pub(crate) fn bad_request(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn conflict(message: impl ToString) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub(crate) fn internal(message: impl ToString) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// Returns a 404 error in Docker's wording for the kind of object.
    pub(crate) fn not_found(kind: &str, name: &str) -> Self {
        let message = match kind {
            "container" | "image" => format!("No such {kind}: {name}"),
            "exec" => format!("No such exec instance: {name}"),
            "volume" => format!("get {name}: no such volume"),
            _ => format!("{kind} {name} not found"),
        };
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// Returns a 501 error. `alternative` is a clause such as "use `ctl join`".
    pub(crate) fn unsupported(feature: &str, alternative: &str) -> Self {
        RequestError::unsupported(feature, alternative).into()
    }

    /// Returns the 503 error with which Swarm endpoints respond on a worker.
    pub(crate) fn not_manager() -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, NOT_MANAGER)
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        let ErrorInfo { reason, kind, name } = status.error_info().unwrap_or_default();
        match (reason, kind.as_str()) {
            (ErrorReason::NotManager, _) => Self::not_manager(),
            (ErrorReason::ManagerLocked, _) => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "Swarm is encrypted and needs to be unlocked before it can be used. Run `docker \
                 swarm unlock`.",
            ),
            (ErrorReason::NotFound, _) if !name.is_empty() => Self::not_found(&kind, &name),
            (ErrorReason::NameInUse, "container") => Self::conflict(format!(
                "Conflict. The container name \"/{name}\" is already in use by container \"{}\". \
                 You have to remove (or rename) that container to be able to reuse that name.",
                shoal_proto::docker_id(&status.detail("id").unwrap_or_default())
            )),
            (ErrorReason::NameInUse, "network") => {
                Self::conflict(format!("network with name {name} already exists"))
            }
            (ErrorReason::NameInUse, "service" | "secret" | "config") => Self::conflict(format!(
                "rpc error: code = AlreadyExists desc = name conflicts with an existing object: {}",
                status.message()
            )),
            (ErrorReason::NotRunning, _) if !name.is_empty() => {
                Self::conflict(format!("container {name} is not running"))
            }
            _ => Self::new(http_status(status.code()), status.message()),
        }
    }
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl From<axum::Error> for ApiError {
    fn from(error: axum::Error) -> Self {
        Self::bad_request(format!("cannot read the request body: {error}"))
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Invalid(_) => Self::bad_request(error),
            RequestError::Unsupported { .. } => Self::new(StatusCode::NOT_IMPLEMENTED, error),
        }
    }
}

impl From<FilterError> for ApiError {
    fn from(error: FilterError) -> Self {
        match error {
            FilterError::UnknownKey { key, keys } => Self::bad_request(format!(
                "invalid filter '{key}'; valid keys: {}",
                keys.join(", ")
            )),
            FilterError::NotFound { kind, name, .. } => Self::not_found(kind, &name),
            error => Self::bad_request(format!("invalid filter: {error}")),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "message": self.message }))).into_response()
    }
}
