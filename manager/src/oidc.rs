//! The client side of an OpenID Connect login: the authorization code flow with PKCE.
//!
//! Only logins contact the provider, and nothing is cached, so a rotation of its keys applies at
//! once. [`shoal_core::access::oidc`] decides what a verified user may do.

mod flow;
mod id_token;
mod ring_provider;

use std::error::Error;
use std::net::IpAddr;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::ACCEPT;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, ClientBuilder, RequestBuilder, StatusCode, Url};
use serde_json::Value;
use shoal_core::ingress::dashboard::public_url;
use shoal_core::store::Store;
use shoal_proto::v1::OidcProvider;
use tonic::Status;

pub(crate) use self::flow::Flow;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_RESPONSE_BYTES: usize = 256 << 10;
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
/// Stands for the tenant in the issuer of Entra ID's `common` and `organizations` endpoints.
const TENANT_PLACEHOLDER: &str = "{tenantid}";
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug, thiserror::Error)]
pub(crate) enum ProviderError {
    #[error("invalid {name} {url:?}: expected an https:// URL")]
    Url { name: &'static str, url: String },
    #[error("invalid CA certificates for the login provider: expected PEM")]
    Ca,
    #[error("cannot reach the login provider at {url}: {cause}")]
    Unreachable { url: String, cause: String },
    #[error("the login provider at {url} responded with {problem}")]
    Response { url: String, problem: String },
    #[error("the provider calls itself {0:?}; if that is the right provider, use it as the issuer")]
    Issuer(String),
    #[error(
        "this issuer stands for all Entra ID tenants; use \
         https://login.microsoftonline.com/TENANT_ID/v2.0 with the ID of your directory"
    )]
    AnyTenant,
    #[error(
        "the provider signs ID tokens with no accepted algorithm; give it a signing key for RS256 \
         or ES256"
    )]
    Algorithm,
    #[error(
        "the login provider rejected this cluster's credentials; an admin must check the client \
         ID, and that the client secret is right and has not expired"
    )]
    Client,
    #[error("this login has expired, or was started in another browser; log in again")]
    State,
    #[error("the login provider sent an invalid identity: {0}")]
    Identity(&'static str),
}

impl From<ProviderError> for Status {
    fn from(error: ProviderError) -> Self {
        match error {
            ProviderError::Url { .. }
            | ProviderError::Ca
            | ProviderError::Issuer(_)
            | ProviderError::AnyTenant
            | ProviderError::Algorithm => Self::invalid_argument(error.to_string()),
            // `Unavailable` would make clients try another manager.
            ProviderError::Unreachable { .. }
            | ProviderError::Response { .. }
            | ProviderError::Client => Self::failed_precondition(error.to_string()),
            ProviderError::State | ProviderError::Identity(_) => {
                Self::unauthenticated(error.to_string())
            }
        }
    }
}

/// A provider whose discovery document has been read.
pub(crate) struct Provider<'a> {
    settings: &'a OidcProvider,
    client: Client,
    metadata: Value,
}

/// Parses an HTTPS URL. With `allows_http`, also accepts plain HTTP to a loopback address.
fn parse_url(name: &'static str, text: &str, allows_http: bool) -> Result<Url, ProviderError> {
    let is_secure = |url: &Url| {
        let address = url.host_str().unwrap_or_default().trim_matches(['[', ']']).parse::<IpAddr>();
        url.scheme() == "https"
            || (allows_http && url.scheme() == "http" && address.is_ok_and(|ip| ip.is_loopback()))
    };
    let url = Url::parse(text).ok().filter(|url| is_secure(url) && url.password().is_none());
    url.ok_or_else(|| ProviderError::Url { name, url: format!("{text:.200}") })
}

/// Returns an HTTP client that trusts the host's root CAs and those in `ca_pem`.
pub(crate) fn client(ca_pem: &str) -> Result<Client, ProviderError> {
    let roots = Certificate::from_pem_bundle(ca_pem.as_bytes()).ok();
    // Text that contains no certificate is an error, unless it is blank.
    let roots = roots.filter(|roots| !roots.is_empty() || ca_pem.trim().is_empty());
    // A redirect could take the client secret elsewhere.
    let builder = Client::builder().timeout(REQUEST_TIMEOUT).redirect(Policy::none());
    let builder = builder.pool_max_idle_per_host(0);
    let builder = builder.user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION")));
    let roots = roots.ok_or(ProviderError::Ca)?.into_iter();
    roots.fold(builder, ClientBuilder::add_root_certificate).build().map_err(|_| ProviderError::Ca)
}

/// Returns the only origin to which the provider may return users. A request's `Host` header could
/// name any site that the provider accepts, such as a former domain of the dashboard.
pub(crate) fn dashboard_origin(store: &Store) -> Result<String, Status> {
    let url = public_url(store).and_then(|url| Url::parse(&url).ok());
    url.map(|url| url.origin().ascii_serialization()).ok_or_else(|| {
        Status::failed_precondition(
            "single sign-on needs the dashboard's URL; publish the dashboard (\"ctl dashboard \
             publish HOST\"), or for the API port run \"ctl cluster update --dashboard-url \
             https://HOST:PORT\"",
        )
    })
}

/// Returns the name on the login button.
pub(crate) fn display_name(settings: &OidcProvider) -> String {
    match settings.display_name.as_str() {
        // The host in `https://HOST/PATH`.
        "" => settings.issuer.split('/').nth(2).unwrap_or_default().to_owned(),
        name => name.to_owned(),
    }
}

/// Sends a request to `url`, and returns the JSON object in the response.
async fn fetch(url: &Url, request: RequestBuilder) -> Result<Value, ProviderError> {
    let (status, body) = send(url, request).await?;
    parse_response(url, status, &body)
}

/// Sends a request to `url`, and returns the status and the body of the response.
async fn send(url: &Url, request: RequestBuilder) -> Result<(StatusCode, Vec<u8>), ProviderError> {
    let unreachable = |error: reqwest::Error| {
        let mut cause: &dyn Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        ProviderError::Unreachable { url: url.to_string(), cause: cause.to_string() }
    };

    let request = request.header(ACCEPT, "application/json");
    let mut response = request.send().await.map_err(unreachable)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_RESPONSE_BYTES {
            let problem = format!("more than {MAX_RESPONSE_BYTES} bytes");
            return Err(ProviderError::Response { url: url.to_string(), problem });
        }
    }
    Ok((response.status(), body))
}

/// Returns the JSON object in a successful response.
fn parse_response(url: &Url, status: StatusCode, body: &[u8]) -> Result<Value, ProviderError> {
    let document: Value = serde_json::from_slice(body).unwrap_or_default();
    let problem = match document["error"].as_str() {
        Some("invalid_client" | "unauthorized_client") => return Err(ProviderError::Client),
        Some(code) => format!("the error {:?}", format!("{code:.64}")),
        None if !status.is_success() => status.to_string(),
        None if !document.is_object() => "something other than JSON".to_owned(),
        None => return Ok(document),
    };
    Err(ProviderError::Response { url: url.to_string(), problem })
}

impl<'a> Provider<'a> {
    /// Reads the provider's metadata (OpenID Connect Discovery 1.0, section 4).
    pub(crate) async fn discover(
        client: Client,
        settings: &'a OidcProvider,
    ) -> Result<Self, ProviderError> {
        let allows_http = true;
        let mut url = parse_url("issuer", &settings.issuer, allows_http)?;
        // Providers often show the URL of the metadata. The error below then names the issuer.
        let base = url.path().trim_end_matches('/').trim_end_matches(DISCOVERY_PATH);
        let path = format!("{base}{DISCOVERY_PATH}");
        url.set_path(&path);
        let metadata = fetch(&url, client.get(url.clone())).await?;

        let issuer = metadata["issuer"].as_str().unwrap_or_default();
        if issuer.contains(TENANT_PLACEHOLDER) {
            return Err(ProviderError::AnyTenant);
        }
        if issuer != settings.issuer {
            return Err(ProviderError::Issuer(format!("{issuer:.200}")));
        }

        // Without a signing key, Authentik offers only HS256.
        let algorithms = metadata["id_token_signing_alg_values_supported"].as_array();
        if algorithms.is_some_and(|names| !names.iter().any(id_token::is_accepted_algorithm)) {
            return Err(ProviderError::Algorithm);
        }

        let provider = Self { settings, client, metadata };
        for name in ["authorization_endpoint", "token_endpoint", "jwks_uri"] {
            // Fails if the endpoint is missing or insecure.
            provider.endpoint(name)?;
        }
        Ok(provider)
    }

    /// Returns the URL of an endpoint. Plain HTTP to a loopback address is accepted only if the
    /// issuer uses it too.
    fn endpoint(&self, name: &'static str) -> Result<Url, ProviderError> {
        let allows_http = self.settings.issuer.starts_with("http:");
        parse_url(name, self.metadata[name].as_str().unwrap_or_default(), allows_http)
    }

    /// Returns whether the metadata's list `name` contains `value`, or `None` without the list.
    fn supports(&self, name: &str, value: &str) -> Option<bool> {
        Some(self.metadata[name].as_array()?.iter().any(|item| item.as_str() == Some(value)))
    }

    /// Returns the URL at which the user logs in.
    pub(crate) fn authorization_url(&self, flow: &Flow<'_>) -> Result<Url, ProviderError> {
        let mut scopes = vec!["openid", "profile", "email"];
        scopes.retain(|scope| {
            *scope == "openid" || self.supports("scopes_supported", scope) != Some(false)
        });
        // Several providers send the groups only on request, and others reject that scope.
        let mut conditions = self.settings.rules.iter().flat_map(|rule| &rule.claims);
        if conditions.any(|condition| condition.starts_with("groups="))
            && self.supports("scopes_supported", "groups") == Some(true)
        {
            scopes.push("groups");
        }
        for scope in &self.settings.scopes {
            if !scopes.contains(&scope.as_str()) {
                scopes.push(scope);
            }
        }

        let mut url = self.endpoint("authorization_endpoint")?;
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.settings.client_id)
            .append_pair("redirect_uri", flow.redirect_uri)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("state", &flow.state())
            .append_pair("nonce", &flow.nonce())
            .append_pair("code_challenge", &flow.code_challenge())
            .append_pair("code_challenge_method", "S256");
        Ok(url)
    }

    /// Exchanges an authorization code. Returns the claims of the verified ID token, followed by
    /// those of the UserInfo endpoint if it is available.
    pub(crate) async fn claims(
        &self,
        flow: &Flow<'_>,
        code: &str,
        client_secret: &str,
    ) -> Result<Vec<Value>, ProviderError> {
        let tokens = self.exchange(flow, code, client_secret).await?;
        let url = self.endpoint("jwks_uri")?;
        let keys = fetch(&url, self.client.get(url.clone())).await?;
        let token = tokens["id_token"].as_str().unwrap_or_default();
        let claims = id_token::verify(token, &keys, self.settings, &flow.nonce())?;

        let access_token = tokens["access_token"].as_str().unwrap_or_default();
        let Some(info) = self.user_info(access_token, &keys).await? else {
            return Ok(vec![claims]);
        };
        if info["sub"] != claims["sub"] {
            return Err(ProviderError::Identity("the UserInfo response is about another user"));
        }
        Ok(vec![claims, info])
    }

    /// Returns whether the provider has a UserInfo endpoint.
    pub(crate) fn has_user_info(&self) -> bool {
        !self.metadata["userinfo_endpoint"].is_null()
    }

    /// Calls the UserInfo endpoint (OpenID Connect Core 1.0, section 5.3). Returns `None` if the
    /// provider has none, or if the access token is not valid there.
    ///
    /// Entra ID and AD FS issue each access token for one API, which the scopes select. Fewer claims
    /// never give more access. An outage is still an error, because a user who matches no rule is
    /// removed.
    async fn user_info(
        &self,
        access_token: &str,
        keys: &Value,
    ) -> Result<Option<Value>, ProviderError> {
        if !self.has_user_info() {
            return Ok(None);
        }
        let url = self.endpoint("userinfo_endpoint")?;
        let request = self.client.get(url.clone()).bearer_auth(access_token);
        let (status, body) = send(&url, request).await?;

        if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            tracing::warn!(%url, %status, "the UserInfo endpoint refused; using only the ID token");
            return Ok(None);
        }
        // A client can be registered for signed responses.
        let signed = id_token::signed_claims(String::from_utf8_lossy(&body).trim(), keys);
        match signed {
            Ok(claims) if status.is_success() => Ok(Some(claims)),
            _ => parse_response(&url, status, &body).map(Some),
        }
    }

    /// Calls the token endpoint (RFC 6749, sections 2.3.1 and 4.1.3).
    ///
    /// The secret goes into the body if the provider rejects basic authentication. The metadata does
    /// not say which method this client is registered for, and some providers do not decode the
    /// percent-encoding that basic authentication requires.
    async fn exchange(
        &self,
        flow: &Flow<'_>,
        code: &str,
        secret: &str,
    ) -> Result<Value, ProviderError> {
        let url = self.endpoint("token_endpoint")?;
        let verifier = flow.code_verifier();
        let id = self.settings.client_id.as_str();
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", flow.redirect_uri),
            ("code_verifier", verifier.as_str()),
        ];
        let offers = |method| self.supports("token_endpoint_auth_methods_supported", method);

        if !secret.is_empty() && offers("client_secret_basic") != Some(false) {
            let [user, password] = [id, secret].map(|text| utf8_percent_encode(text, RESERVED));
            let request = self.client.post(url.clone()).basic_auth(user, Some(password));
            match fetch(&url, request.form(&form)).await {
                // Try again below, with the secret in the body.
                Err(ProviderError::Client) if offers("client_secret_post") != Some(false) => {}
                result => return result,
            }
        }

        form.push(("client_id", id));
        if !secret.is_empty() {
            form.push(("client_secret", secret));
        }
        fetch(&url, self.client.post(url.clone()).form(&form)).await
    }
}

#[cfg(test)]
mod tests;
