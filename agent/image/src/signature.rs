//! Signatures of images, as cosign makes them with a key, and which repositories' images need one.
//!
//! A signature lies beside its image in the registry, in one of two forms. The older is a tag, `sha256-HEX.sig`,
//! whose layers say what they sign, each with its signature as an annotation (cosign, specs/SIGNATURE_SPEC.md). The newer is a
//! sigstore bundle that refers to the image (sigstore, protobuf-specs), with an in-toto statement in a DSSE
//! envelope. Signatures without a key, by an identity, are not looked at.

mod proof;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls_pki_types::SubjectPublicKeyInfoDer;
use rustls_pki_types::pem::PemObject as _;
use serde::Deserialize;
use shoal_proto::spec::image_name::{CLUSTER, DOCKER_HUB, split_registry};

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::json;
use crate::oci::reference::{Reference, ReferenceError};
use crate::registry::{RegistryError, Sources};
use crate::store::Inner;
use proof::Proof;

pub(crate) use proof::Signed;

/// What an ECDSA key of the curve P-256 begins with (RFC 5480, 2); the point follows.
const P256: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a,
    0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
const SIGNATURE: &str = "dev.cosignproject.cosign/signature";
const BUNDLE: &str = "application/vnd.dev.sigstore.bundle";
const STATEMENT: &str = "application/vnd.in-toto+json";
/// What says that an image is signed: other statements with the same key may say how many faults it has.
const IS_SIGNED: &str = "https://sigstore.dev/cosign/sign/v1";
/// Signatures of an image that are looked at: anybody who may push can add some.
const MOST: usize = 32;
/// Bytes of one.
const LONGEST: u64 = 64 << 10;

/// A key that cosign makes: `cosign.pub`.
#[derive(Clone, PartialEq, Eq)]
pub struct PublicKey(Vec<u8>);

/// Not such a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is no public key as cosign makes it: PEM, of the curve P-256")]
pub struct KeyError;

impl PublicKey {
    /// Reads one, as PEM.
    ///
    /// # Errors
    ///
    /// When it is none, or of another kind.
    pub fn read(pem: &[u8]) -> Result<Self, KeyError> {
        let key = SubjectPublicKeyInfoDer::from_pem_slice(pem).map_err(|_| KeyError)?;
        let point = key.as_ref().strip_prefix(&P256).ok_or(KeyError)?;
        Ok(Self(point.to_vec()))
    }

    fn has_signed(&self, message: &[u8], signature: &str) -> bool {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &self.0);
        BASE64.decode(signature).is_ok_and(|signature| key.verify(message, &signature).is_ok())
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PublicKey")
    }
}

/// A repository, all below a name, or a whole registry: `nginx`, `registry.lan/team`, `registry.lan`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    registry: String,
    /// Empty: everything there.
    name: String,
}

impl FromStr for Scope {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        let is_registry = !text.contains('/')
            && (text.contains(['.', ':']) || [CLUSTER, "localhost"].contains(&text));
        let whole = if is_registry { format!("{text}/all") } else { text.to_owned() };
        let reference: Reference = whole.parse()?;
        // `docker.io/team` stands for all of the team's.
        let (registry, name) = split_registry(&whole);
        let is_top = registry == DOCKER_HUB && text.contains('/') && !name.contains('/');
        let name = if is_top { name.to_owned() } else { reference.repository().to_owned() };
        let name = if is_registry { String::new() } else { name };
        Ok(Self { registry: reference.registry().to_owned(), name })
    }
}

impl Scope {
    fn has(&self, image: &Reference) -> bool {
        let below = image.repository().strip_prefix(&self.name);
        let is_below = below
            .is_some_and(|rest| self.name.is_empty() || rest.is_empty() || rest.starts_with('/'));
        image.registry() == self.registry && is_below
    }
}

/// Whose signatures images need: the narrowest scope counts, and without keys there nobody's.
pub type Signers = Vec<(Scope, Vec<PublicKey>)>;

/// The keys one of which has to have signed an image; none when it needs no signature.
pub(crate) fn keys<'a>(signers: &'a Signers, image: &Reference) -> &'a [PublicKey] {
    let fit = signers.iter().filter(|(scope, _)| scope.has(image));
    fit.max_by_key(|(scope, _)| scope.name.len()).map_or(&[], |(_, keys)| keys)
}

/// Looks for a signature by one of the keys of any of the manifests, which an image is known by: at nodes that have the
/// image, and then beside it in its registry.
pub(crate) async fn check(
    store: &Inner,
    sources: &Sources,
    image: &Reference,
    manifests: &[&Digest],
    keys: &[PublicKey],
) -> Result<Signed, ImageError> {
    for &manifest in manifests {
        if let Some(proof) = proof::at_nodes(store, manifest, keys).await {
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
    match tagged(sources, manifest, keys).await? {
        None => referred(sources, manifest, keys).await,
        found => Ok(found),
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

/// What belongs to a manifest; nothing when it is not there or can't be read.
async fn parts(
    sources: &Sources,
    version: Result<&str, &Digest>,
) -> Result<Vec<Layer>, RegistryError> {
    let found = match sources.document(version).await {
        Err(RegistryError::NotFound { .. }) => return Ok(Vec::new()),
        found => found?,
    };
    Ok(read(&found.bytes))
}

fn read(bytes: &[u8]) -> Vec<Layer> {
    let Ok(Manifest { layers, manifests }) = json::read(bytes) else { return Vec::new() };
    let small = |one: &Layer| one.size <= LONGEST;
    layers.into_iter().chain(manifests).filter(small).take(MOST).collect()
}

async fn tagged(
    sources: &Sources,
    manifest: &Digest,
    keys: &[PublicKey],
) -> Result<Option<Proof>, RegistryError> {
    let tag = format!("{}.sig", manifest.as_str().replace(':', "-"));
    for layer in parts(sources, Ok(&tag)).await? {
        let Some(signature) = layer.annotations.get(SIGNATURE) else { continue };
        let signed = sources.small_blob(&layer.digest, layer.size).await?;
        let proof = Proof::of_tag(&signed, signature);
        if proof.is_of(manifest, keys) {
            return Ok(Some(proof));
        }
    }
    Ok(None)
}

async fn referred(
    sources: &Sources,
    manifest: &Digest,
    keys: &[PublicKey],
) -> Result<Option<Proof>, RegistryError> {
    let referrers = match sources.referrers(manifest).await? {
        Some(index) => read(&index),
        // Without the API for it there is a tag (distribution-spec 1.1, "Referrers Tag Schema").
        None => parts(sources, Ok(&manifest.as_str().replace(':', "-"))).await?,
    };
    for referrer in referrers {
        for layer in parts(sources, Err(&referrer.digest)).await? {
            if layer.media_type.starts_with(BUNDLE) {
                let bundle = sources.small_blob(&layer.digest, layer.size).await?;
                let proof = Proof::of_bundle(&bundle);
                if proof.is_of(manifest, keys) {
                    return Ok(Some(proof));
                }
            }
        }
    }
    Ok(None)
}

/// Whether what is signed names a manifest (containers, "Simple Signing").
fn is_about(signed: &[u8], manifest: &Digest) -> bool {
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

fn is_bundle(bundle: &[u8], manifest: &Digest, keys: &[PublicKey]) -> bool {
    let Ok(Bundle { dsse_envelope: envelope }) = json::read(bundle) else { return false };
    let Ok(payload) = BASE64.decode(&envelope.payload) else { return false };
    // What is signed of an envelope (DSSE, protocol.md, "PAE").
    let kind = &envelope.payload_type;
    let head = format!("DSSEv1 {} {kind} {} ", kind.len(), payload.len());
    let signed = [head.as_bytes(), &payload].concat();
    let mut signatures = envelope.signatures.iter().take(MOST);
    let is_signed = signatures.any(|one| keys.iter().any(|key| key.has_signed(&signed, &one.sig)));
    let Ok(statement) = json::read::<Statement>(&payload) else { return false };
    let algorithm = manifest.algorithm().name();
    let names = |one: &Subject| one.digest.get(algorithm).is_some_and(|hex| hex == manifest.hex());
    is_signed
        && kind == STATEMENT
        && statement.predicate_type == IS_SIGNED
        && statement.subject.iter().any(names)
}

#[cfg(test)]
mod tests;
