//! Password and token authentication against Debian's `docker-registry` over TLS.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use serde_json::{Value, json};
use shoal_image::{Credentials, ImportOptions, RegistryCredentials};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::image_fixtures::tar;
use crate::real_registry::{Registry, skip_without_registry};
use crate::{Store, reference};

/// An htpasswd entry (bcrypt) for user `ann` with password `pass`.
const USERS: &str = "ann:$2b$05$abcdefghijklmnopqrstuuZFBUbfXoM8LFiPx8LYlO/sXZB/Cwk3K\n";

/// Asserts that push and pull succeed only with ann's password, and that errors never contain a
/// password.
async fn assert_requires_credentials(registry: &Registry) {
    let ann = |password: &str| {
        let (username, password) = ("ann".to_owned(), password.to_owned());
        RegistryCredentials::from_iter([(
            registry.host(),
            Credentials::Password { username, password },
        )])
    };
    let name = registry.name("app:1");
    let (own, other) =
        (Store::with(registry.client_config()).await, Store::with(registry.client_config()).await);
    let archive = tar(&[("a", "x")]);
    let image = own.store.import(&archive[..], ImportOptions::new(reference(&name))).await.unwrap();
    let push = async |logins: &RegistryCredentials| {
        own.store.push(&reference(&name), logins, |_| ()).await
    };
    push(&ann("pass")).await.unwrap();
    for bad_credentials in [RegistryCredentials::default(), ann("mistyped")] {
        let refused = [
            push(&bad_credentials).await.err(),
            other.pull_as(&name, &bad_credentials).await.err(),
        ];
        for message in
            refused.map(|error| error.expect("the request should be rejected").to_string())
        {
            assert!(message.contains("login") && !message.contains("mistyped"), "{message}");
        }
    }

    let mut fallback = ann("expired");
    let valid = Credentials::Password { username: "ann".to_owned(), password: "pass".to_owned() };
    fallback.push(&registry.host(), shoal_image::LoginSource::Cluster, valid);
    push(&fallback).await.unwrap();
    assert_eq!(other.pull_as(&name, &fallback).await.unwrap().id, image.id);
    assert_eq!(other.pull_as(&name, &ann("pass")).await.unwrap().id, image.id);
}

#[tokio::test]
async fn authenticates_with_password() {
    if skip_without_registry() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let users = dir.path().join("users");
    fs::write(&users, USERS).unwrap();
    let auth = format!("{{htpasswd: {{realm: test, path: {}}}}}", users.display());
    assert_requires_credentials(&Registry::start_with_auth(&auth).await).await;
}

/// Creates a token with full access to `app`, signed by the certificate in its `x5c` header
/// (distribution, "Token Authentication Implementation"; RFC 7515).
fn token(signer: &rcgen::CertifiedKey<rcgen::KeyPair>) -> String {
    let part = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let header = json!({"typ": "JWT", "alg": "ES256", "x5c": [STANDARD.encode(signer.cert.der())]});
    let now = jiff::Timestamp::now().as_second();
    let access = json!([{"type": "repository", "name": "app", "actions": ["pull", "push"]}]);
    let claims = json!({"iss": "test", "sub": "ann", "aud": "registry", "nbf": now - 60, "exp": now + 600, "access": access});
    let signed = format!("{}.{}", part(header), part(claims));
    let (random, key) = (SystemRandom::new(), signer.signing_key.serialize_der());
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &key, &random).unwrap();
    let signature = key.sign(&random, signed.as_bytes()).unwrap();
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

/// Runs a token service that issues `token` only to ann.
async fn serve(listener: TcpListener, token: String) {
    let ann = format!("Basic {}", STANDARD.encode("ann:pass"));
    while let Ok((client, _)) = listener.accept().await {
        let (mut lines, mut is_ann) = (BufReader::new(client).lines(), false);
        while let Some(line) =
            lines.next_line().await.ok().flatten().filter(|line| !line.is_empty())
        {
            is_ann |= line.ends_with(&ann);
        }
        let (status, body) = match is_ann {
            true => ("200 OK", json!({"token": token}).to_string()),
            false => ("401 Unauthorized", String::new()),
        };
        let head =
            format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}", body.len());
        // The client may have disconnected.
        let _ = lines.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await;
    }
}

#[tokio::test]
async fn authenticates_with_token_service() {
    if skip_without_registry() {
        return;
    }
    let signer = rcgen::generate_simple_self_signed(["tokens".to_owned()]).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let certificate = dir.path().join("tokens.crt");
    fs::write(&certificate, signer.cert.pem()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let auth = format!(
        "{{token: {{realm: 'http://localhost:{}/token', service: registry, issuer: test, rootcertbundle: {}}}}}",
        listener.local_addr().unwrap().port(),
        certificate.display()
    );
    tokio::spawn(serve(listener, token(&signer)));
    assert_requires_credentials(&Registry::start_with_auth(&auth).await).await;
}
