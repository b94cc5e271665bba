//! Signatures that a node has checked, for the others: they need no registry then. Each checks them itself, by its own
//! keys.
//!
//! Others know an image by its manifest and not what has signed it. So they ask for a signature by a name that the
//! manifest's digest gives.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{BASE64, PublicKey, is_about, is_bundle};
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::json;
use crate::store::assemble::to_json;
use crate::store::peer_client::{Peers, Wanted};
use crate::store::{Inner, Lease};

/// Bytes of one: what a key has signed has 64 KiB at the most.
const LONGEST: u64 = 128 << 10;
/// How often the managers are asked for nodes that may have one.
const SEARCHES: usize = 8;
/// Then the registry is asked.
const PATIENCE: Duration = Duration::from_secs(10);

/// What a key has signed, and the signature.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Proof {
    /// Of the older form; what is signed is in base64.
    Tag { signed: String, signature: String },
    /// A sigstore bundle, in base64.
    Bundle(String),
}

/// A manifest with a signature of it by one of this node's keys.
#[derive(Debug, Clone)]
pub(crate) struct Signed {
    pub(super) manifest: Digest,
    pub(super) proof: Proof,
}

impl Proof {
    pub(super) fn of_tag(signed: &[u8], signature: &str) -> Self {
        Self::Tag { signed: BASE64.encode(signed), signature: signature.to_owned() }
    }

    pub(super) fn of_bundle(bundle: &[u8]) -> Self {
        Self::Bundle(BASE64.encode(bundle))
    }

    /// Whether one of the keys has signed that manifest.
    pub(super) fn is_of(&self, manifest: &Digest, keys: &[PublicKey]) -> bool {
        match self {
            Self::Tag { signed, signature } => BASE64.decode(signed).is_ok_and(|signed| {
                is_about(&signed, manifest)
                    && keys.iter().any(|key| key.has_signed(&signed, signature))
            }),
            Self::Bundle(bundle) => {
                BASE64.decode(bundle).is_ok_and(|bundle| is_bundle(&bundle, manifest, keys))
            }
        }
    }
}

impl Signed {
    /// Keeps the signature as long as an image that is here, for other nodes.
    pub(crate) fn keep(&self, store: &Arc<Inner>, image: &Digest) -> Result<(), ImageError> {
        let bytes = to_json(&self.proof);
        let blob = Digest::of(&bytes);
        let _lease = Lease::new(store, vec![blob.clone()]);
        store.content.write_blob(&blob, &bytes)?;
        store.add(|index| {
            index.sign(image, name(&self.manifest), blob);
            Ok(())
        })
    }
}

/// What others ask for a signature of a manifest by.
fn name(manifest: &Digest) -> Digest {
    Digest::of(format!("signature of {manifest}").as_bytes())
}

/// A signature of a manifest by one of the keys, of another node that has the image.
pub(super) async fn at_nodes(
    store: &Inner,
    manifest: &Digest,
    keys: &[PublicKey],
) -> Option<Proof> {
    let peers = store.peers.get()?;
    let wanted = Wanted {
        blob: name(manifest),
        manifest: Some(manifest.clone()),
        is_last: false,
        any_form: false,
    };
    let _search = Search { peers: &**peers, blob: &wanted.blob };
    let look = async {
        let mut avoid: BTreeSet<_> = store.shunned.now();
        for _ in 0..SEARCHES {
            let nodes = peers.find(&wanted, &avoid).await;
            if nodes.is_empty() {
                break;
            }
            for node in nodes {
                // Some have the image from before a signature was needed, or know other keys.
                avoid.insert(node.node);
                let Ok(part) = peers.read(&node, &wanted, 0, LONGEST).await else { continue };
                let proof = json::read::<Proof>(&part.data).ok();
                if let Some(proof) = proof.filter(|proof| proof.is_of(manifest, keys)) {
                    return Some(proof);
                }
            }
        }
        None
    };
    timeout(PATIENCE, look).await.ok().flatten()
}

/// The managers are told when it ends, however it does.
struct Search<'a> {
    peers: &'a dyn Peers,
    blob: &'a Digest,
}

impl Drop for Search<'_> {
    fn drop(&mut self) {
        self.peers.ended(self.blob, false);
    }
}
