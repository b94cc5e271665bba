//! Requests bearer tokens (distribution, docs/spec/auth/token.md and oauth.md).

use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, StatusCode, Url};

use super::auth::{Authorization, Token, TokenServer, scope_candidates};
use super::client::{Body, HttpRequest, HttpResponse, Referrer, origin};
use super::config::is_loopback;
use super::credentials::Credentials;
use super::error::detail;
use super::session::MAX_RESPONSE_BYTES;
use super::{RegistryError, Session};
use shoal_files::truncate_text::excerpt;

impl Session {
    /// Gets a token for the session's scopes and those of the registry's challenge.
    pub(super) async fn token(
        &self,
        server: &TokenServer,
        challenged: &[String],
    ) -> Result<Token, RegistryError> {
        let mut denial = self.denied(String::new());
        for scopes in scope_candidates(&self.scopes, challenged) {
            match self.request_token(Referrer::Registry, server, &scopes).await {
                Err(error @ RegistryError::Denied { .. }) => denial = error,
                result => return result,
            }
        }
        Err(denial)
    }

    /// Requests a token for exactly `scopes`. The request is anonymous unless the registry itself
    /// named the token server.
    pub(super) async fn request_token(
        &self,
        referrer: Referrer,
        server: &TokenServer,
        scopes: &[String],
    ) -> Result<Token, RegistryError> {
        let url = self.token_url(&server.realm)?;
        let credentials = self.credentials.as_ref().filter(|_| referrer == Referrer::Registry);
        let service = server.service.as_deref();

        let response = match credentials {
            Some(Credentials::IdentityToken(token)) => {
                self.exchange(&url, token, service, scopes).await?
            }
            Some(Credentials::Password { username, password }) => {
                let mut url = with_query(&url, service, scopes);
                url.query_pairs_mut().append_pair("account", username);
                let user =
                    Authorization::Basic { username: username.clone(), password: password.clone() };
                self.send_with_retries(referrer, &url, &user, &HttpRequest::default()).await?
            }
            None => {
                let url = with_query(&url, service, scopes);
                let anonymous = Authorization::None;
                self.send_with_retries(referrer, &url, &anonymous, &HttpRequest::default()).await?
            }
        };
        if !response.status().is_success() {
            return Err(self.refusal(&url, response, credentials).await);
        }

        let body = self.body(response, "a token", MAX_RESPONSE_BYTES).await?;
        // Do not quote the response, because it may contain secrets.
        Token::parse(&body).ok_or_else(|| self.token_error(&url, "the response contains no token"))
    }

    /// Parses the realm of a challenge, and checks that it may receive credentials.
    fn token_url(&self, realm: &str) -> Result<Url, RegistryError> {
        let url = Url::parse(realm).map_err(|_| RegistryError::Token {
            host: self.host.clone(),
            realm: excerpt(realm),
            reason: "invalid URL".to_owned(),
        })?;

        // Never send the credentials of an HTTPS registry over plain HTTP, except on loopback.
        let is_downgrade = url.scheme() != "https" && self.base.scheme() == "https";
        let is_local = is_loopback(&self.host) && url.host_str().is_some_and(is_loopback);
        match is_downgrade && !is_local {
            true => Err(self.token_error(&url, "it does not use TLS")),
            false => Ok(url),
        }
    }

    /// Exchanges an identity token for an access token (OAuth 2, RFC 6749, section 6).
    async fn exchange(
        &self,
        url: &Url,
        token: &str,
        service: Option<&str>,
        scopes: &[String],
    ) -> Result<HttpResponse, RegistryError> {
        let scope = (!scopes.is_empty()).then(|| scopes.join(" "));
        let mut form = Url::parse("form:").expect("the URL is valid");
        form.query_pairs_mut()
            .extend_pairs([("grant_type", "refresh_token"), ("client_id", "shoal")])
            .append_pair("refresh_token", token)
            .extend_pairs(scope.map(|scope| ("scope", scope)))
            .extend_pairs(service.map(|service| ("service", service)));

        let body = form.query().unwrap_or_default().to_owned().into();
        let headers = [(CONTENT_TYPE, "application/x-www-form-urlencoded".to_owned())];
        let request =
            HttpRequest { method: Method::POST, headers: &headers, body: Some(Body::Bytes(body)) };
        self.send_with_retries(Referrer::Registry, url, &Authorization::None, &request).await
    }

    /// Converts an unsuccessful response of the token server at `url` into an error.
    async fn refusal(
        &self,
        url: &Url,
        response: HttpResponse,
        sent: Option<&Credentials>,
    ) -> RegistryError {
        let status = response.status();
        let reason = self.reason(response).await;
        match (status, sent) {
            // An invalid refresh token yields 400 Bad Request (RFC 6749, section 5.2).
            (StatusCode::UNAUTHORIZED, Some(_))
            | (StatusCode::BAD_REQUEST, Some(Credentials::IdentityToken(_))) => {
                self.bad_credentials()
            }
            (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, _) => self.denied(reason),
            _ => {
                let reason = format!("HTTP status {}{}", status.as_u16(), detail(&reason));
                self.token_error(url, &reason)
            }
        }
    }

    fn token_error(&self, url: &Url, reason: &str) -> RegistryError {
        // Show only the origin, because the rest of the URL may contain secrets.
        let realm = excerpt(&origin(url));
        RegistryError::Token { host: self.host.clone(), realm, reason: reason.to_owned() }
    }
}

/// Returns the URL of a GET request for a token.
fn with_query(realm: &Url, service: Option<&str>, scopes: &[String]) -> Url {
    let mut url = realm.clone();
    url.query_pairs_mut()
        .extend_pairs(scopes.iter().map(|scope| ("scope", scope)))
        .extend_pairs(service.map(|service| ("service", service)));
    url
}

#[cfg(test)]
mod tests {
    use shoal_lock::Mutex;

    use super::super::client::Client;
    use super::super::config::TlsFiles;
    use super::*;

    #[tokio::test]
    async fn rejects_plain_http_and_local_token_servers() {
        let session = Session {
            host: "192.0.2.1".to_owned(),
            repository: "app".to_owned(),
            base: Url::parse("https://192.0.2.1/v2/").unwrap(),
            client: Client::new(
                "192.0.2.1",
                "192.0.2.1",
                None,
                &TlsFiles::default(),
                std::sync::Arc::new(|_| false),
                super::super::ssrf_guard::RegistryTrust::Trusted,
            )
            .unwrap(),
            scopes: Vec::new(),
            credentials: Some(Credentials::Password { username: "u".into(), password: "p".into() }),
            login: Mutex::default(),
            redirect_tokens: Mutex::default(),
        };
        for (realm, word) in [
            ("http://127.0.0.1:1/token?key=SECRET", "it does not use TLS"),
            ("http://192.0.2.2/token?key=SECRET", "it does not use TLS"),
            ("https://127.0.0.1:1/token?key=SECRET", "this machine"),
            ("https://169.254.169.254/token?key=SECRET", "link-local"),
        ] {
            let server = TokenServer { realm: realm.to_owned(), service: None };
            for referrer in [Referrer::Registry, Referrer::RedirectTarget] {
                let error =
                    session.request_token(referrer, &server, &[]).await.err().unwrap().to_string();
                assert!(error.contains(word) && !error.contains("SECRET"), "{realm}: {error}");
            }
        }
    }
}
