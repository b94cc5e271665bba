//! Logging in and out, with a token or a one-time link.

use std::collections::HashSet;
use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{Extensions, HeaderMap, StatusCode, header};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_proto::v1::WhoAmIRequest;
use shoal_proto::v1::tokens_client::TokensClient;
use shoal_rpc::client::Transport;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

use crate::origin::Origin;
use crate::{Access, Dashboard, session};

/// The one-time login codes of a loopback dashboard, and the sessions that they have started.
#[derive(Clone, Default)]
pub struct LoginLinks(Arc<Mutex<Links>>);

#[derive(Default)]
struct Links {
    codes: HashSet<String>,
    sessions: HashSet<String>,
}

impl LoginLinks {
    /// Returns the path and fragment of a link that logs in once.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn issue(&self) -> Result<String, Status> {
        let code = session::random_text().ok_or_else(no_randomness)?;
        self.0.lock().codes.insert(code.clone());
        Ok(format!("/#login={code}"))
    }

    fn redeem(&self, code: &str) -> Result<String, Status> {
        let mut links = self.0.lock();
        if !links.codes.remove(code) {
            return Err(Status::unauthenticated(
                "this login link is invalid or has been used; get a new link from \"ctl dashboard\"",
            ));
        }
        let session = session::random_text().ok_or_else(no_randomness)?;
        links.sessions.insert(session.clone());
        Ok(session)
    }
}

fn no_randomness() -> Status {
    Status::internal("cannot generate random numbers")
}

impl Dashboard {
    /// Returns the API as the user with `credential` sees it.
    pub(crate) fn api_for(&self, credential: Option<String>) -> Result<Transport, Status> {
        match (&self.access, credential) {
            (Access::Token, Some(token)) => {
                Ok(self.api.with_metadata("authorization", &format!("Bearer {token}")))
            }
            (Access::Link(links), Some(session)) if links.0.lock().sessions.contains(&session) => {
                Ok(self.api.clone())
            }
            _ => Err(Status::unauthenticated("you are not logged in")),
        }
    }

    /// Verifies a login request, and returns the credential for the session.
    async fn verify(&self, body: &[u8], extensions: Extensions) -> Result<String, Status> {
        #[derive(Deserialize)]
        struct Login {
            token: String,
        }
        let login: Login = serde_json::from_slice(body)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let token = login.token.trim().to_owned();
        if let Access::Link(links) = &self.access {
            return links.redeem(&token);
        }
        let request = Request::from_parts(MetadataMap::new(), extensions, WhoAmIRequest {});
        let mut tokens = TokensClient::new(self.api_for(Some(token.clone()))?);
        tokens.who_am_i(request).await?;
        Ok(token)
    }
}

fn json_response(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

pub(crate) async fn describe(State(dashboard): State<Dashboard>) -> Response {
    let method = match dashboard.access {
        Access::Token => "token",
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
    let credential = dashboard.verify(&body, extensions).await;
    match credential
        .and_then(|credential| session::start(&origin, credential).ok_or_else(no_randomness))
    {
        Ok((cookie, key)) => {
            ([(header::SET_COOKIE, cookie)], json_response(&json!({ "key": key }))).into_response()
        }
        Err(status) => {
            let code = match status.code() {
                Code::Unauthenticated => StatusCode::UNAUTHORIZED,
                Code::InvalidArgument => StatusCode::BAD_REQUEST,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            (code, json_response(&json!({ "error": status.message() }))).into_response()
        }
    }
}

pub(crate) async fn log_out(
    State(dashboard): State<Dashboard>,
    Extension(origin): Extension<Origin>,
    headers: HeaderMap,
) -> Response {
    if let Access::Link(links) = &dashboard.access
        && let Some(session) = session::credential(&origin, &headers, session::key(&headers))
    {
        links.0.lock().sessions.remove(&session);
    }
    (StatusCode::NO_CONTENT, [(header::SET_COOKIE, session::end(&origin))]).into_response()
}
