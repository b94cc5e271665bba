//! A session with one repository of one registry.

use std::time::Duration;

use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use reqwest::header::RETRY_AFTER;
use reqwest::{StatusCode, Url};

use super::auth::Authorization;
use super::client::{Client, HttpRequest, HttpResponse};
use super::credentials::Credentials;
use super::error::is_transient_status;
use super::{Backoff, RegistryError};
use shoal_files::truncate_text::excerpt;

/// Maximum size in bytes of an error or token response.
pub(super) const MAX_RESPONSE_BYTES: u64 = 64 << 10;

/// An authenticated connection to a repository.
pub(crate) struct Session {
    pub(super) host: String,
    pub(super) repository: String,
    /// The API root, such as `https://host/v2/`.
    pub(super) base: Url,
    pub(super) client: Client,
    pub(super) credentials: Option<Credentials>,
    /// The token scopes to request if the challenge specifies none (distribution,
    /// docs/spec/auth/scope.md).
    pub(super) scopes: Vec<String>,
    pub(super) authorization: Mutex<Authorization>,
}

impl Session {
    /// Requests the API root and authenticates if challenged (distribution-spec, "Determining
    /// Support").
    pub(super) async fn ping(&self, plain: bool, retry: bool) -> Result<(), RegistryError> {
        let anonymous = Authorization::None;
        let response = match retry {
            true => {
                self.send_with_retries(&self.base, || Authorization::None, &HttpRequest::default())
                    .await?
            }
            false => self.client.send(&self.base, &anonymous, &HttpRequest::default()).await?,
        };
        match response.status() {
            // Ignore challenges from redirect targets. The first real request reports them.
            StatusCode::UNAUTHORIZED if response.redirected_to.is_none() => {
                let challenge = self.challenge(&response)?;
                self.authenticate(challenge).await
            }
            // A TLS server responds to plain HTTP with 400.
            StatusCode::BAD_REQUEST if plain => {
                Err(self.status_error(response, "the API version check").await)
            }
            // Some registries do not serve the API root, so defer errors to the first real request.
            _ => Ok(()),
        }
    }

    /// Verifies the session's credentials by requesting the API root.
    pub(super) async fn check_login(&self) -> Result<(), RegistryError> {
        let request = HttpRequest::default();
        let response =
            self.send_with_retries(&self.base, || self.authorization(), &request).await?;
        match response.status() {
            StatusCode::UNAUTHORIZED => Err(self.bad_credentials()),
            status if status.is_success() => Ok(()),
            _ => Err(self.status_error(response, "a login").await),
        }
    }

    /// Sends an authenticated request within the repository, retrying transient failures. Other
    /// error statuses are returned as responses.
    pub(super) async fn request(
        &self,
        path: &str,
        request: &HttpRequest<'_>,
    ) -> Result<HttpResponse, RegistryError> {
        let url = self.base.join(&format!("{}/{path}", self.repository));
        let url = url.map_err(|error| RegistryError::address(&self.host, error))?;
        self.authenticated(|| self.send_with_retries(&url, || self.authorization(), request)).await
    }

    /// Sends a request to a URL supplied by the registry. It is not retried, because part of the
    /// body may have been received. Credentials are sent only to the registry's origin.
    pub(super) async fn request_at(
        &self,
        url: &Url,
        request: &HttpRequest<'_>,
    ) -> Result<HttpResponse, RegistryError> {
        let is_own = url.origin() == self.base.origin();
        let send = || async move {
            let auth = if is_own { self.authorization() } else { Authorization::None };
            let response = self.client.send(url, &auth, request).await?;
            match is_transient_status(response.status().as_u16()) {
                true => Err(self.status_error(response, "a request").await),
                false => Ok(response),
            }
        };
        if is_own { self.authenticated(send).await } else { send().await }
    }

    async fn authenticated<F: Future<Output = Result<HttpResponse, RegistryError>>>(
        &self,
        send: impl Fn() -> F,
    ) -> Result<HttpResponse, RegistryError> {
        let mut response = send().await?;
        if response.status() == StatusCode::UNAUTHORIZED && response.redirected_to.is_none() {
            // The token has expired or lacks the required scope.
            let challenge = self.challenge(&response)?;
            self.authenticate(challenge).await?;
            response = send().await?;
        }
        match &response.redirected_to {
            Some(to) if response.status() == StatusCode::UNAUTHORIZED => {
                Err(RegistryError::UnsafeRedirect {
                    host: self.host.clone(),
                    to: to.clone(),
                    reason: "which asks for a login; credentials are sent only to the registry itself",
                })
            }
            _ => Ok(response),
        }
    }

    pub(super) async fn send_with_retries(
        &self,
        url: &Url,
        authorization: impl Fn() -> Authorization,
        request: &HttpRequest<'_>,
    ) -> Result<HttpResponse, RegistryError> {
        let mut backoff = Backoff::default();
        loop {
            let error = match self.client.send(url, &authorization(), request).await {
                Err(error) => error,
                Ok(response) if is_transient_status(response.status().as_u16()) => {
                    self.status_error(response, "a request").await
                }
                Ok(response) => return Ok(response),
            };
            let is_fatal = error.is_connect_failure() || !error.is_transient();
            if is_fatal || !backoff.wait(error.retry_after()).await {
                return Err(error);
            }
            tracing::debug!(registry = self.host, %error, "retrying registry request");
        }
    }

    /// Converts an unsuccessful response into an error.
    pub(super) async fn status_error(&self, response: HttpResponse, what: &str) -> RegistryError {
        let status = response.status();
        let retry_after =
            response.header(RETRY_AFTER).and_then(|text| parse_retry_after(text, Timestamp::now()));
        let reason = self.reason(response).await;
        match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => self.denied(reason),
            _ => RegistryError::Status {
                host: self.host.clone(),
                what: what.to_owned(),
                status: status.as_u16(),
                reason,
                retry_after,
            },
        }
    }

    /// Extracts the registry's error message, if any (distribution-spec, "Error Codes").
    pub(super) async fn reason(&self, response: HttpResponse) -> String {
        let Ok(bytes) = self.body(response, "an error", MAX_RESPONSE_BYTES).await else {
            return String::new();
        };
        let value: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let text = value["errors"][0]["message"].as_str().or(value["details"].as_str());
        excerpt(text.unwrap_or_default())
    }

    pub(super) fn denied(&self, reason: String) -> RegistryError {
        let (host, repository) = (self.host.clone(), self.repository.clone());
        RegistryError::Denied { host, repository, reason }
    }

    fn authorization(&self) -> Authorization {
        self.lock().clone()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Authorization> {
        self.authorization.lock()
    }
}

/// Parses a `Retry-After` value: seconds or an HTTP date (RFC 9110, section 10.2.3).
fn parse_retry_after(text: &str, now: Timestamp) -> Option<Duration> {
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let until = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?;
    // A date in the past means no delay.
    Some(until.duration_since(now).try_into().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_retry_after_seconds_and_dates() {
        let now = "2026-12-24T09:00:00Z".parse().unwrap();
        for (text, seconds) in [
            ("7", Some(7)),
            ("Thu, 24 Dec 2026 09:00:20 GMT", Some(20)),
            ("Thu, 24 Dec 2026 08:00:00 GMT", Some(0)),
            ("soon", None),
        ] {
            assert_eq!(parse_retry_after(text, now), seconds.map(Duration::from_secs), "{text}");
        }
    }
}
