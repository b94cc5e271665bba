//! Authenticates a session in response to a registry's challenge.

use reqwest::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use reqwest::{Method, StatusCode, Url};

use super::auth::{Authorization, Challenge, TokenResponse, challenge};
use super::client::{Body, HttpRequest, HttpResponse, origin};
use super::config::is_loopback;
use super::credentials::Credentials;
use super::session::MAX_RESPONSE_BYTES;
use super::{RegistryError, Session};
use shoal_files::truncate_text::excerpt;

impl Session {
    /// Parses the challenge in a response, which must come from the registry itself.
    pub(super) fn challenge(&self, response: &HttpResponse) -> Result<Challenge, RegistryError> {
        let texts: Vec<&str> = response.headers(WWW_AUTHENTICATE).collect();
        challenge(texts.iter().copied()).ok_or_else(|| RegistryError::Challenge {
            host: self.host.clone(),
            challenge: excerpt(&texts.join("; ")),
        })
    }

    pub(super) async fn authenticate(&self, challenge: Challenge) -> Result<(), RegistryError> {
        let authorization = match challenge {
            Challenge::Basic => match (&self.credentials, &*self.lock()) {
                (Some(_), Authorization::Basic { .. }) => return Err(self.bad_credentials()),
                (Some(Credentials::Password { username, password }), _) => {
                    let (username, password) = (username.clone(), password.clone());
                    Authorization::Basic { username, password }
                }
                // An identity token cannot be used with Basic authentication.
                (Some(Credentials::IdentityToken(_)), _) => return Err(self.bad_credentials()),
                (None, _) => return Err(self.denied(String::new())),
            },
            Challenge::Bearer { realm, service, scope } => {
                Authorization::Bearer(self.token(&realm, service, scope).await?)
            }
        };
        *self.lock() = authorization;
        Ok(())
    }

    async fn token(
        &self,
        realm: &str,
        service: Option<String>,
        scope: Option<String>,
    ) -> Result<String, RegistryError> {
        let failed = |realm: &str, reason: &str| RegistryError::Token {
            host: self.host.clone(),
            realm: excerpt(realm),
            reason: reason.to_owned(),
        };
        let mut url = Url::parse(realm).map_err(|_| failed(realm, "invalid URL"))?;
        // Show only the origin, because the rest of the URL may contain secrets.
        let shown = origin(&url);
        let failed = |reason: &str| failed(&shown, reason);
        // Never send the credentials of an HTTPS registry over plain HTTP, except on loopback.
        let is_local = is_loopback(&self.host) && url.host_str().is_some_and(is_loopback);
        if url.scheme() != "https" && self.base.scheme() == "https" && !is_local {
            return Err(failed("it does not use TLS"));
        }
        let scopes = scope.map_or_else(|| self.scopes.clone(), |scope| vec![scope]);
        let scopes = scopes.into_iter().map(|scope| ("scope", scope));
        let params = scopes.chain(service.map(|service| ("service", service)));
        let response = match &self.credentials {
            Some(Credentials::IdentityToken(token)) => self.exchange(&url, token, params).await?,
            credentials => {
                url.query_pairs_mut().extend_pairs(params);
                let user = || match credentials {
                    Some(Credentials::Password { username, password }) => {
                        let (username, password) = (username.clone(), password.clone());
                        Authorization::Basic { username, password }
                    }
                    _ => Authorization::None,
                };
                self.send_with_retries(&url, user, &HttpRequest::default()).await?
            }
        };
        match response.status() {
            StatusCode::OK => {}
            // An invalid refresh token yields 400 Bad Request (RFC 6749, section 5.2).
            StatusCode::UNAUTHORIZED | StatusCode::BAD_REQUEST if self.credentials.is_some() => {
                return Err(self.bad_credentials());
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                return Err(self.denied(self.reason(response).await));
            }
            status => return Err(failed(&format!("HTTP status {}", status.as_u16()))),
        }
        let bytes = self.body(response, "a token", MAX_RESPONSE_BYTES).await?;
        // Do not quote the response, because it may contain secrets.
        let token = serde_json::from_slice(&bytes).ok().and_then(TokenResponse::into_token);
        token.ok_or_else(|| failed("the response contains no token"))
    }

    /// Exchanges an identity token for an access token (OAuth 2, RFC 6749, section 6).
    async fn exchange(
        &self,
        url: &Url,
        token: &str,
        params: impl Iterator<Item = (&'static str, String)>,
    ) -> Result<HttpResponse, RegistryError> {
        let mut form = Url::parse("form:").expect("the URL is valid");
        form.query_pairs_mut()
            .extend_pairs([("grant_type", "refresh_token"), ("client_id", "shoal")])
            .append_pair("refresh_token", token)
            .extend_pairs(params);
        let body = form.query().unwrap_or_default().to_owned().into();
        let headers = [(CONTENT_TYPE, "application/x-www-form-urlencoded".to_owned())];
        let request =
            HttpRequest { method: Method::POST, headers: &headers, body: Some(Body::Bytes(body)) };
        self.send_with_retries(url, || Authorization::None, &request).await
    }

    pub(super) fn bad_credentials(&self) -> RegistryError {
        RegistryError::BadCredentials { host: self.host.clone() }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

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
            authorization: Mutex::new(Authorization::None),
        };
        for (realm, word) in [
            ("http://127.0.0.1:1/token?key=SECRET", "it does not use TLS"),
            ("http://192.0.2.2/token?key=SECRET", "it does not use TLS"),
            ("https://127.0.0.1:1/token?key=SECRET", "this machine"),
            ("https://169.254.169.254/token?key=SECRET", "link-local"),
        ] {
            let challenge =
                Challenge::Bearer { realm: realm.to_owned(), service: None, scope: None };
            let error = session.authenticate(challenge).await.unwrap_err().to_string();
            assert!(error.contains(word) && !error.contains("SECRET"), "{realm}: {error}");
        }
    }
}
