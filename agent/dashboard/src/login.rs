//! Logging in and out, with a token or a one-time link.

use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{Extensions, HeaderMap, StatusCode, header};
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_rpc::auth::BearerToken;
use shoal_rpc::client::Transport;
use tonic::{Code, Status};

use crate::origin::Origin;
use crate::{Access, Dashboard, session};

/// Keeps the sessions of users who log in with an API token. `extensions` are those of the HTTP
/// request.
#[tonic::async_trait]
pub trait TokenSessions: Send + Sync {
    /// Starts a session for the API token `secret`. Returns the session's token and lifetime.
    async fn start(
        &self,
        secret: &str,
        extensions: Extensions,
    ) -> Result<(BearerToken, Duration), Status>;

    /// Revokes a session's token, and ends its open calls.
    async fn end(&self, session: &BearerToken, extensions: Extensions) -> Result<(), Status>;
}

pub(crate) fn no_randomness() -> Status {
    Status::internal("cannot generate random numbers")
}

/// Parses the token of a session. Rejects the API token that a cookie of Shoal 0.1 contains.
fn session_token(credential: &str) -> Option<BearerToken> {
    credential.parse().ok().filter(BearerToken::is_session)
}

impl Dashboard {
    /// Returns the API as the user with `credential` sees it.
    pub(crate) fn api_for(&self, credential: Option<String>) -> Result<Transport, Status> {
        let api = credential.and_then(|credential| match &self.access {
            Access::Token(_) => {
                let token = session_token(&credential)?;
                Some(self.api.with_metadata("authorization", &format!("Bearer {token}")))
            }
            Access::Link(links) => links.api_for(&credential, self.api.clone()),
        });
        api.ok_or_else(|| Status::unauthenticated("you are not logged in"))
    }

    /// Verifies a login request, and returns the credential and the lifetime of the new session.
    async fn start_session(
        &self,
        body: &[u8],
        extensions: Extensions,
    ) -> Result<(String, Duration), Status> {
        #[derive(Deserialize)]
        struct Login {
            token: String,
        }
        let login: Login = serde_json::from_slice(body)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        match &self.access {
            Access::Link(links) => links.redeem(login.token.trim()),
            Access::Token(sessions) => {
                let (token, lifetime) = sessions.start(&login.token, extensions).await?;
                Ok((token.to_string(), lifetime))
            }
        }
    }

    async fn end_session(&self, credential: &str, extensions: Extensions) -> Result<(), Status> {
        match (&self.access, session_token(credential)) {
            (Access::Link(links), _) => links.end(credential),
            (Access::Token(sessions), Some(token)) => sessions.end(&token, extensions).await?,
            (Access::Token(_), None) => {}
        }
        Ok(())
    }
}

fn error_response(status: &Status) -> Response {
    let code = match status.code() {
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, json_response(&json!({ "error": status.message() }))).into_response()
}

fn json_response(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

pub(crate) async fn describe(State(dashboard): State<Dashboard>) -> Response {
    let method = match dashboard.access {
        Access::Token(_) => "token",
        Access::Link(_) => "link",
    };
    json_response(&json!({ "method": method }))
}

pub(crate) async fn log_in(
    State(dashboard): State<Dashboard>,
    Extension(origin): Extension<Origin>,
    extensions: Extensions,
    body: Bytes,
) -> Response {
    let started =
        dashboard.start_session(&body, extensions).await.and_then(|(credential, lifetime)| {
            session::start(&origin, credential, lifetime).ok_or_else(no_randomness)
        });
    match started {
        Ok((cookie, key)) => {
            ([(header::SET_COOKIE, cookie)], json_response(&json!({ "key": key }))).into_response()
        }
        Err(status) => error_response(&status),
    }
}

pub(crate) async fn log_out(
    State(dashboard): State<Dashboard>,
    Extension(origin): Extension<Origin>,
    extensions: Extensions,
    headers: HeaderMap,
) -> Response {
    let credential = session::credential(&origin, &headers, session::key(&headers));
    let response = match dashboard.end_session(&credential.unwrap_or_default(), extensions).await {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(status) => error_response(&status),
    };
    ([(header::SET_COOKIE, session::end(&origin))], response).into_response()
}
