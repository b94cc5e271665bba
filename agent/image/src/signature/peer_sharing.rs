//! Shares verified signatures between nodes so that they do not need the registry. Each node
//! verifies them again with its own keys.
//!
//! A peer knows only the manifest digest, so it requests the signature under a digest derived from
//! that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{BASE64, PublicKey, has_signed, payload_matches, verify_bundle};
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::json;
use crate::store::assemble::to_json;
use crate::store::peer_client::{BlobRequest, Peers};
use crate::store::{Inner, Lease};

/// Maximum size in bytes of an encoded proof. The signed payload is at most 64 KiB.
const MAX_PROOF_BYTES: u64 = 128 << 10;
/// Maximum number of peer lookups sent to the managers.
const MAX_LOOKUPS: usize = 8;
/// How long to try peers before falling back to the registry.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// A signed payload with its signature.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Proof {
    /// A legacy tag-based signature with a base64-encoded payload.
    Tag { signed: String, signature: String },
    /// A base64-encoded Sigstore bundle.
    Bundle(String),
}

/// A manifest digest with a signature that a trusted key has verified.
#[derive(Debug, Clone)]
pub(crate) struct Signed {
    pub(super) manifest: Digest,
    pub(super) proof: Proof,
}

impl Proof {
    pub(super) fn from_tag(signed: &[u8], signature: &str) -> Self {
        Self::Tag { signed: BASE64.encode(signed), signature: signature.to_owned() }
    }

    pub(super) fn from_bundle(bundle: &[u8]) -> Self {
        Self::Bundle(BASE64.encode(bundle))
    }

    /// Returns whether this is a valid signature of `manifest` by one of `keys`.
    pub(super) fn verify(&self, manifest: &Digest, keys: &[PublicKey]) -> bool {
        match self {
            Self::Tag { signed, signature } => BASE64.decode(signed).is_ok_and(|signed| {
                payload_matches(&signed, manifest)
                    && keys.iter().any(|key| has_signed(key, &signed, signature))
            }),
            Self::Bundle(bundle) => {
                BASE64.decode(bundle).is_ok_and(|bundle| verify_bundle(&bundle, manifest, keys))
            }
        }
    }
}

impl Signed {
    /// Stores the signature for as long as `image` exists, so that peers can fetch it.
    pub(crate) fn store(&self, store: &Arc<Inner>, image: &Digest) -> Result<(), ImageError> {
        let bytes = to_json(&self.proof);
        let blob = Digest::of(&bytes);
        let _lease = Lease::new(store, vec![blob.clone()]);
        store.content.write_blob(&blob, &bytes)?;
        store.add(|index| {
            index.sign(image, lookup_digest(&self.manifest), blob);
            Ok(())
        })
    }
}

/// Returns the digest under which peers request the signature of `manifest`.
fn lookup_digest(manifest: &Digest) -> Digest {
    Digest::of(format!("signature of {manifest}").as_bytes())
}

/// Fetches a valid signature of `manifest` from a peer that has the image.
pub(super) async fn fetch_from_peers(
    store: &Inner,
    manifest: &Digest,
    keys: &[PublicKey],
) -> Option<Proof> {
    let peers = store.peers.get()?;
    let request = BlobRequest {
        blob: lookup_digest(manifest),
        manifest: Some(manifest.clone()),
        is_last_resort: false,
        any_form: false,
    };
    let _search = LookupGuard { peers: &**peers, blob: &request.blob };
    let lookup = async {
        let mut avoid: BTreeSet<_> = store.denylist.active();
        for _ in 0..MAX_LOOKUPS {
            let nodes = peers.find(&request, &avoid).await;
            if nodes.is_empty() {
                break;
            }
            for node in nodes {
                // A peer may have pulled the image before signatures were required, or may trust
                // other keys.
                avoid.insert(node.node);
                let Ok(part) = peers.read(&node, &request, 0, MAX_PROOF_BYTES).await else {
                    continue;
                };
                let proof = json::read::<Proof>(&part.data).ok();
                if let Some(proof) = proof.filter(|proof| proof.verify(manifest, keys)) {
                    return Some(proof);
                }
            }
        }
        None
    };
    timeout(PEER_TIMEOUT, lookup).await.ok().flatten()
}

/// A guard that notifies the managers when the lookup ends or is cancelled.
struct LookupGuard<'a> {
    peers: &'a dyn Peers,
    blob: &'a Digest,
}

impl Drop for LookupGuard<'_> {
    fn drop(&mut self) {
        self.peers.report_finished(self.blob, false);
    }
}
