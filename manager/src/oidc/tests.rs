//! Logs in at stand-ins that behave as the providers' documentation and other clients' bug reports
//! describe. Sources of the form `OWNER/REPOSITORY#NUMBER` are GitHub issues.

use std::time::SystemTime;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::json;

use super::*;
use crate::alerts::webhook::stand_in::{self, Request};

const SECRET: &str = "a+b/c=";
const FLOW: Flow<'static> = Flow { key: b"key", secret: "1.2", redirect_uri: "https://shoal/back" };

/// The way in which a provider accepts the client secret.
#[derive(Clone, Copy, Default)]
enum ClientAuth {
    /// Only `client_secret_basic`.
    #[default]
    Basic,
    /// Both methods, but without percent-decoding the first.
    Undecoded,
    /// Only `client_secret_post`, although the metadata lists both.
    Post,
    Expired,
}

#[derive(Clone, Default)]
struct StandIn {
    client_auth: ClientAuth,
    /// Replaces parts of the metadata.
    metadata: Value,
    /// Replaces claims of the ID token.
    claims: Value,
    /// Replaces the UserInfo response.
    user_info: Option<(u16, String)>,
}

fn key_pair() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}

fn sign(claims: &Value) -> String {
    let parts = [&json!({ "alg": "EdDSA", "kid": "sig" }), claims];
    let message = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(key_pair().sign(message.as_bytes())))
}

/// Returns a key set whose signing key has no `alg`, as at Entra ID. It follows a key for
/// encryption, as at Keycloak.
fn keys() -> Value {
    let x = BASE64_URL_SAFE_NO_PAD.encode(key_pair().public_key());
    json!({ "keys": [
        { "kid": "enc", "kty": "RSA", "use": "enc", "alg": "RSA-OAEP", "n": "AQAB", "e": "AQAB" },
        { "kid": "sig", "kty": "OKP", "use": "sig", "crv": "Ed25519", "x": x },
    ] })
}

fn merge(mut object: Value, changes: &Value) -> Value {
    object.as_object_mut().unwrap().extend(changes.as_object().cloned().unwrap_or_default());
    object
}

fn id_token(issuer: &str, changes: &Value) -> String {
    let now = flow::unix_seconds(SystemTime::now());
    let claims = json!({
        "iss": issuer, "aud": "shoal", "sub": "7", "nonce": FLOW.nonce(), "iat": now, "exp": now + 600
    });
    sign(&merge(claims, changes))
}

fn settings(issuer: String) -> OidcProvider {
    OidcProvider { issuer, client_id: "shoal".to_owned(), ..OidcProvider::default() }
}

impl StandIn {
    fn accepts_client(&self, request: &Request) -> bool {
        let has_basic = |secret: &str| {
            let expected = format!("Basic {}", BASE64_STANDARD.encode(format!("shoal:{secret}")));
            request.headers.get("authorization") == Some(&expected)
        };
        let has_post = request.parameter("client_secret") == SECRET
            && !request.headers.contains_key("authorization");
        match self.client_auth {
            ClientAuth::Basic => has_basic("a%2Bb%2Fc%3D"),
            ClientAuth::Undecoded => has_basic(SECRET) || has_post,
            ClientAuth::Post => has_post,
            ClientAuth::Expired => false,
        }
    }

    fn respond(&self, request: &Request) -> (u16, String) {
        let origin = request.url.origin().ascii_serialization();
        // Authentik's issuers end with a slash.
        let issuer = format!("{origin}/shoal/");
        let document = match request.url.path() {
            "/shoal/.well-known/openid-configuration" => {
                let metadata = json!({
                    "issuer": issuer,
                    "authorization_endpoint": format!("{origin}/authorize"),
                    "token_endpoint": format!("{origin}/token"),
                    "userinfo_endpoint": format!("{origin}/userinfo"),
                    "jwks_uri": format!("{origin}/keys"),
                    "token_endpoint_auth_methods_supported":
                        ["client_secret_post", "client_secret_basic"],
                });
                merge(metadata, &self.metadata)
            }
            "/token" if self.accepts_client(request) => {
                json!({ "access_token": "access", "id_token": id_token(&issuer, &self.claims) })
            }
            "/token" => return (401, json!({ "error": "invalid_client" }).to_string()),
            "/keys" => keys(),
            "/userinfo" => {
                return self.user_info.clone().unwrap_or((200, json!({ "sub": "7" }).to_string()));
            }
            _ => return (404, String::new()),
        };
        (200, document.to_string())
    }

    /// Logs in with the issuer at `path`, and returns the number of documents with claims.
    async fn log_in(self, path: &str) -> Result<usize, ProviderError> {
        let origin = stand_in::serve(move |request| self.respond(request)).await;
        let settings = settings(format!("{origin}{path}"));
        let provider = Provider::discover(client("")?, &settings).await?;
        Ok(provider.claims(&FLOW, "code", SECRET).await?.len())
    }
}

#[track_caller]
fn check(case: &str, result: Result<usize, ProviderError>, expected: Result<usize, &str>) {
    match (result.map_err(|error| error.to_string()), expected) {
        (Err(error), Err(reason)) => assert!(error.contains(reason), "{case}: {error}"),
        (result, expected) => assert_eq!(result, expected.map_err(str::to_owned), "{case}"),
    }
}

#[tokio::test]
async fn login_works_with_each_reported_behavior() {
    let auth = |client_auth| StandIn { client_auth, ..StandIn::default() };
    let claims = |claims| StandIn { claims, ..StandIn::default() };
    let info = |status, body| StandIn { user_info: Some((status, body)), ..StandIn::default() };
    let graph_error = json!({ "error": { "code": "InvalidAuthenticationToken" } }).to_string();

    for (case, provider, expected) in [
        ("the specification", StandIn::default(), Ok(2)),
        ("undecoded secret, panva/openid-client#134", auth(ClientAuth::Undecoded), Ok(2)),
        ("client that is registered for the other method", auth(ClientAuth::Post), Ok(2)),
        ("expired secret", auth(ClientAuth::Expired), Err("has not expired")),
        ("several audiences", claims(json!({ "aud": ["shoal", "api"], "azp": "shoal" })), Ok(2)),
        ("Entra ID with an API scope, uptrace/uptrace#392", info(401, graph_error), Ok(1)),
        ("AD FS, outline/outline#5497", info(401, String::new()), Ok(1)),
        ("signed UserInfo", info(200, sign(&json!({ "sub": "7" }))), Ok(2)),
        (
            "signed UserInfo of another user",
            info(200, sign(&json!({ "sub": "8" }))),
            Err("another"),
        ),
        ("forged UserInfo", info(200, sign(&json!({ "sub": "7" })) + "A"), Err("other than JSON")),
        ("UserInfo outage", info(503, String::new()), Err("503")),
    ] {
        check(case, provider.log_in("/shoal/").await, expected);
    }
}

#[tokio::test]
async fn unusable_issuer_is_refused_with_the_remedy() {
    let any_tenant = json!({ "issuer": "https://login.microsoftonline.com/{tenantid}/v2.0" });
    let symmetric = json!({ "id_token_signing_alg_values_supported": ["HS256"] });
    for (path, metadata, remedy) in [
        ("/shoal", Value::Null, "/shoal/\"; if that is the right provider"),
        ("/shoal/.well-known/openid-configuration", Value::Null, "/shoal/\"; if that is"),
        ("/shoal/", any_tenant, "the ID of your directory"),
        ("/shoal/", symmetric, "give it a signing key"),
    ] {
        let provider = StandIn { metadata, ..StandIn::default() };
        check(path, provider.log_in(path).await, Err(remedy));
    }
}

#[test]
fn google_may_omit_the_scheme_of_its_issuer() {
    let google = settings("https://accounts.google.com".to_owned());
    let is_accepted = |issuer| {
        let token = id_token(issuer, &Value::Null);
        id_token::verify(&token, &keys(), &google, &FLOW.nonce()).is_ok()
    };
    let issuers = ["https://accounts.google.com", "accounts.google.com", "google.com"];
    assert_eq!(issuers.map(is_accepted), [true, true, false]);
}

#[test]
fn plain_http_is_limited_to_loopback_addresses() {
    let accepts = |url| [true, false].map(|http| parse_url("issuer", url, http).is_ok());
    assert_eq!(accepts("https://id.example.com/realm"), [true, true]);
    assert_eq!(accepts("http://[::1]:9000"), [true, false]);
    for url in ["http://127.0.0.1.example.com", "javascript:alert(1)", "https://a:b@c", ""] {
        assert_eq!(accepts(url), [false, false], "{url}");
    }
}
