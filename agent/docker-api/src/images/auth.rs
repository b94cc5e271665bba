//! Registry credentials in request headers, and `POST /auth`.

use std::collections::BTreeMap;

use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_proto::StatusExt as _;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{CheckLoginRequest, RegistryAuth};
use tonic::{Code, Status};

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Document;
use crate::response::Json;

/// Docker's credentials for one registry.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct AuthConfig {
    username: String,
    password: String,
    /// `USER:PASSWORD` in Base64, as in the client's configuration file.
    auth: String,
    server_address: String,
    identity_token: String,
    registry_token: String,
}

impl AuthConfig {
    /// Returns the credentials to use at `registry`, or `None` if they are empty.
    fn for_registry(self, registry: &str) -> Result<Option<RegistryAuth>> {
        if !self.registry_token.is_empty() {
            let alternative = "log in with a password or an identity token";
            return Err(ApiError::unsupported("the credential field registrytoken", alternative));
        }
        let pair = decode_base64(&self.auth).and_then(|pair| String::from_utf8(pair).ok());
        let (username, password) = match pair.as_deref().and_then(|pair| pair.split_once(':')) {
            Some((user, password)) if self.username.is_empty() => (user.into(), password.into()),
            _ => (self.username, self.password),
        };
        let (registry, identity_token) = (registry.to_owned(), self.identity_token);
        let auth = RegistryAuth { registry, username, password, identity_token };
        Ok((!auth.username.is_empty() || !auth.identity_token.is_empty()).then_some(auth))
    }
}

/// Decodes either Base64 alphabet, with or without padding. Clients use all four forms.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(text.trim_end_matches('=').replace('-', "+").replace('_', "/")).ok()
}

/// Decodes a header with Base64-encoded JSON. As in dockerd, an invalid header counts as absent.
fn decode_header<T: DeserializeOwned>(headers: &HeaderMap, name: &str) -> Option<T> {
    let json = decode_base64(headers.get(name)?.to_str().ok()?)?;
    Document::parse(&json).ok()?.decode().ok()
}

/// Returns the credentials in `X-Registry-Auth`, for the registry of `image`.
pub(crate) fn registry_auth(headers: &HeaderMap, image: &str) -> Result<Option<RegistryAuth>> {
    let config: AuthConfig = decode_header(headers, "x-registry-auth").unwrap_or_default();
    config.for_registry(image_name::split_registry(image).0)
}

/// Returns the credentials in `X-Registry-Config` by registry.
pub(crate) fn registry_auths(headers: &HeaderMap) -> BTreeMap<String, RegistryAuth> {
    let configs: BTreeMap<String, AuthConfig> =
        decode_header(headers, "x-registry-config").unwrap_or_default();
    let mut auths = BTreeMap::new();
    for (address, config) in configs {
        // Clients send all their credentials, so an unsupported entry must not fail the build.
        if let Ok(Some(auth)) = config.for_registry(image_name::registry(&address)) {
            // The CLI stores other tokens under Docker Hub's address with a longer path.
            auths.entry(auth.registry.clone()).or_insert(auth);
        }
    }
    auths
}

/// Returns whether a registry, rather than Shoal, denied a call.
pub(super) fn is_registry_denial(status: &Status) -> bool {
    status.code() == Code::PermissionDenied && status.error_info().is_none()
}

pub(super) async fn login(
    State(mut api): State<Api>,
    Json(config): Json<AuthConfig>,
) -> Result<Json<Value>> {
    let registry = image_name::registry(&config.server_address).to_owned();
    let registry_auth = config.for_registry(&registry)?;
    if registry_auth.is_none() {
        return Err(ApiError::bad_request("a username or an identity token is required"));
    }
    match api.client.images.check_login(CheckLoginRequest { registry_auth }).await {
        Ok(_) => Ok(Json(json!({ "Status": "Login Succeeded", "IdentityToken": "" }))),
        Err(status) if is_registry_denial(&status) => Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            format!("unauthorized: incorrect username or password for {registry}"),
        )),
        Err(status) => Err(status.into()),
    }
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::{STANDARD, URL_SAFE, URL_SAFE_NO_PAD};

    use super::*;

    fn auth(header: &str) -> Option<RegistryAuth> {
        let mut headers = HeaderMap::new();
        headers.insert("x-registry-auth", header.parse().unwrap());
        registry_auth(&headers, "host:5000/app").unwrap()
    }

    #[test]
    fn accepts_every_base64_form() {
        for engine in [STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD] {
            let auth = auth(&engine.encode(r#"{"username":"ann","Password":"???>>>"}"#)).unwrap();
            assert_eq!((&*auth.registry, &*auth.password), ("host:5000", "???>>>"));
        }
        assert_eq!(auth(&STANDARD.encode(r#"{"auth":"YTpiOmM="}"#)).unwrap().password, "b:c");
    }

    #[test]
    fn empty_or_invalid_credentials_are_anonymous() {
        for header in ["", "e30=", "bnVsbA==", "not base64"] {
            assert!(auth(header).is_none(), "{header}");
        }
    }
}
