//! Every manager has all blobs of the registry, so that none is lost with a node. Those that no manifest names any
//! more go.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use axum::body::Body;
use http::{Method, Response};
use shoal_core::store::Store;
use shoal_image::{Digest, ImageError, Outline};
use shoal_proto::PayloadId;
use shoal_proto::v1::PayloadKind;
use tokio_stream::StreamExt as _;

use super::Registry;
use crate::cluster::role::Role;

/// Between two looks at what there is.
const EVERY: Duration = Duration::from_secs(5);
/// After one that has not found all.
const LATER: Duration = Duration::from_secs(60);
/// The longest silence of a manager that sends.
const SILENCE: Duration = Duration::from_secs(30);
/// A blob comes before the manifest that names it, and may wait for others that are larger.
const UNNAMED: Duration = Duration::from_secs(3600);

/// The blobs that manifests name, with one that does.
pub(super) fn needed(store: &Store) -> BTreeMap<Digest, PayloadId> {
    let manifests = store.payloads().filter(|one| one.kind() == PayloadKind::Manifest);
    let outlines = manifests.filter_map(|one| Some((one.id, Outline::read(None, &one.data).ok()?)));
    outlines
        .flat_map(|(id, outline)| outline.blobs.into_iter().map(move |blob| (blob, id)))
        .collect()
}

impl Registry {
    /// Never ends.
    pub(crate) async fn keep(&self) {
        let began = Instant::now();
        let (mut seen, mut pause) = (None, EVERY);
        loop {
            tokio::time::sleep(pause).await;
            pause = EVERY;
            let Role::Manager(manager) = self.shared.role.now().await else { continue };
            let store = manager.store();
            let is_uploading = self.shared.uploads.sweep();
            let manifests = store.payloads().filter(|one| one.kind() == PayloadKind::Manifest);
            let now: BTreeSet<PayloadId> = manifests.map(|one| one.id).collect();
            let is_same = seen.as_ref() == Some(&now);
            // A manager that has just started, or is cut off, does not know all that there is yet.
            let may_sweep = began.elapsed() > UNNAMED && !is_uploading && store.cluster().is_some();
            if is_same && !may_sweep {
                continue;
            }
            let needed = needed(&store);
            if !is_same {
                match self.copy(&store, needed.keys()).await {
                    true => seen = Some(now),
                    false => pause = LATER,
                }
            }
            if may_sweep {
                match self.shared.shelf.sweep(needed.into_keys().collect(), UNNAMED).await {
                    Ok(0) => {}
                    Ok(blobs) => {
                        tracing::info!(blobs, "the registry's blobs that nothing names are gone")
                    }
                    Err(error) => {
                        tracing::warn!(%error, "the registry's blobs can't be looked through")
                    }
                }
                pause = LATER;
            }
        }
    }

    /// Fetches what is not here. Returns whether all is.
    async fn copy(&self, store: &Store, blobs: impl Iterator<Item = &Digest>) -> bool {
        let mut has_all = true;
        for digest in blobs {
            let copied = match self.shared.shelf.open(digest).await {
                Ok(Some(_)) => continue,
                Ok(None) => match self.ask_others(store, Method::GET, digest, None).await {
                    Some(answer) => self.take_in(digest, answer).await,
                    None => Ok(false),
                },
                Err(error) => Err(error),
            };
            match copied {
                Ok(true) => tracing::debug!(%digest, "a blob of the registry is copied"),
                Ok(false) => {
                    tracing::debug!(%digest, "no manager that can be reached has a blob of the registry");
                    has_all = false;
                }
                Err(error) => {
                    tracing::warn!(%digest, %error, "a blob of the registry can't be copied");
                    return false;
                }
            }
        }
        has_all
    }

    /// Returns whether it is what it should be.
    async fn take_in(&self, digest: &Digest, answer: Response<Body>) -> Result<bool, ImageError> {
        let mut incoming = self.shared.shelf.receive().await?;
        let mut pieces = answer.into_body().into_data_stream();
        loop {
            match tokio::time::timeout(SILENCE, pieces.next()).await {
                Ok(Some(Ok(piece))) => incoming = incoming.write(piece).await?,
                Ok(None) => return incoming.keep(digest).await,
                Ok(Some(Err(_))) | Err(_) => return Ok(false),
            }
        }
    }
}
