//! Verifies ID tokens (OpenID Connect Core 1.0, section 3.1.3.7; RFC 7515 and RFC 7518).
//!
//! Keys come only from the provider's key set, never from the token's header, and only asymmetric
//! algorithms exist here (RFC 8725, section 3.1).

use std::time::SystemTime;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, VerificationAlgorithm};
use serde_json::Value;
use shoal_proto::v1::OidcProvider;

use super::ProviderError;
use super::flow::unix_seconds;

const MAX_CLOCK_SKEW_SECONDS: f64 = 60.0;
const MAX_SUBJECT_BYTES: usize = 255;
/// Maximum number of keys to try for a token that does not name its key.
const MAX_KEYS: usize = 16;
const GOOGLE_ISSUER: &str = "https://accounts.google.com";
/// The other value of `iss` that Google's OpenID Connect guide allows.
const GOOGLE_ALIAS: &str = "accounts.google.com";

#[derive(Clone, Copy)]
enum Algorithm {
    Rsa(&'static RsaParameters),
    /// An algorithm for the named elliptic curve.
    Curve(&'static str, &'static dyn VerificationAlgorithm),
}

impl Algorithm {
    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "RS256" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => Self::Curve("P-256", &signature::ECDSA_P256_SHA256_FIXED),
            "ES384" => Self::Curve("P-384", &signature::ECDSA_P384_SHA384_FIXED),
            "EdDSA" | "Ed25519" => Self::Curve("Ed25519", &signature::ED25519),
            _ => return None,
        })
    }

    /// Returns `Some` if the JSON Web Key `key` suits this algorithm and has signed `message`.
    fn verify(self, key: &Value, message: &[u8], proof: &[u8]) -> Option<()> {
        let part = |name: &str| decode(key[name].as_str()?.trim_end_matches('='));
        match (self, key["kty"].as_str()?) {
            (Self::Rsa(parameters), "RSA") => {
                // Some providers prepend a sign byte, which ring rejects.
                let n: Vec<u8> = part("n")?.into_iter().skip_while(|byte| *byte == 0).collect();
                RsaPublicKeyComponents { n, e: part("e")? }.verify(parameters, message, proof).ok()
            }
            (Self::Curve(curve, algorithm), kind @ ("EC" | "OKP")) if key["crv"] == curve => {
                let point = match kind {
                    // The uncompressed form of SEC 1, section 2.3.3.
                    "EC" => [vec![4], part("x")?, part("y")?].concat(),
                    _ => part("x")?,
                };
                signature::UnparsedPublicKey::new(algorithm, point).verify(message, proof).ok()
            }
            _ => None,
        }
    }
}

/// Returns whether tokens can be signed with the algorithm `name`.
pub(super) fn is_accepted_algorithm(name: &Value) -> bool {
    name.as_str().and_then(Algorithm::from_name).is_some()
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text).ok()
}

fn require(holds: bool, problem: &'static str) -> Result<(), ProviderError> {
    holds.then_some(()).ok_or(ProviderError::Identity(problem))
}

/// Returns the payload of a token that one of `keys` has signed.
pub(super) fn signed_claims(token: &str, keys: &Value) -> Result<Value, ProviderError> {
    let json = |text: &str| serde_json::from_slice::<Value>(&decode(text)?).ok();
    let parts = token.rsplit_once('.').and_then(|(message, proof)| {
        let (header, claims) = message.split_once('.')?;
        Some((message, json(header)?, json(claims)?, decode(proof)?))
    });
    let (message, header, claims, proof) =
        parts.ok_or(ProviderError::Identity("the ID token is missing, malformed or encrypted"))?;
    require(header["crit"].is_null(), "the ID token needs an unsupported extension")?;
    let algorithm = header["alg"].as_str().and_then(Algorithm::from_name).ok_or(
        ProviderError::Identity("the signing algorithm is not accepted; select RS256 or ES256"),
    )?;

    let candidates = keys["keys"].as_array().into_iter().flatten().filter(|key| {
        (header["kid"].is_null() || key["kid"] == header["kid"])
            && (key["alg"].is_null() || key["alg"] == header["alg"])
            && (key["use"].is_null() || key["use"] == "sig")
    });
    let signed =
        candidates.take(MAX_KEYS).find_map(|key| algorithm.verify(key, message.as_bytes(), &proof));
    require(signed.is_some(), "the signature matches none of the provider's keys")?;
    Ok(claims)
}

/// Returns the claims of an ID token that `provider` has issued to Shoal for the login with `nonce`.
pub(super) fn verify(
    token: &str,
    keys: &Value,
    provider: &OidcProvider,
    nonce: &str,
    now: SystemTime,
) -> Result<Value, ProviderError> {
    let claims = signed_claims(token, keys)?;

    let is_google_alias = provider.issuer == GOOGLE_ISSUER && claims["iss"] == GOOGLE_ALIAS;
    require(claims["iss"] == provider.issuer || is_google_alias, "the issuer is wrong")?;

    let client = provider.client_id.as_str();
    let audience = &claims["aud"];
    let party = &claims["azp"];
    let audiences = audience.as_array().map_or(std::slice::from_ref(audience), Vec::as_slice);
    let is_for_client = audiences.iter().any(|candidate| *candidate == client)
        && (*party == client || (party.is_null() && audiences.len() == 1));
    require(is_for_client, "the audience is another client")?;

    let seconds_until =
        |name: &str| claims[name].as_f64().map(|time| time - unix_seconds(now) as f64);
    let is_current = seconds_until("exp").is_some_and(|seconds| seconds > -MAX_CLOCK_SKEW_SECONDS)
        && seconds_until("iat").is_some_and(|seconds| seconds < MAX_CLOCK_SKEW_SECONDS)
        && seconds_until("nbf").is_none_or(|seconds| seconds < MAX_CLOCK_SKEW_SECONDS);
    require(is_current, "the ID token has expired or is not valid yet; check the clocks")?;

    require(claims["nonce"] == nonce, "the nonce belongs to another login")?;
    let subject = claims["sub"].as_str().unwrap_or_default();
    require(
        (1..=MAX_SUBJECT_BYTES).contains(&subject.len()),
        "the subject is missing or too long",
    )?;
    Ok(claims)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
    use serde_json::json;

    use super::*;

    fn encode(bytes: impl AsRef<[u8]>) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Signs a valid token, with the value at `part` and `name` replaced, and verifies it.
    fn verify_with(part: &str, name: &str, value: Value) -> Result<Value, ProviderError> {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).unwrap();
        let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
        let mut all = json!({
            "key": { "kty": "EC", "crv": "P-256", "kid": "1", "x": encode(x), "y": encode(y) },
            "header": { "alg": "ES256", "kid": "1" },
            "claims": {
                "iss": "https://id", "aud": "shoal", "sub": "7", "nonce": "n", "iat": 990, "exp": 1100
            },
        });
        let message = |all: &Value| ["header", "claims"].map(|key| encode(all[key].to_string()));
        all[part][name] = value.clone();
        let proof = pair.sign(&random, message(&all).join(".").as_bytes()).unwrap();
        if part == "forged" {
            all["claims"][name] = value;
        }
        let token = format!("{}.{}", message(&all).join("."), encode(proof));
        let (issuer, client_id) = ("https://id".to_owned(), "shoal".to_owned());
        let provider = OidcProvider { issuer, client_id, ..OidcProvider::default() };
        let now = UNIX_EPOCH + Duration::from_secs(1000);
        verify(&token, &json!({ "keys": [all["key"]] }), &provider, "n", now)
    }

    #[test]
    fn each_wrong_value_is_rejected_for_its_own_reason() {
        assert_eq!(verify_with("claims", "aud", json!(["shoal"])).unwrap()["sub"], "7");
        assert!(verify_with("header", "kid", Value::Null).is_ok());
        for (part, name, value, reason) in [
            ("forged", "sub", json!("1"), "signature"),
            ("header", "alg", json!("none"), "algorithm"),
            ("header", "alg", json!("HS256"), "algorithm"),
            ("header", "alg", json!("RS256"), "signature"),
            ("header", "kid", json!("2"), "signature"),
            ("header", "crit", json!(["b64"]), "extension"),
            ("key", "use", json!("enc"), "signature"),
            ("key", "alg", json!("ES384"), "signature"),
            ("claims", "iss", json!("https://id/"), "issuer"),
            ("claims", "iss", json!(GOOGLE_ALIAS), "issuer"),
            ("claims", "aud", json!("wiki"), "audience"),
            ("claims", "aud", json!(["shoal", "wiki"]), "audience"),
            ("claims", "azp", json!("wiki"), "audience"),
            ("claims", "exp", json!(900), "expired"),
            ("claims", "exp", Value::Null, "expired"),
            ("claims", "nbf", json!(1090), "not valid yet"),
            ("claims", "nonce", Value::Null, "nonce"),
            ("claims", "sub", json!(""), "subject"),
        ] {
            let error = verify_with(part, name, value).unwrap_err().to_string();
            assert!(error.contains(reason), "{part} {name}: {error}");
        }
    }
}
