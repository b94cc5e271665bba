//! Signatures that cosign 2.6 has made.

use super::*;
use crate::oci::signature_policy::{Signers, keys};

const KEY: &str = "-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEl1ZJ95/hxRH8yhnB1q5iUm4apriO
Fi1HqsJDNas5qGRPjNsIvOvilUh+Cch5GJ2ymNW3El2prVc9HiUZrQIKPg==
-----END PUBLIC KEY-----";
const OTHER: &str = "-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEnQLLwj2FBADE1+WtFCD/6taRB5z7
jnJjlfS/yJ3ZMD/nBTJIDc4M+FIQ597B0azVqZtBcwXX0BkhkJSGAfGh0A==
-----END PUBLIC KEY-----";
const IMAGE: &str = "sha256:c52db4b6dcee8b9f1a1a2c7fc91dfd0f5e8875472541471957b1d078bcdd4d38";
const SIGNED: &str = r#"{"critical":{"identity":{"docker-reference":"127.0.0.1:5987/app"},"image":{"docker-manifest-digest":"sha256:c52db4b6dcee8b9f1a1a2c7fc91dfd0f5e8875472541471957b1d078bcdd4d38"},"type":"cosign container image signature"},"optional":null}"#;
const BY: &str = "MEQCIA8/P1Cy8WYGSwIUqCxCvj4lfiiJC36WcbequfdV/y+AAiB64EHVS+XminP7HG1WrUtn8YC3PhwdwOmPn35d9EFFmw==";
const IN_A_BUNDLE: &str = r#"{"mediaType":"application/vnd.dev.sigstore.bundle.v0.3+json", "verificationMaterial":{"publicKey":{"hint":"5iMkOZ1eFWE4xBMKlvc9U0YSE5QedkdbgQ9jU12AxzY="}}, "dsseEnvelope":{"payload":"eyJfdHlwZSI6Imh0dHBzOi8vaW4tdG90by5pby9TdGF0ZW1lbnQvdjEiLCAic3ViamVjdCI6W3siZGlnZXN0Ijp7InNoYTI1NiI6ImM1MmRiNGI2ZGNlZThiOWYxYTFhMmM3ZmM5MWRmZDBmNWU4ODc1NDcyNTQxNDcxOTU3YjFkMDc4YmNkZDRkMzgifSwgImFubm90YXRpb25zIjp7fX1dLCAicHJlZGljYXRlVHlwZSI6Imh0dHBzOi8vc2lnc3RvcmUuZGV2L2Nvc2lnbi9zaWduL3YxIn0=", "payloadType":"application/vnd.in-toto+json", "signatures":[{"sig":"MEYCIQDlrUnYCJXbouIB61aS0HgrQvVyZFi1ta2oNp/eP2QhygIhALwId9YpG1gXvJgDN01tM/1z5Gc5gmV7RQcmvOTTCaHN"}]}}"#;

fn key(pem: &str) -> PublicKey {
    PublicKey::read(pem.as_bytes()).unwrap()
}

#[test]
fn a_signature_is_of_one_key_and_one_image() {
    let image: Digest = IMAGE.parse().unwrap();
    assert!(is_about(SIGNED.as_bytes(), &image));
    assert!(!is_about(SIGNED.as_bytes(), &Digest::of(b"other")));
    assert!(key(KEY).has_signed(SIGNED.as_bytes(), BY));
    assert!(!key(OTHER).has_signed(SIGNED.as_bytes(), BY));
    assert!(!key(KEY).has_signed(&SIGNED.as_bytes()[1..], BY));
    assert!(!key(KEY).has_signed(SIGNED.as_bytes(), "?"));
}

#[test]
fn so_is_one_in_a_bundle() {
    let image: Digest = IMAGE.parse().unwrap();
    let is = |bundle: &str, image: &Digest, keys: &[&str]| {
        let keys: Vec<PublicKey> = keys.iter().map(|pem| key(pem)).collect();
        is_bundle(bundle.as_bytes(), image, &keys)
    };
    assert!(is(IN_A_BUNDLE, &image, &[OTHER, KEY]));
    assert!(!is(IN_A_BUNDLE, &image, &[OTHER]));
    assert!(!is(IN_A_BUNDLE, &Digest::of(b"other"), &[KEY]));
    let other_kind = IN_A_BUNDLE.replace("in-toto", "in-toto2");
    assert!(!is(&other_kind, &image, &[KEY]), "the kind is signed too");
    assert!(!is("{}", &image, &[KEY]));
}

#[test]
fn the_narrowest_scope_says_whose_signature_an_image_needs() {
    let signers: Signers = [
        ("registry.lan", vec![key(KEY)]),
        ("registry.lan/team", vec![key(OTHER)]),
        ("registry.lan/team/free", vec![]),
        ("nginx", vec![key(KEY)]),
        ("docker.io/team", vec![key(KEY)]),
        ("cluster", vec![key(KEY)]),
    ]
    .map(|(scope, keys)| (scope.parse().unwrap(), keys))
    .into();
    for (image, needed) in [
        ("registry.lan/app:1", Some(KEY)),
        ("registry.lan/team/app", Some(OTHER)),
        ("registry.lan/teams/app", Some(KEY)),
        ("registry.lan/team/free", None),
        ("nginx:1", Some(KEY)),
        ("docker.io/team/app", Some(KEY)),
        ("docker.io/other/app", None),
        ("cluster/app", Some(KEY)),
        ("other.lan/nginx", None),
    ] {
        let needed: Vec<PublicKey> = needed.into_iter().map(key).collect();
        assert_eq!(keys(&signers, &image.parse().unwrap()), needed, "{image}");
    }
}

#[test]
fn other_keys_are_refused() {
    let half = KEY.replace("MFkw", "MFkx");
    for wrong in ["", "key", &half, &KEY.replace("PUBLIC", "PRIVATE")] {
        assert!(PublicKey::read(wrong.as_bytes()).is_err(), "{wrong}");
    }
}
