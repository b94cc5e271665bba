//! Verifies key-based cosign signatures and determines which images need them.
//!
//! Signatures are stored in the image's repository in one of two formats. The legacy format is a
//! `sha256-HEX.sig` tag whose layers are the signed payloads, with signatures in annotations
//! (cosign, specs/SIGNATURE_SPEC.md). The newer format is a Sigstore bundle that refers to the
//! image and holds an in-toto statement in a DSSE envelope (sigstore, protobuf-specs). Keyless
//! signatures are not supported.

mod peer_sharing;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::json;
use crate::oci::reference::Reference;
use crate::oci::signature_policy::{PublicKey, has_signed};
use crate::registry::{RegistryError, Sources};
use crate::store::Inner;
use peer_sharing::Proof;

pub(crate) use peer_sharing::Signed;

const SIGNATURE: &str = "dev.cosignproject.cosign/signature";
const BUNDLE: &str = "application/vnd.dev.sigstore.bundle";
const STATEMENT: &str = "application/vnd.in-toto+json";
/// The predicate type of an image signature. Other attestations by the same key, such as
/// vulnerability reports, do not count.
const SIGN_PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";
/// Maximum number of signatures to examine. Any user with push access can add more.
const MAX_SIGNATURES: usize = 32;
/// Maximum size of a signature in bytes.
const MAX_SIGNATURE_BYTES: u64 = 64 << 10;

/// Verifies that one of `keys` has signed one of the image's `manifests`. Looks for signatures on
/// peers first, then in the registry.
pub(crate) async fn check(
    store: &Inner,
    sources: &Sources,
    image: &Reference,
    manifests: &[&Digest],
    keys: &[PublicKey],
) -> Result<Signed, ImageError> {
    for &manifest in manifests {
        if let Some(proof) = peer_sharing::fetch_from_peers(store, manifest, keys).await {
            return Ok(Signed { manifest: manifest.clone(), proof });
        }
    }
    for &manifest in manifests {
        let found = in_registry(sources, manifest, keys).await;
        let found = found.map_err(|source| ImageError::NoSignature {
            image: image.familiar(),
            source: Box::new(source),
        })?;
        if let Some(proof) = found {
            return Ok(Signed { manifest: manifest.clone(), proof });
        }
    }
    Err(ImageError::Unsigned { image: image.familiar(), digest: manifests[0].clone() })
}

async fn in_registry(
    sources: &Sources,
    manifest: &Digest,
    keys: &[PublicKey],
) -> Result<Option<Proof>, RegistryError> {
    match find_by_tag(sources, manifest, keys).await {
        Ok(None) => find_by_referrers(sources, manifest, keys).await,
        // Artifactory responds with 403 if the tag is missing (sigstore/cosign#2973).
        Err(denied @ RegistryError::Denied { .. }) => {
            find_by_referrers(sources, manifest, keys).await?.map(Some).ok_or(denied)
        }
        found => found,
    }
}

#[derive(Deserialize)]
struct Manifest {
    #[serde(default)]
    layers: Vec<Layer>,
    #[serde(default)]
    manifests: Vec<Layer>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Layer {
    #[serde(default)]
    media_type: String,
    digest: Digest,
    #[serde(default)]
    size: u64,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

/// Fetches a manifest by tag (`Ok`) or digest (`Err`) and returns its descriptors, or an empty list
/// if it is missing or malformed.
async fn fetch_descriptors(
    sources: &Sources,
    version: Result<&str, &Digest>,
) -> Result<Vec<Layer>, RegistryError> {
    let found = match sources.document(version).await {
        Err(RegistryError::NotFound { .. }) => return Ok(Vec::new()),
        found => found?,
    };
    Ok(parse_descriptors(&found.bytes))
}

/// Returns the descriptors of a manifest or index that are small enough to be signatures.
fn parse_descriptors(bytes: &[u8]) -> Vec<Layer> {
    let Ok(Manifest { layers, manifests }) = json::read(bytes) else { return Vec::new() };
    let small = |layer: &Layer| layer.size <= MAX_SIGNATURE_BYTES;
    layers.into_iter().chain(manifests).filter(small).take(MAX_SIGNATURES).collect()
}

async fn find_by_tag(
    sources: &Sources,
    manifest: &Digest,
    keys: &[PublicKey],
) -> Result<Option<Proof>, RegistryError> {
    let tag = format!("{}.sig", manifest.as_str().replace(':', "-"));
    for layer in fetch_descriptors(sources, Ok(&tag)).await? {
        let Some(signature) = layer.annotations.get(SIGNATURE) else { continue };
        let signed = sources.small_blob(&layer.digest, layer.size).await?;
        let proof = Proof::from_tag(&signed, signature);
        if proof.verify(manifest, keys) {
            return Ok(Some(proof));
        }
    }
    Ok(None)
}

async fn find_by_referrers(
    sources: &Sources,
    manifest: &Digest,
    keys: &[PublicKey],
) -> Result<Option<Proof>, RegistryError> {
    let referrers = match sources.referrers(manifest).await? {
        Some(index) => parse_descriptors(&index),
        // Fall back to the tag if there is no referrers API (distribution-spec 1.1, "Referrers Tag
        // Schema").
        None => fetch_descriptors(sources, Ok(&manifest.as_str().replace(':', "-"))).await?,
    };

    for referrer in referrers {
        for layer in fetch_descriptors(sources, Err(&referrer.digest)).await? {
            if layer.media_type.starts_with(BUNDLE) {
                let bundle = sources.small_blob(&layer.digest, layer.size).await?;
                let proof = Proof::from_bundle(&bundle);
                if proof.verify(manifest, keys) {
                    return Ok(Some(proof));
                }
            }
        }
    }
    Ok(None)
}

/// Returns whether a signed payload refers to `manifest` (containers, "Simple Signing").
fn payload_matches(signed: &[u8], manifest: &Digest) -> bool {
    let signed: serde_json::Value = json::read(signed).unwrap_or_default();
    signed["critical"]["image"]["docker-manifest-digest"] == manifest.as_str()
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Bundle {
    dsse_envelope: Envelope,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Envelope {
    payload: String,
    payload_type: String,
    signatures: Vec<EnvelopeSignature>,
}

#[derive(Deserialize)]
struct EnvelopeSignature {
    sig: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Statement {
    subject: Vec<Subject>,
    predicate_type: String,
}

#[derive(Deserialize)]
struct Subject {
    digest: BTreeMap<String, String>,
}

/// Returns whether a Sigstore bundle holds a signature of `manifest` by one of `keys`.
fn verify_bundle(bundle: &[u8], manifest: &Digest, keys: &[PublicKey]) -> bool {
    let Ok(Bundle { dsse_envelope: envelope }) = json::read(bundle) else { return false };
    let Ok(payload) = BASE64.decode(&envelope.payload) else { return false };

    // The signature covers the pre-authentication encoding (DSSE, protocol.md, "PAE").
    let kind = &envelope.payload_type;
    let head = format!("DSSEv1 {} {kind} {} ", kind.len(), payload.len());
    let signed = [head.as_bytes(), &payload].concat();
    let mut signatures = envelope.signatures.iter().take(MAX_SIGNATURES);
    let is_signed =
        signatures.any(|signature| keys.iter().any(|key| has_signed(key, &signed, &signature.sig)));

    let Ok(statement) = json::read::<Statement>(&payload) else { return false };
    let algorithm = manifest.algorithm().name();
    let is_about_manifest =
        |subject: &Subject| subject.digest.get(algorithm).is_some_and(|hex| hex == manifest.hex());
    is_signed
        && kind == STATEMENT
        && statement.predicate_type == SIGN_PREDICATE
        && statement.subject.iter().any(is_about_manifest)
}

#[cfg(test)]
mod tests;
