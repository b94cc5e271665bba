//! Answers the challenge of a server that the registry redirects to, such as the real registry
//! behind a vanity domain.
//!
//! Such a server gets only an anonymous token from its own token server. The session's credentials,
//! its token and its client certificate are never involved, and the SSRF policy applies.

use reqwest::header::WWW_AUTHENTICATE;
use reqwest::{StatusCode, Url};

use super::auth::{Authorization, Challenge, challenge};
use super::client::{HttpRequest, HttpResponse, Referrer, origin};
use super::{RegistryError, Session};

impl Session {
    /// Repeats `request` at the redirect target that sent the 401 response `challenged`.
    pub(super) async fn retry_at_redirect_target(
        &self,
        challenged: HttpResponse,
        request: &HttpRequest<'_>,
    ) -> Result<HttpResponse, RegistryError> {
        let url = challenged.url();
        let offered = challenge(challenged.headers(WWW_AUTHENTICATE));
        let Some(Challenge::Bearer { server, scopes }) = offered else {
            return Err(self.redirect_target_error(url));
        };

        let cached = self.redirect_tokens.lock().get(&origin(url)).cloned();
        if let Some(token) = cached
            && let Some(response) = self.send_with_token(url, token, request).await?
        {
            return Ok(response);
        }

        let token = match self.token(Referrer::RedirectTarget, &server, &scopes).await {
            Err(RegistryError::Denied { .. }) => return Err(self.redirect_target_error(url)),
            token => token?.value,
        };
        self.redirect_tokens.lock().insert(origin(url), token.clone());
        let response = self.send_with_token(url, token, request).await?;
        response.ok_or_else(|| self.redirect_target_error(url))
    }

    /// Sends a request to a redirect target. Returns `None` if the target rejects the token.
    async fn send_with_token(
        &self,
        url: &Url,
        token: String,
        request: &HttpRequest<'_>,
    ) -> Result<Option<HttpResponse>, RegistryError> {
        let bearer = Authorization::Bearer(token);
        let response =
            self.send_with_retries(Referrer::RedirectTarget, url, &bearer, request).await?;
        Ok((response.status() != StatusCode::UNAUTHORIZED).then_some(response))
    }

    /// Returns the error for a redirect target that denies anonymous access.
    pub(super) fn redirect_target_error(&self, url: &Url) -> RegistryError {
        self.client.redirect_error(
            url,
            "which asks for a login; credentials are sent only to the registry itself, so check \
             the image name, or log in to that host and use it in the name",
        )
    }
}
