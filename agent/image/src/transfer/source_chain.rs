//! Fetches image content from the local store, peers, mirrors and the registry, in that order. Each
//! source has its own credentials and failure tracking.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use shoal_lock::Mutex;
use shoal_proto::spec::image_name::{CLUSTER, DOCKER_HUB};
use tokio::sync::mpsc;

use crate::error::ImageError;
use crate::layer::{Feed, LayerError};
use crate::oci::digest::Digest;
use crate::oci::manifest::{Blob, MAX_DOCUMENT};
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::peers::PeerFetch;
use crate::progress::Counter;
use crate::registry::{Fetched, RegistryCredentials, RegistryError, Sources};
use crate::store::ingest::IngestError;
use crate::store::peer_client::BlobRequest;
use crate::store::{Inner, Lease};

/// How long to wait for a document from peers. When many nodes pull at once, one fetches it from
/// the registry and the others wait.
const PEER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for peers after the registry has failed. It is short because the registry may
/// be failing for them too.
const LAST_RESORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of corrupt transfers of a blob after which peers are bypassed. After the first, peers are
/// tried one at a time.
pub(crate) const MAX_CORRUPT_TRANSFERS: usize = 5;

/// The content sources for one image pull.
pub(crate) struct SourceChain {
    store: Arc<Inner>,
    registry: Sources,
    reference: Reference,
    /// The image's name, if only peers may supply it. Docker Hub is implied by any short name, so
    /// it is not a source for images that were created in the cluster.
    peers_only: Option<String>,
    /// The image's manifest digest. A peer that has the image has all of its blobs.
    manifest: OnceLock<Digest>,
    /// Leases on documents that peers can fetch before the pull completes.
    shared: Mutex<Vec<Lease>>,
    /// The image's owners, which peers receive with its config.
    owners: OnceLock<Arc<Owners>>,
    /// The blobs for which peers have sent corrupt data.
    corrupt: Mutex<BTreeMap<Digest, CorruptTransfers>>,
}

#[derive(Default)]
struct CorruptTransfers {
    times: usize,
    /// Whether the latest failure has not been retried yet.
    is_new: bool,
}

impl SourceChain {
    pub(crate) fn new(
        store: &Arc<Inner>,
        reference: &Reference,
        credentials: &RegistryCredentials,
    ) -> Self {
        Self {
            store: Arc::clone(store),
            registry: Sources::new(&store.registries, reference, credentials),
            reference: reference.clone(),
            peers_only: (credentials.is_local_image && reference.registry() == DOCKER_HUB)
                .then(|| reference.familiar()),
            manifest: OnceLock::new(),
            shared: Mutex::default(),
            owners: OnceLock::new(),
            corrupt: Mutex::default(),
        }
    }

    /// Sets the manifest that subsequent blobs belong to.
    pub(crate) fn set_manifest(&self, manifest: &Digest) {
        let _ = self.manifest.set(manifest.clone());
    }

    /// Starts fetching a blob from peers. Returns `None` if there are no peers or they have
    /// corrupted it too often.
    pub(crate) fn search(&self, blob: &Digest) -> Option<PeerFetch> {
        let peers = self.store.peers.get()?;
        let corrupt = self.corrupt.lock().get(blob).map_or(0, |corrupt| corrupt.times);
        let manifest = self.manifest.get().cloned();
        let wanted =
            BlobRequest { blob: blob.clone(), manifest, is_last_resort: false, any_form: false };
        let single_peer = corrupt > 0;
        let search = || PeerFetch::begin(&self.store, peers, wanted, single_peer);
        (corrupt < MAX_CORRUPT_TRANSFERS).then(search)
    }

    /// Starts fetching a layer by diff ID. Peers may compress it differently, so only one peer is
    /// used and no peer waits for this node.
    pub(crate) async fn search_layer(&self, diff_id: &Digest) -> Option<PeerFetch> {
        let manifest = self.manifest.get().cloned();
        let wanted =
            BlobRequest { blob: diff_id.clone(), manifest, is_last_resort: true, any_form: true };
        let single_peer = true;
        let search = PeerFetch::begin(&self.store, self.store.peers.get()?, wanted, single_peer);
        search.restart().await;
        Some(search)
    }

    /// Fetches and verifies a manifest or index by tag (`Ok`) or digest (`Err`). Peers are never
    /// trusted to resolve a tag.
    pub(crate) async fn document(
        &self,
        version: Result<&str, &Digest>,
    ) -> Result<Fetched, ImageError> {
        let known;
        let digest = match version {
            Err(digest) => digest,
            Ok(_) if self.store.peers.get().is_none() => {
                return Ok(self.registry.document(version).await?);
            }
            // Resolve with HEAD, because registry rate limits count only manifest downloads.
            Ok(tag) => {
                known = self.registry.digest(tag).await?;
                &known
            }
        };
        self.fetch_small(digest, MAX_DOCUMENT, self.registry.document(Err(digest)), drop).await
    }

    /// Fetches and verifies an image config. Also returns the owners that its source knows.
    pub(crate) async fn config(&self, config: &Blob) -> Result<(Bytes, Owners), ImageError> {
        let digest = &config.digest;
        let max_len = config.size.min(MAX_DOCUMENT);
        let at_registry = async {
            let bytes = self.registry.small_blob(digest, config.size).await?;
            Ok(Fetched { digest: digest.clone(), content_type: None, bytes })
        };
        let hold = |mut owners: Owners| {
            owners.add(self.store.owners(digest));
            let _ = self.owners.set(self.store.hold_owners(digest, owners));
        };
        let bytes = self.fetch_small(digest, max_len, at_registry, hold).await?.bytes;
        Ok((bytes, self.owners.get().map(|owners| Owners::clone(owners)).unwrap_or_default()))
    }

    /// Runs a registry request for content that peers did not supply, if the registry may be used.
    async fn fall_back<T>(
        &self,
        request: impl Future<Output = Result<T, RegistryError>>,
    ) -> Result<T, ImageError> {
        match &self.peers_only {
            Some(name) => Err(ImageError::NoReplica(name.clone())),
            None => request.await.map_err(ImageError::Unavailable),
        }
    }

    /// Fetches a document from the local store, peers or `at_registry`. Calls `record_owners` with
    /// the owners that the source reports, before peers can read the document from this node.
    async fn fetch_small(
        &self,
        digest: &Digest,
        max_len: u64,
        at_registry: impl Future<Output = Result<Fetched, RegistryError>>,
        record_owners: impl FnOnce(Owners),
    ) -> Result<Fetched, ImageError> {
        let to_fetched = |bytes| Fetched { digest: digest.clone(), content_type: None, bytes };
        if let Some(bytes) = self.read_local(digest).await {
            record_owners(Owners::default());
            return Ok(to_fetched(bytes));
        }

        // A pull from the cluster registry proves no ownership, because that registry serves any
        // blob under any repository's name.
        let is_external = self.reference.registry() != CLUSTER;
        let registry_owners = if is_external { Owners::public() } else { Owners::default() };
        let Some(search) = self.search(digest) else {
            let fetched = at_registry.await?;
            record_owners(registry_owners);
            return Ok(fetched);
        };

        let (fetched, owners) = match search.document(max_len, PEER_TIMEOUT).await {
            Some(bytes) => (to_fetched(bytes), Owners::from_proto(&search.owners().await)),
            None => match self.fall_back(at_registry).await {
                Ok(fetched) => (fetched, registry_owners),
                Err(error) => {
                    search.restart().await;
                    let bytes = search.document(max_len, LAST_RESORT_TIMEOUT).await;
                    (to_fetched(bytes.ok_or(error)?), Owners::from_proto(&search.owners().await))
                }
            },
        };

        record_owners(owners);
        self.share(search, digest, &fetched.bytes).await;
        Ok(fetched)
    }

    /// Reads a document from the local store, if it is present and intact.
    async fn read_local(&self, digest: &Digest) -> Option<Bytes> {
        if !self.store.content.has_blob(digest) {
            return None;
        }
        let wanted = digest.clone();
        let read = move |store: &Arc<Inner>| store.content.read_blob(&wanted);
        let bytes = self.store.blocking(digest.as_str(), read).await.ok()?;
        digest.matches(&bytes).then(|| bytes.into())
    }

    /// Stores a document early so that peers can fetch it during the pull.
    async fn share(&self, search: PeerFetch, digest: &Digest, bytes: &Bytes) {
        let lease = Lease::new(&self.store, vec![digest.clone()]);
        let name = digest.clone();
        let bytes = bytes.clone();
        let write = move |store: &Arc<Inner>| store.content.write_blob(&name, &bytes);
        // A disk error is reported later, when the image is registered.
        if self.store.blocking(digest.as_str(), write).await.is_ok() {
            search.mark_stored();
        }
        self.shared.lock().push(lease);
    }

    /// Streams a layer into `feed`, resuming at the offset in `progress`. Returns `Ok` if the
    /// reader stops early, because the reader reports its own error.
    pub(crate) async fn blob(
        &self,
        search: Option<&PeerFetch>,
        blob: &Blob,
        feed: &mpsc::Sender<Feed>,
        progress: &Counter,
    ) -> Result<(), ImageError> {
        let Some(search) = search else {
            return Ok(self.registry.blob(&blob.digest, blob.size, feed, progress).await?);
        };
        if search.blob(blob.size, feed, progress).await {
            return Ok(());
        }
        let at_registry = self.registry.blob(&blob.digest, blob.size, feed, progress);
        let Err(error) = self.fall_back(at_registry).await else { return Ok(()) };
        search.restart().await;
        match search.blob(blob.size, feed, progress).await {
            true => Ok(()),
            false => Err(error),
        }
    }

    /// Like [`Self::blob`], but uses no source inside the cluster, where any blob is served by
    /// digest.
    pub(crate) async fn external_blob(
        &self,
        blob: &Blob,
        feed: &mpsc::Sender<Feed>,
        progress: &Counter,
    ) -> Result<(), ImageError> {
        if self.reference.registry() == CLUSTER {
            return Err(ImageError::NoReplica(self.reference.familiar()));
        }
        self.fall_back(self.registry.blob(&blob.digest, blob.size, feed, progress)).await
    }

    /// Records the outcome of a layer transfer that involved peers.
    pub(crate) async fn record_outcome(
        &self,
        search: &PeerFetch,
        blob: &Digest,
        outcome: &Result<(), IngestError>,
    ) {
        match outcome {
            Ok(()) => search.mark_stored(),
            Err(IngestError::Content(LayerError::Digest { .. }))
                if search.report_corrupt().await =>
            {
                let mut all = self.corrupt.lock();
                let corrupt = all.entry(blob.clone()).or_default();
                *corrupt = CorruptTransfers { times: corrupt.times + 1, is_new: true };
            }
            Err(_) => {}
        }
    }

    /// Excludes the sources that may have sent corrupt data, and returns whether to retry. See
    /// [`Sources::distrust`].
    pub(crate) fn distrust(&self, blob: &Digest, corrupt_attempts: &mut usize) -> bool {
        let mut all = self.corrupt.lock();
        let corrupt = all.get_mut(blob).is_some_and(|corrupt| std::mem::take(&mut corrupt.is_new));
        corrupt || self.registry.distrust(corrupt_attempts)
    }
}
