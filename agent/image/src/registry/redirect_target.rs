//! Answers the challenge of a server that the registry redirects to, such as the real registry
//! behind a vanity domain.
//!
//! Such a server gets only an anonymous token from its own token server. The session's credentials,
//! its token and its client certificate are never involved, and the SSRF policy applies.

use reqwest::header::WWW_AUTHENTICATE;
use reqwest::{StatusCode, Url};
use shoal_lock::Mutex;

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

        // The redirect may have renamed the repository, so the target's scopes come first. They may
        // also be a placeholder, whose token is either refused or useless.
        let mut candidates = vec![&scopes, &self.scopes];
        candidates.retain(|scopes| !scopes.is_empty());
        candidates.dedup();

        let anonymous = self.anonymous_session(&challenged)?;
        for scopes in candidates {
            let token = anonymous.request_token(Referrer::RedirectTarget, &server, scopes).await;
            let token = match token {
                Err(RegistryError::Denied { .. }) => continue,
                token => token?.value,
            };
            if let Some(response) = self.send_with_token(url, token.clone(), request).await? {
                self.redirect_tokens.lock().insert(origin(url), token);
                return Ok(response);
            }
        }
        Err(self.redirect_target_error(url))
    }

    /// Returns a session for the token server that `challenged` names. The target receives the
    /// token, so the session reaches no address that is more private than the target's.
    fn anonymous_session(&self, challenged: &HttpResponse) -> Result<Self, RegistryError> {
        Ok(Self {
            host: self.host.clone(),
            repository: self.repository.clone(),
            base: self.base.clone(),
            client: self.client.narrowed_to(challenged.peer())?,
            credentials: None,
            scopes: Vec::new(),
            login: Mutex::default(),
            redirect_tokens: Mutex::default(),
        })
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
