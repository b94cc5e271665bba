//! A session with one repository of one registry.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::FutureExt as _;
use jiff::Timestamp;
use reqwest::header::RETRY_AFTER;
use reqwest::{StatusCode, Url};
use shoal_lock::Mutex;

use super::auth::Authorization;
use super::client::{Client, HttpRequest, HttpResponse, Referrer};
use super::credentials::Credentials;
use super::error::is_transient_status;
use super::login::Login;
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
    /// The token scopes that the session's work needs (distribution, docs/spec/auth/scope.md).
    pub(super) scopes: Vec<String>,
    pub(super) login: Mutex<Login>,
    /// Anonymous tokens for the servers that the registry redirects to, by origin.
    pub(super) redirect_tokens: Mutex<BTreeMap<String, String>>,
}

impl Session {
    /// Requests the API root and authenticates if challenged (distribution-spec, "Determining
    /// Support"). `is_plain_http` is set if the session uses no TLS, and `retry` enables retries.
    pub(super) async fn ping(&self, is_plain_http: bool, retry: bool) -> Result<(), RegistryError> {
        let anonymous = Authorization::None;
        let request = HttpRequest::default();
        let response = match retry {
            true => {
                self.send_with_retries(Referrer::Registry, &self.base, &anonymous, &request).await?
            }
            false => self.client.send(&self.base, &anonymous, &request).await?,
        };

        match response.status() {
            // A redirect target repeats its challenge for the first real request.
            StatusCode::UNAUTHORIZED if response.redirected_to.is_none() => {
                self.authenticate_at_root(&response).boxed().await
            }
            // A TLS server responds to plain HTTP with 400.
            StatusCode::BAD_REQUEST if is_plain_http => {
                Err(self.status_error(response, "the API version check").await)
            }
            // Some registries do not serve the API root, so defer errors to the first real request.
            _ => Ok(()),
        }
    }

    /// Verifies the session's credentials by requesting the API root.
    pub(super) async fn check_login(&self) -> Result<(), RegistryError> {
        let sent = self.authorization();
        let request = HttpRequest::default();
        let response =
            self.send_with_retries(Referrer::Registry, &self.base, &sent, &request).await?;

        match response.status() {
            StatusCode::UNAUTHORIZED if response.redirected_to.is_some() => {
                Err(self.redirect_target_error(response.url()))
            }
            StatusCode::UNAUTHORIZED if matches!(sent, Authorization::None) => {
                Err(self.challenge_error(&response))
            }
            StatusCode::UNAUTHORIZED => Err(self.bad_credentials()),
            status if status.is_success() => Ok(()),
            _ => Err(self.status_error(response, "a login").await),
        }
    }

    /// Returns the URL of `path` within the repository.
    pub(super) fn url(&self, path: &str) -> Result<Url, RegistryError> {
        let url = self.base.join(&format!("{}/{path}", self.repository));
        url.map_err(|error| RegistryError::address(&self.host, error))
    }

    /// Sends an authenticated request within the repository, retrying transient failures. Other
    /// error statuses are returned as responses.
    pub(super) async fn request(
        &self,
        path: &str,
        request: &HttpRequest<'_>,
    ) -> Result<HttpResponse, RegistryError> {
        let url = &self.url(path)?;
        let send = |authorization: Authorization| async move {
            self.send_with_retries(Referrer::Registry, url, &authorization, request).await
        };
        let response = self.authenticated(send).await?;

        match response.status() {
            StatusCode::UNAUTHORIZED if response.redirected_to.is_some() => {
                self.retry_at_redirect_target(response, request).boxed().await
            }
            _ => Ok(response),
        }
    }

    /// Sends a request to a URL supplied by the registry. It is not retried, because part of the
    /// body may have been received. Credentials are sent only to the registry's origin.
    pub(super) async fn request_at(
        &self,
        url: &Url,
        request: &HttpRequest<'_>,
    ) -> Result<HttpResponse, RegistryError> {
        let send = |authorization: Authorization| async move {
            let response = self.client.send(url, &authorization, request).await?;
            match is_transient_status(response.status().as_u16()) {
                true => Err(self.status_error(response, "a request").await),
                false => Ok(response),
            }
        };
        match url.origin() == self.base.origin() {
            true => self.authenticated(send).await,
            false => send(Authorization::None).await,
        }
    }

    /// Calls `send` with the session's authorization, and once more if the registry challenges it.
    async fn authenticated<F: Future<Output = Result<HttpResponse, RegistryError>>>(
        &self,
        send: impl Fn(Authorization) -> F,
    ) -> Result<HttpResponse, RegistryError> {
        self.renew_expiring_token().boxed().await;
        let sent = self.authorization();
        let response = send(sent.clone()).await?;
        if response.status() != StatusCode::UNAUTHORIZED || response.redirected_to.is_some() {
            return Ok(response);
        }

        self.answer_challenge(&response, &sent).boxed().await?;
        send(self.authorization()).await
    }

    pub(super) async fn send_with_retries(
        &self,
        referrer: Referrer,
        url: &Url,
        authorization: &Authorization,
        request: &HttpRequest<'_>,
    ) -> Result<HttpResponse, RegistryError> {
        let mut backoff = Backoff::default();
        loop {
            let error = match self.client.send_for(referrer, url, authorization, request).await {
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

    /// Returns the error for denied access. A session without a repository only checks a login.
    pub(super) fn denied(&self, reason: String) -> RegistryError {
        let host = self.host.clone();
        match self.repository.is_empty() {
            true => RegistryError::BadCredentials { host, reason },
            false => RegistryError::Denied { host, repository: self.repository.clone(), reason },
        }
    }

    pub(super) fn bad_credentials(&self) -> RegistryError {
        RegistryError::BadCredentials { host: self.host.clone(), reason: String::new() }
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
