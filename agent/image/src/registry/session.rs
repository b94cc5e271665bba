//! A session with one repository of one registry.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use reqwest::header::RETRY_AFTER;
use reqwest::{StatusCode, Url};

use super::auth::Authorization;
use super::client::{Answer, Ask, Client};
use super::credentials::Credentials;
use super::error::is_bad_moment;
use super::{Backoff, RegistryError};
use shoal_files::truncate::excerpt;

/// Maximum size in bytes of an error or token response.
pub(super) const MAX_ANSWER: u64 = 64 << 10;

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
    pub(super) async fn greet(&self, plain: bool, patient: bool) -> Result<(), RegistryError> {
        let nobody = Authorization::None;
        let answer = match patient {
            true => self.patiently(&self.base, || Authorization::None, &Ask::default()).await?,
            false => self.client.send(&self.base, &nobody, &Ask::default()).await?,
        };
        match answer.status() {
            // Ignore challenges from redirect targets. The first real request reports them.
            StatusCode::UNAUTHORIZED if answer.elsewhere.is_none() => {
                let challenge = self.challenge(&answer)?;
                self.authenticate(challenge).await
            }
            // A TLS server responds to plain HTTP with 400.
            StatusCode::BAD_REQUEST if plain => Err(self.status(answer, "the API version check").await),
            // Some registries do not serve the API root, so defer errors to the first real request.
            _ => Ok(()),
        }
    }

    /// Verifies the session's credentials by requesting the API root.
    pub(super) async fn check_login(&self) -> Result<(), RegistryError> {
        let ask = Ask::default();
        let answer = self.patiently(&self.base, || self.authorization(), &ask).await?;
        match answer.status() {
            StatusCode::UNAUTHORIZED => Err(self.bad_credentials()),
            status if status.is_success() => Ok(()),
            _ => Err(self.status(answer, "a login").await),
        }
    }

    /// Sends an authenticated request within the repository, retrying transient failures. Other
    /// error statuses are returned as responses.
    pub(super) async fn request(&self, path: &str, ask: &Ask<'_>) -> Result<Answer, RegistryError> {
        let url = self.base.join(&format!("{}/{path}", self.repository));
        let url = url.map_err(|error| RegistryError::address(&self.host, error))?;
        self.authenticated(|| self.patiently(&url, || self.authorization(), ask)).await
    }

    /// Sends a request to a URL supplied by the registry. It is not retried, because part of the
    /// body may have been received. Credentials are sent only to the registry's origin.
    pub(super) async fn request_at(
        &self,
        url: &Url,
        ask: &Ask<'_>,
    ) -> Result<Answer, RegistryError> {
        let is_own = url.origin() == self.base.origin();
        let send = || async move {
            let who = if is_own { self.authorization() } else { Authorization::None };
            let answer = self.client.send(url, &who, ask).await?;
            match is_bad_moment(answer.status().as_u16()) {
                true => Err(self.status(answer, "a request").await),
                false => Ok(answer),
            }
        };
        if is_own { self.authenticated(send).await } else { send().await }
    }

    async fn authenticated<F: Future<Output = Result<Answer, RegistryError>>>(
        &self,
        send: impl Fn() -> F,
    ) -> Result<Answer, RegistryError> {
        let mut answer = send().await?;
        if answer.status() == StatusCode::UNAUTHORIZED && answer.elsewhere.is_none() {
            // The token has expired or lacks the required scope.
            let challenge = self.challenge(&answer)?;
            self.authenticate(challenge).await?;
            answer = send().await?;
        }
        match &answer.elsewhere {
            Some(to) if answer.status() == StatusCode::UNAUTHORIZED => Err(RegistryError::Astray {
                host: self.host.clone(),
                to: to.clone(),
                reason: "which asks for a login; credentials are sent only to the registry itself",
            }),
            _ => Ok(answer),
        }
    }

    pub(super) async fn patiently(
        &self,
        url: &Url,
        authorization: impl Fn() -> Authorization,
        ask: &Ask<'_>,
    ) -> Result<Answer, RegistryError> {
        let mut backoff = Backoff::default();
        loop {
            let error = match self.client.send(url, &authorization(), ask).await {
                Err(error) => error,
                Ok(answer) if is_bad_moment(answer.status().as_u16()) => {
                    self.status(answer, "a request").await
                }
                Ok(answer) => return Ok(answer),
            };
            let hopeless = error.is_absence() || !error.is_transient();
            if hopeless || !backoff.wait(error.retry_after()).await {
                return Err(error);
            }
            tracing::debug!(registry = self.host, %error, "retrying registry request");
        }
    }

    /// Converts an unsuccessful response into an error.
    pub(super) async fn status(&self, answer: Answer, what: &str) -> RegistryError {
        let status = answer.status();
        let retry_after = answer.header(RETRY_AFTER).and_then(|text| pause(text, Timestamp::now()));
        let reason = self.reason(answer).await;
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
    pub(super) async fn reason(&self, answer: Answer) -> String {
        let Ok(bytes) = self.body(answer, "an error", MAX_ANSWER).await else {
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
        self.authorization.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Parses a `Retry-After` value: seconds or an HTTP date (RFC 9110, section 10.2.3).
fn pause(text: &str, now: Timestamp) -> Option<Duration> {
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
            assert_eq!(pause(text, now), seconds.map(Duration::from_secs), "{text}");
        }
    }
}
