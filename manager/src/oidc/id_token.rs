//! Verifies ID tokens (OpenID Connect Core 1.0, section 3.1.3.7).
//!
//! `jsonwebtoken` parses a token and checks its signature, `iss`, `aud`, `exp` and `nbf`. This module
//! selects the key and adds the rules of OpenID Connect. Keys come only from the provider's key set,
//! never from the token's header.

use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::{Algorithm, DecodingKey, Header, Validation};
use serde_json::Value;
use shoal_proto::v1::OidcProvider;

use super::{ProviderError, ring_provider};

const MAX_CLOCK_SKEW_SECONDS: u64 = 60;
const MAX_SUBJECT_BYTES: usize = 255;
/// Maximum number of keys to try for a token that does not name its key.
const MAX_KEYS: usize = 16;
const GOOGLE_ISSUER: &str = "https://accounts.google.com";
/// The other value of `iss` that Google's OpenID Connect guide allows.
const GOOGLE_ALIAS: &str = "accounts.google.com";

const MALFORMED: &str = "the ID token is missing, malformed or encrypted";
const WRONG_ALGORITHM: &str = "the signing algorithm is not accepted; select RS256 or ES256";
const WRONG_ISSUER: &str = "the issuer is wrong";
const WRONG_AUDIENCE: &str = "the audience is another client";
const NOT_CURRENT: &str = "the ID token has expired or is not valid yet; check the clocks";

/// Returns whether tokens can be signed with the algorithm `name`.
pub(super) fn is_accepted_algorithm(name: &Value) -> bool {
    parse_algorithm(name).is_some_and(ring_provider::supports)
}

/// Returns the claims of an ID token that `provider` has issued to Shoal for the login with `nonce`.
pub(super) fn verify(
    token: &str,
    keys: &Value,
    provider: &OidcProvider,
    nonce: &str,
) -> Result<Value, ProviderError> {
    let header = parse_header(token)?;
    let claims = decode(token, &header, keys, &id_token_validation(header.alg, provider))?;

    // `jsonwebtoken` also accepts a list that contains the issuer.
    require(claims["iss"].is_string(), WRONG_ISSUER)?;

    let has_one_audience = claims["aud"].as_array().is_none_or(|audiences| audiences.len() == 1);
    let is_for_client = match &claims["azp"] {
        Value::Null => has_one_audience,
        party => *party == provider.client_id,
    };
    require(is_for_client, WRONG_AUDIENCE)?;

    let latest = jsonwebtoken::get_current_timestamp() + MAX_CLOCK_SKEW_SECONDS;
    require(claims["iat"].as_f64().is_some_and(|issued| issued < latest as f64), NOT_CURRENT)?;
    require(claims["nonce"] == nonce, "the nonce belongs to another login")?;

    let subject = claims["sub"].as_str().unwrap_or_default();
    let has_subject = (1..=MAX_SUBJECT_BYTES).contains(&subject.len());
    require(has_subject, "the subject is missing or too long")?;
    Ok(claims)
}

/// Returns the payload of a token that one of `keys` has signed, without checking any claim.
pub(super) fn signed_claims(token: &str, keys: &Value) -> Result<Value, ProviderError> {
    let header = parse_header(token)?;

    let mut validation = Validation::new(header.alg);
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    validation.validate_aud = false;
    decode(token, &header, keys, &validation)
}

fn id_token_validation(algorithm: Algorithm, provider: &OidcProvider) -> Validation {
    let mut validation = Validation::new(algorithm);
    validation.set_required_spec_claims(&["iss", "aud", "exp"]);
    validation.set_audience(&[&provider.client_id]);
    match provider.issuer.as_str() {
        GOOGLE_ISSUER => validation.set_issuer(&[GOOGLE_ISSUER, GOOGLE_ALIAS]),
        issuer => validation.set_issuer(&[issuer]),
    }
    validation.validate_nbf = true;
    validation.leeway = MAX_CLOCK_SKEW_SECONDS;
    validation
}

/// Returns the unverified header of a token, if its algorithm is accepted.
fn parse_header(token: &str) -> Result<Header, ProviderError> {
    let header = jsonwebtoken::decode_header(token).map_err(|error| match error.kind() {
        // An unknown algorithm, such as `none`, is valid JSON that does not fit `Header`.
        ErrorKind::Json(cause) if cause.is_data() => ProviderError::Identity(WRONG_ALGORITHM),
        _ => ProviderError::Identity(MALFORMED),
    })?;
    require(header.crit.is_none(), "the ID token needs an unsupported extension")?;
    require(ring_provider::supports(header.alg), WRONG_ALGORITHM)?;
    Ok(header)
}

/// Returns the claims of a token that one of `keys` has signed and that passes `validation`.
fn decode(
    token: &str,
    header: &Header,
    keys: &Value,
    validation: &Validation,
) -> Result<Value, ProviderError> {
    ring_provider::install();

    let keys = keys["keys"].as_array().into_iter().flatten();
    let candidates = keys.filter(|key| is_candidate(key, header)).take(MAX_KEYS);
    for key in candidates.filter_map(|key| decoding_key(key, header.alg)) {
        match jsonwebtoken::decode(token, &key, validation) {
            Ok(decoded) => return Ok(decoded.claims),
            Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => {}
            Err(error) => return Err(ProviderError::Identity(describe(&error))),
        }
    }
    Err(ProviderError::Identity("the signature matches none of the provider's keys"))
}

/// Returns whether the ID, algorithm and use of the JSON Web Key `key` fit a token with `header`.
fn is_candidate(key: &Value, header: &Header) -> bool {
    let has_id = header.kid.as_ref().is_none_or(|id| key["kid"] == *id);
    let has_algorithm = key["alg"].is_null() || parse_algorithm(&key["alg"]) == Some(header.alg);
    let is_for_signatures = key["use"].is_null() || key["use"] == "sig";
    has_id && has_algorithm && is_for_signatures
}

/// Converts a JSON Web Key, if its type and curve suit `algorithm`.
///
/// Unlike [`DecodingKey::from_jwk`], this checks the curve and accepts padded Base64.
fn decoding_key(key: &Value, algorithm: Algorithm) -> Option<DecodingKey> {
    let part = |name: &str| key[name].as_str().map(|text| text.trim_end_matches('='));
    let converted = match (algorithm, key["kty"].as_str()?, key["crv"].as_str()) {
        (Algorithm::ES256, "EC", Some("P-256")) | (Algorithm::ES384, "EC", Some("P-384")) => {
            DecodingKey::from_ec_components(part("x")?, part("y")?)
        }
        (Algorithm::EdDSA, "OKP", Some("Ed25519")) => DecodingKey::from_ed_components(part("x")?),
        (_, "RSA", _) => DecodingKey::from_rsa_components(part("n")?, part("e")?),
        _ => return None,
    };
    converted.ok().filter(|key| key.family() == algorithm.family())
}

/// Returns the explanation for users of why `jsonwebtoken` refused a token.
fn describe(error: &Error) -> &'static str {
    match error.kind() {
        ErrorKind::InvalidIssuer => WRONG_ISSUER,
        ErrorKind::InvalidAudience => WRONG_AUDIENCE,
        ErrorKind::ExpiredSignature | ErrorKind::ImmatureSignature => NOT_CURRENT,
        ErrorKind::MissingRequiredClaim(claim) | ErrorKind::InvalidClaimFormat(claim) => {
            match claim.as_str() {
                "iss" => WRONG_ISSUER,
                "aud" => WRONG_AUDIENCE,
                "exp" | "nbf" => NOT_CURRENT,
                _ => MALFORMED,
            }
        }
        _ => MALFORMED,
    }
}

fn parse_algorithm(name: &Value) -> Option<Algorithm> {
    name.as_str()?.parse().ok()
}

fn require(holds: bool, problem: &'static str) -> Result<(), ProviderError> {
    holds.then_some(()).ok_or(ProviderError::Identity(problem))
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
    use jsonwebtoken::get_current_timestamp;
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
        let now = get_current_timestamp();
        let mut all = json!({
            "key": { "kty": "EC", "crv": "P-256", "kid": "1", "x": encode(x), "y": encode(y) },
            "header": { "alg": "ES256", "kid": "1" },
            "claims": {
                "iss": "https://id", "aud": "shoal", "sub": "7", "nonce": "n",
                "iat": now - 10, "exp": now + 100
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
        verify(&token, &json!({ "keys": [all["key"]] }), &provider, "n")
    }

    #[test]
    fn each_wrong_value_is_rejected_for_its_own_reason() {
        assert_eq!(verify_with("claims", "aud", json!(["shoal"])).unwrap()["sub"], "7");
        assert!(verify_with("header", "kid", Value::Null).is_ok());

        let now = get_current_timestamp();
        for (part, name, value, reason) in [
            ("forged", "sub", json!("1"), "signature"),
            ("header", "alg", json!("none"), "algorithm"),
            ("header", "alg", json!("HS256"), "algorithm"),
            ("header", "alg", json!("RS256"), "signature"),
            ("header", "kid", json!("2"), "signature"),
            ("header", "crit", json!(["b64"]), "extension"),
            ("key", "use", json!("enc"), "signature"),
            ("key", "crv", json!("P-384"), "signature"),
            ("key", "alg", json!("ES384"), "signature"),
            ("claims", "iss", json!("https://id/"), "issuer"),
            ("claims", "iss", json!(GOOGLE_ALIAS), "issuer"),
            ("claims", "iss", json!(["https://id"]), "issuer"),
            ("claims", "iss", Value::Null, "issuer"),
            ("claims", "aud", Value::Null, "audience"),
            ("claims", "aud", json!([]), "audience"),
            ("claims", "aud", json!("wiki"), "audience"),
            ("claims", "aud", json!(["shoal", "wiki"]), "audience"),
            ("claims", "azp", json!("wiki"), "audience"),
            ("claims", "exp", json!(now - 100), "expired"),
            ("claims", "exp", Value::Null, "expired"),
            ("claims", "nbf", json!(now + 90), "not valid yet"),
            ("claims", "nbf", json!("99999999999"), "not valid yet"),
            ("claims", "iat", json!(now + 90), "not valid yet"),
            ("claims", "iat", Value::Null, "not valid yet"),
            ("claims", "nonce", Value::Null, "nonce"),
            ("claims", "sub", json!(""), "subject"),
        ] {
            let error = verify_with(part, name, value).unwrap_err().to_string();
            assert!(error.contains(reason), "{part} {name}: {error}");
        }
    }
}
