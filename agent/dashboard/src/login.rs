//! Logging in and out, with a token, a one-time link or an OIDC provider. Only POST requests do so.

use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{Extensions, HeaderMap, StatusCode, header};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_rpc::auth::{BearerToken, LoginProof, LoginRequest, LoginResponse, OidcCallback};
use shoal_rpc::client::Transport;
use tonic::{Code, Status};

use crate::origin::Origin;
use crate::{Access, Dashboard, session};

/// Keeps the sessions of the cluster's tokens and users. `extensions` are those of the HTTP request.
#[tonic::async_trait]
pub trait TokenSessions: Send + Sync {
    /// Serves a step of a login.
    async fn start(
        &self,
        request: LoginRequest,
        extensions: Extensions,
    ) -> Result<LoginResponse, Status>;

    /// Revokes a session's token, and ends its open calls.
    async fn end(&self, session: &BearerToken, extensions: Extensions) -> Result<(), Status>;
}

pub(crate) fn no_randomness() -> Status {
    Status::internal("cannot generate random numbers")
}

/// Parses the token of a session. Rejects an API token, which must not be kept in a cookie.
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

    async fn serve_login(
        &self,
        origin: &Origin,
        request: LoginRequest,
        extensions: Extensions,
    ) -> Result<Response, LoginError> {
        let response = match (&self.access, request) {
            (Access::Token(sessions), request) => sessions.start(request, extensions).await?,
            (Access::Link(_), LoginRequest::Describe) => {
                return Ok(json_response(&json!({ "method": "link" })));
            }
            (Access::Link(links), LoginRequest::LogIn { proof: LoginProof::Token(code), .. }) => {
                let (credential, lifetime) = links.redeem(code.trim())?;
                return Ok(session_response(origin, credential, lifetime)?);
            }
            (Access::Link(_), _) => {
                let message = "users log in at the cluster's own URL, not at this local dashboard";
                return Err(Status::invalid_argument(message).into());
            }
        };
        Ok(json_response(&match response {
            LoginResponse::Provider { name, is_required } => {
                json!({ "method": if is_required { "provider" } else { "token" }, "provider": name })
            }
            LoginResponse::LinkUser(name, access) => json!({ "name": name, "role": access.role }),
            LoginResponse::Redirect { url, secret } => json!({ "url": url, "secret": secret }),
            LoginResponse::Session(token, lifetime) => {
                let lifetime = lifetime.unwrap_or(session::MAX_COOKIE_AGE);
                return Ok(session_response(origin, token.to_string(), lifetime)?);
            }
        }))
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

/// A failed step of a login.
pub(crate) struct LoginError(Status);

impl From<Status> for LoginError {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl IntoResponse for LoginError {
    fn into_response(self) -> Response {
        error_response(&self.0)
    }
}

fn json_response(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

/// The JSON body of a login.
#[derive(Deserialize)]
struct Login {
    #[serde(flatten)]
    proof: Proof,
    #[serde(default)]
    device: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Proof {
    /// An API token, or the code from `ctl dashboard`.
    Token(String),
    Link(String),
    Oidc {
        secret: String,
        code: String,
        state: String,
        iss: Option<String>,
    },
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn session_response(
    origin: &Origin,
    credential: String,
    lifetime: Duration,
) -> Result<Response, Status> {
    let (cookie, key) = session::start(origin, credential, lifetime).ok_or_else(no_randomness)?;
    Ok(([(header::SET_COOKIE, cookie)], json_response(&json!({ "key": key }))).into_response())
}

pub(crate) async fn describe(
    State(dashboard): State<Dashboard>,
    Extension(origin): Extension<Origin>,
    extensions: Extensions,
) -> Result<Response, LoginError> {
    dashboard.serve_login(&origin, LoginRequest::Describe, extensions).await
}

pub(crate) async fn preview_link(
    State(dashboard): State<Dashboard>,
    Extension(origin): Extension<Origin>,
    extensions: Extensions,
    body: Bytes,
) -> Result<Response, LoginError> {
    dashboard.serve_login(&origin, LoginRequest::PreviewLink(parse(&body)?), extensions).await
}

pub(crate) async fn start_oidc(
    State(dashboard): State<Dashboard>,
    Extension(origin): Extension<Origin>,
    extensions: Extensions,
) -> Result<Response, LoginError> {
    let request = LoginRequest::StartOidc { origin: format!("https://{}", origin.authority) };
    dashboard.serve_login(&origin, request, extensions).await
}

pub(crate) async fn log_in(
    State(dashboard): State<Dashboard>,
    Extension(origin): Extension<Origin>,
    extensions: Extensions,
    body: Bytes,
) -> Result<Response, LoginError> {
    let Login { proof, device } = parse(&body)?;
    let proof = match proof {
        Proof::Token(token) => LoginProof::Token(token),
        Proof::Link(code) => LoginProof::Link(code),
        Proof::Oidc { secret, code, state, iss: issuer } => {
            let origin = format!("https://{}", origin.authority);
            LoginProof::Oidc(OidcCallback { origin, secret, code, state, issuer })
        }
    };
    dashboard.serve_login(&origin, LoginRequest::LogIn { proof, device }, extensions).await
}

/// Keeps the browser from discarding its cookie. Only the cluster decides when the session ends.
pub(crate) async fn renew_cookie(
    Extension(origin): Extension<Origin>,
    headers: HeaderMap,
) -> Response {
    match session::renew(&origin, &headers) {
        Some(cookie) => (StatusCode::NO_CONTENT, [(header::SET_COOKIE, cookie)]).into_response(),
        None => StatusCode::UNAUTHORIZED.into_response(),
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
