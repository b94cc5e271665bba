//! Authenticates a session in response to the registry's own challenges.

use std::time::{Duration, Instant};

use reqwest::header::WWW_AUTHENTICATE;

use super::auth::{Authorization, Challenge, TokenServer, challenge};
use super::client::{HttpResponse, Referrer};
use super::credentials::Credentials;
use super::{RegistryError, Session};
use shoal_files::truncate_text::excerpt;

/// How long before its expiry a token is renewed.
const RENEWAL_MARGIN: Duration = Duration::from_secs(10);

/// The authentication state of a session.
#[derive(Default)]
pub(super) struct Login {
    authorization: Authorization,
    /// Set if `authorization` is a token.
    renewal: Option<Renewal>,
}

/// Where, for what and when to request the next token.
#[derive(Clone)]
struct Renewal {
    server: TokenServer,
    /// The scopes of the challenge that the current token answered.
    challenged: Vec<String>,
    due: Instant,
}

impl Session {
    pub(super) fn authorization(&self) -> Authorization {
        self.login.lock().authorization.clone()
    }

    fn renewal(&self) -> Option<Renewal> {
        self.login.lock().renewal.clone()
    }

    /// Answers the challenge of the API root, if possible. Otherwise the session stays anonymous,
    /// because a registry that protects its root may still have public repositories.
    pub(super) async fn authenticate_at_root(
        &self,
        response: &HttpResponse,
    ) -> Result<(), RegistryError> {
        match challenge(response.headers(WWW_AUTHENTICATE)) {
            // The root belongs to no repository, so its scope is a placeholder. GHCR refuses to
            // issue a token for its own placeholder.
            Some(Challenge::Bearer { server, .. }) => self.use_token(server, Vec::new()).await,
            Some(Challenge::Basic) if self.credentials.is_some() => self.use_password(),
            _ => Ok(()),
        }
    }

    /// Answers the registry's 401 response to a request that had the authorization `sent`.
    pub(super) async fn answer_challenge(
        &self,
        response: &HttpResponse,
        sent: &Authorization,
    ) -> Result<(), RegistryError> {
        let challenge = challenge(response.headers(WWW_AUTHENTICATE));
        let is_password_refused = matches!(sent, Authorization::Basic { .. });
        match (challenge, self.renewal()) {
            (Some(Challenge::Bearer { server, scopes }), _) => self.use_token(server, scopes).await,
            // Harbor, ACR and Gitea reject a token with a Basic challenge, although an anonymous
            // client has no password and ACR does not accept every password that way.
            (_, Some(renewal)) => self.use_token(renewal.server, renewal.challenged).await,
            (_, None) if is_password_refused => Err(self.bad_credentials()),
            (Some(Challenge::Basic), None) => self.use_password(),
            (None, None) => Err(self.challenge_error(response)),
        }
    }

    /// Replaces a token that is about to expire. Waiting for the rejection would waste an upload,
    /// and depend on the registry rejecting it with 401.
    pub(super) async fn renew_expiring_token(&self) {
        let Some(renewal) = self.renewal().filter(|renewal| renewal.due <= Instant::now()) else {
            return;
        };
        if let Err(error) = self.use_token(renewal.server, renewal.challenged).await {
            // The old token may still be accepted.
            tracing::debug!(registry = self.host, %error, "cannot renew registry token");
        }
    }

    /// Returns the authorization for mounting a blob from the repository `from`. A mount gets its
    /// own token, so that an unreadable source cannot cost the session its push access.
    pub(super) async fn authorization_to_mount(
        &self,
        from: &str,
    ) -> Result<Authorization, RegistryError> {
        let Some(renewal) = self.renewal() else { return Ok(self.authorization()) };
        let mut scopes = self.scopes.clone();
        scopes.push(format!("repository:{from}:pull"));

        let token = self.request_token(Referrer::Registry, &renewal.server, &scopes).await?;
        Ok(Authorization::Bearer(token.value))
    }

    fn use_password(&self) -> Result<(), RegistryError> {
        let authorization = match self.credentials.clone() {
            Some(Credentials::Password { username, password }) => {
                Authorization::Basic { username, password }
            }
            // An identity token cannot be used with Basic authentication.
            Some(Credentials::IdentityToken(_)) => return Err(self.bad_credentials()),
            None => return Err(self.denied(String::new())),
        };
        *self.login.lock() = Login { authorization, renewal: None };
        Ok(())
    }

    async fn use_token(
        &self,
        server: TokenServer,
        challenged: Vec<String>,
    ) -> Result<(), RegistryError> {
        let token = self.token(&server, &challenged).await?;

        let due = Instant::now() + token.lifetime.saturating_sub(RENEWAL_MARGIN);
        let renewal = Some(Renewal { server, challenged, due });
        *self.login.lock() = Login { authorization: Authorization::Bearer(token.value), renewal };
        Ok(())
    }

    /// Returns the error for a 401 response without a supported challenge.
    pub(super) fn challenge_error(&self, response: &HttpResponse) -> RegistryError {
        let texts: Vec<&str> = response.headers(WWW_AUTHENTICATE).collect();
        RegistryError::Challenge { host: self.host.clone(), challenge: excerpt(&texts.join("; ")) }
    }
}
