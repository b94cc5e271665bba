//! Tests image signature enforcement.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::json;
use shoal_image::{Digest, ImageError, PublicKey, RegistryConfig};

use crate::image_fixtures::{INDEX, LayerCompression, MANIFEST, TestImage, image, layer};
use crate::mock_registry::{Fault, Server};
use crate::peer_fixture::Network;
use crate::{Store, reference, skip_without_root};

/// Generates a key pair and parses its public key from cosign's PEM format.
fn key() -> (EcdsaKeyPair, PublicKey) {
    let random = SystemRandom::new();
    let pair = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &random).unwrap();
    let pair =
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pair.as_ref(), &random).unwrap();
    let head = BASE64.decode("MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgA=").unwrap();
    let whole = BASE64.encode([&head, pair.public_key().as_ref()].concat());
    let pem = format!("-----BEGIN PUBLIC KEY-----\n{whole}\n-----END PUBLIC KEY-----\n");
    (pair, PublicKey::read(pem.as_bytes()).unwrap())
}

/// Uploads a cosign signature for an image to the registry.
fn sign(server: &Server, built: &TestImage, key: &EcdsaKeyPair) {
    let digest = built.digest();
    let signed = json!({"critical": {"image": {"docker-manifest-digest": digest.as_str()}}});
    let signed = signed.to_string().into_bytes();
    let signature = key.sign(&SystemRandom::new(), &signed).unwrap();
    let blob = Digest::of(&signed);
    server.put(&format!("app/blobs/{blob}"), "application/octet-stream", &signed);
    let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "layers": [{
        "mediaType": "application/vnd.dev.cosign.simplesigning.v1+json",
        "digest": blob.as_str(),
        "size": signed.len(),
        "annotations": {"dev.cosignproject.cosign/signature": BASE64.encode(signature.as_ref())},
    }]});
    let tag = format!("{}.sig", digest.as_str().replace(':', "-"));
    server.manifest("app", &tag, MANIFEST, manifest.to_string().as_bytes());
}

/// Uploads a Sigstore bundle for an image, and lists it as a referrer.
fn sign_with_bundle(server: &Server, built: &TestImage, key: &EcdsaKeyPair) {
    let (digest, kind) = (built.digest(), "application/vnd.in-toto+json");
    let statement = json!({
        "subject": [{"digest": {"sha256": digest.hex()}}],
        "predicateType": "https://sigstore.dev/cosign/sign/v1",
    });
    let statement = statement.to_string();
    let signed = format!("DSSEv1 {} {kind} {} {statement}", kind.len(), statement.len());
    let signature = key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();

    let bundle = json!({"dsseEnvelope": {
        "payload": BASE64.encode(statement),
        "payloadType": kind,
        "signatures": [{"sig": BASE64.encode(signature.as_ref())}],
    }});
    let bundle = bundle.to_string().into_bytes();
    server.put(&format!("app/blobs/{}", Digest::of(&bundle)), "application/json", &bundle);

    let manifest = json!({"layers": [{
        "mediaType": "application/vnd.dev.sigstore.bundle.v0.3+json",
        "digest": Digest::of(&bundle).as_str(),
        "size": bundle.len(),
    }]});
    let manifest = manifest.to_string().into_bytes();
    server.manifest("app", "bundle", MANIFEST, &manifest);
    let referrers = json!({"manifests": [{"digest": Digest::of(&manifest).as_str()}]});
    server.put(&format!("app/referrers/{digest}"), INDEX, referrers.to_string().as_bytes());
}

#[tokio::test]
async fn finds_bundle_if_the_signature_tag_is_forbidden() {
    if skip_without_root() {
        return;
    }
    let (server, (signing_key, public)) = (Server::start().await, key());
    let built = image(&[layer(&[("a", "1")], LayerCompression::Gzip)]);
    server.push("app", "1", &built);
    sign_with_bundle(&server, &built, &signing_key);

    let tag = format!("app/manifests/sha256-{}.sig", built.digest().hex());
    server.put(&tag, MANIFEST, b"{}");
    server.fault(&tag, Fault::Status(403));

    let mut config = RegistryConfig::default();
    config.signers.push((server.name("app").parse().unwrap(), vec![public]));
    Store::with(config).await.pull(&server.name("app:1")).await.unwrap();
}

#[tokio::test]
async fn rejects_image_without_required_signature() {
    if skip_without_root() {
        return;
    }
    let (server, (signing_key, public), (other, _)) = (Server::start().await, key(), key());
    let built = image(&[layer(&[("a", "1")], LayerCompression::Gzip)]);
    server.push("app", "1", &built);
    server.push("free", "1", &built);
    let mut config = RegistryConfig::default();
    config.signers.push((server.name("app").parse().unwrap(), vec![public]));
    let store = Store::with(config).await;
    for signer in [None, Some(&other)] {
        signer.into_iter().for_each(|key| sign(&server, &built, key));
        let error = store.pull(&server.name("app:1")).await.unwrap_err();
        assert!(matches!(error, ImageError::Unsigned { .. }), "{error}");
        let pinned = server.name(&format!("app@{}", built.digest()));
        assert!(store.pull(&pinned).await.is_err());
    }
    store.wait_for_cleanup(0, 0).await;
    sign(&server, &built, &signing_key);
    assert_eq!(store.pull(&server.name("app:1")).await.unwrap().id, built.id());
    assert!(
        store.pull(&server.name("free:1")).await.is_ok(),
        "no signature policy should apply to this repository"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn signatures_from_peers_are_verified_with_local_keys() {
    if skip_without_root() {
        return;
    }
    let (server, (signing_key, public), (_, other)) = (Server::start().await, key(), key());
    let network = Network::new();
    let built = image(&[layer(&[("a", "1")], LayerCompression::Gzip)]);
    server.push("app", "1", &built);
    sign(&server, &built, &signing_key);
    let requiring = |key: &PublicKey| {
        let mut config = RegistryConfig::default();
        config.signers.push((server.name("app").parse().unwrap(), vec![key.clone()]));
        config
    };
    let first = network.node_with(1, requiring(&public)).await;
    let second = network.node_with(2, requiring(&public)).await;
    let wrong_key_node = network.node_with(3, requiring(&other)).await;
    let name = reference(&server.name(&format!("app@{}", built.digest())));
    first.pull(&name).await.unwrap();
    network.announce(&first, &[built.digest()]);
    let address = server.address;
    drop(server);
    let is_down = || std::net::TcpStream::connect(address).is_err();
    crate::wait(is_down, || "the server did not stop".to_owned()).await;
    assert_eq!(second.pull(&name).await.unwrap(), built.id());
    let refused = wrong_key_node.pull(&name).await.unwrap_err();
    assert!(matches!(refused, ImageError::NoSignature { .. }), "{refused}");
}
