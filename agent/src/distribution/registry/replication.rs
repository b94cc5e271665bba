//! Replicates all registry blobs to every manager, so that losing a node loses none, and garbage
//! collects unreferenced blobs. The same loop replicates the service images that no registry
//! provides.

mod service_images;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use axum::body::Body;
use http::{Method, Response};
use shoal_core::store::Store;
use shoal_image::{Digest, ImageError, ManifestRefs};
use shoal_proto::PayloadId;
use shoal_proto::v1::PayloadKind;
use tokio_stream::StreamExt as _;

use super::Registry;
use crate::cluster::role::Role;
use service_images::ImageReplicator;

/// Interval between checks for new manifests.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Delay after an incomplete replication or a garbage collection.
const BACKOFF_INTERVAL: Duration = Duration::from_secs(60);
/// Idle timeout while receiving a blob from another manager.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long unreferenced blobs are kept. A push uploads all blobs before its manifest.
const GC_GRACE_PERIOD: Duration = Duration::from_secs(3600);

/// Returns all referenced blobs, each with one manifest that references it.
pub(super) fn referenced_blobs(store: &Store) -> BTreeMap<Digest, PayloadId> {
    let manifests = store.payloads().filter(|payload| payload.kind() == PayloadKind::Manifest);
    let outlines = manifests
        .filter_map(|manifest| Some((manifest.id, ManifestRefs::read(None, &manifest.data).ok()?)));
    outlines
        .flat_map(|(id, outline)| outline.blobs.into_iter().map(move |blob| (blob, id)))
        .collect()
}

impl Registry {
    /// Runs blob replication and garbage collection. Never returns.
    pub(crate) async fn run_replication(&self) {
        let began = Instant::now();
        let mut replicated = None;
        let mut resume_at = began;
        let mut images = ImageReplicator::default();

        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Role::Manager(manager) = self.shared.role.current().await else {
                images = ImageReplicator::default();
                let mut role = self.shared.role.subscribe();
                // The sender is in `self`.
                let _ = role.wait_for(|role| matches!(role, Role::Manager(_))).await;
                continue;
            };

            let store = manager.store();
            images.reconcile(self, &store);
            if Instant::now() < resume_at {
                continue;
            }

            let is_uploading = self.shared.uploads.sweep();
            let manifests =
                store.payloads().filter(|payload| payload.kind() == PayloadKind::Manifest);
            let current: BTreeSet<PayloadId> = manifests.map(|manifest| manifest.id).collect();
            let is_replicated = replicated.as_ref() == Some(&current);
            // A manager that has just started or is partitioned may not know all manifests yet.
            let may_sweep =
                began.elapsed() > GC_GRACE_PERIOD && !is_uploading && store.cluster().is_some();
            if is_replicated && !may_sweep {
                continue;
            }

            let needed = referenced_blobs(&store);
            if !is_replicated {
                match self.replicate(&store, needed.keys()).await {
                    true => replicated = Some(current),
                    false => resume_at = Instant::now() + BACKOFF_INTERVAL,
                }
            }
            if may_sweep {
                self.sweep_unreferenced(needed).await;
                resume_at = Instant::now() + BACKOFF_INTERVAL;
            }
        }
    }

    /// Removes the blobs that are not `needed`, after a grace period.
    async fn sweep_unreferenced(&self, needed: BTreeMap<Digest, PayloadId>) {
        match self.shared.blobs.sweep(needed.into_keys().collect(), GC_GRACE_PERIOD).await {
            Ok(0) => {}
            Ok(blobs) => {
                tracing::info!(blobs, "removed unreferenced registry blobs")
            }
            Err(error) => {
                tracing::warn!(%error, "cannot garbage collect registry blobs")
            }
        }
    }

    /// Fetches missing blobs from other managers. Returns whether all are now present.
    async fn replicate(&self, store: &Store, blobs: impl Iterator<Item = &Digest>) -> bool {
        let mut has_all = true;
        for digest in blobs {
            let copied = match self.shared.blobs.open(digest).await {
                Ok(Some(_)) => continue,
                Ok(None) => match self.request_blob(store, Method::GET, digest, None).await {
                    Some(response) => self.store_blob(digest, response).await,
                    None => Ok(false),
                },
                Err(error) => Err(error),
            };

            match copied {
                Ok(true) => tracing::debug!(%digest, "replicated registry blob"),
                Ok(false) => {
                    tracing::debug!(%digest, "no reachable manager has this registry blob");
                    has_all = false;
                }
                Err(error) => {
                    tracing::warn!(%digest, %error, "cannot replicate registry blob");
                    return false;
                }
            }
        }
        has_all
    }

    /// Stores a response body as a blob. Returns whether it was complete and matched the digest.
    async fn store_blob(
        &self,
        digest: &Digest,
        response: Response<Body>,
    ) -> Result<bool, ImageError> {
        let mut incoming = self.shared.blobs.receive().await?;
        let mut chunks = response.into_body().into_data_stream();
        loop {
            match tokio::time::timeout(IDLE_TIMEOUT, chunks.next()).await {
                Ok(Some(Ok(chunk))) => incoming = incoming.write(chunk).await?,
                Ok(None) => return incoming.commit(digest).await,
                Ok(Some(Err(_))) | Err(_) => return Ok(false),
            }
        }
    }
}
