//! Fetches image content from the local store, peers, mirrors and the registry, in that order. Each
//! source has its own credentials and failure tracking.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::error::ImageError;
use crate::layer::{Feed, LayerError};
use crate::oci::digest::Digest;
use crate::oci::manifest::{Blob, MAX_DOCUMENT};
use crate::oci::reference::Reference;
use crate::peers::Search;
use crate::progress::Counter;
use crate::registry::{Fetched, Logins, RegistryError, Sources};
use crate::store::ingest::IntakeError;
use crate::store::peer_client::Wanted;
use crate::store::{Inner, Lease};

/// How long to wait for a document from peers. When many nodes pull at once, one fetches it from
/// the registry and the others wait.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long to wait for peers after the registry has failed. It is short because the registry may
/// be failing for them too.
const LAST_PATIENCE: Duration = Duration::from_secs(10);
/// Number of corrupt transfers of a blob after which peers are bypassed. After the first, peers are
/// tried one at a time.
pub(crate) const MOST_SPOILT: usize = 5;

/// The content sources for one image pull.
pub(crate) struct Supply {
    store: Arc<Inner>,
    registry: Sources,
    /// The image's manifest digest. A peer that has the image has all of its blobs.
    manifest: OnceLock<Digest>,
    /// Leases on documents that peers can fetch before the pull completes.
    passed_on: Mutex<Vec<Lease>>,
    /// The blobs for which peers have sent corrupt data.
    spoilt: Mutex<BTreeMap<Digest, Spoilt>>,
}

#[derive(Default)]
struct Spoilt {
    times: usize,
    /// Whether the latest failure has not been retried yet.
    is_new: bool,
}

impl Supply {
    pub(crate) fn new(store: &Arc<Inner>, reference: &Reference, logins: &Logins) -> Self {
        Self {
            store: Arc::clone(store),
            registry: Sources::new(&store.registries, reference, logins),
            manifest: OnceLock::new(),
            passed_on: Mutex::default(),
            spoilt: Mutex::default(),
        }
    }

    /// Sets the manifest that subsequent blobs belong to.
    pub(crate) fn is_of(&self, manifest: &Digest) {
        let _ = self.manifest.set(manifest.clone());
    }

    /// Starts fetching a blob from peers. Returns `None` if there are no peers or they have
    /// corrupted it too often.
    pub(crate) fn search(&self, blob: &Digest) -> Option<Search> {
        let peers = self.store.peers.get()?;
        let spoilt = self.spoilt().get(blob).map_or(0, |spoilt| spoilt.times);
        let manifest = self.manifest.get().cloned();
        let wanted = Wanted { blob: blob.clone(), manifest, is_last: false, any_form: false };
        let search = || Search::begin(&self.store, peers, wanted, spoilt > 0);
        (spoilt < MOST_SPOILT).then(search)
    }

    /// Starts fetching a layer by diff ID. Peers may compress it differently, so only one peer is
    /// used and no peer waits for this node.
    pub(crate) async fn search_layer(&self, diff_id: &Digest) -> Option<Search> {
        let manifest = self.manifest.get().cloned();
        let wanted = Wanted { blob: diff_id.clone(), manifest, is_last: true, any_form: true };
        let search = Search::begin(&self.store, self.store.peers.get()?, wanted, true);
        search.begin_anew().await;
        Some(search)
    }

    fn spoilt(&self) -> MutexGuard<'_, BTreeMap<Digest, Spoilt>> {
        self.spoilt.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fetches and verifies a manifest or index by tag or digest. Peers are never trusted to
    /// resolve a tag.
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
        self.small(digest, MAX_DOCUMENT, self.registry.document(Err(digest))).await
    }

    /// Fetches and verifies an image config.
    pub(crate) async fn config(&self, config: &Blob) -> Result<Bytes, ImageError> {
        let (digest, longest) = (&config.digest, config.size.min(MAX_DOCUMENT));
        let at_registry = async {
            let bytes = self.registry.small_blob(digest, config.size).await?;
            Ok(Fetched { digest: digest.clone(), content_type: None, bytes })
        };
        Ok(self.small(digest, longest, at_registry).await?.bytes)
    }

    async fn small(
        &self,
        digest: &Digest,
        longest: u64,
        at_registry: impl Future<Output = Result<Fetched, RegistryError>>,
    ) -> Result<Fetched, ImageError> {
        let is = |bytes| Fetched { digest: digest.clone(), content_type: None, bytes };
        if let Some(bytes) = self.here(digest).await? {
            return Ok(is(bytes));
        }
        let Some(search) = self.search(digest) else { return Ok(at_registry.await?) };
        let fetched = match search.document(longest, PATIENCE).await {
            Some(bytes) => is(bytes),
            None => match at_registry.await {
                Ok(fetched) => fetched,
                Err(error) => {
                    search.begin_anew().await;
                    let found = search.document(longest, LAST_PATIENCE).await;
                    is(found.ok_or(ImageError::Nowhere(error))?)
                }
            },
        };
        self.pass_on(search, digest, &fetched.bytes).await;
        Ok(fetched)
    }

    /// Reads a document from the local store, if present.
    async fn here(&self, digest: &Digest) -> Result<Option<Bytes>, ImageError> {
        if !self.store.content.has_blob(digest) {
            return Ok(None);
        }
        let wanted = digest.clone();
        let read = move |store: &Arc<Inner>| store.content.read_blob(&wanted);
        Ok(Some(self.store.blocking(digest.as_str(), read).await?.into()))
    }

    /// Stores a document early so that peers can fetch it during the pull.
    async fn pass_on(&self, search: Search, digest: &Digest, bytes: &Bytes) {
        let lease = Lease::new(&self.store, vec![digest.clone()]);
        let (name, bytes) = (digest.clone(), bytes.clone());
        let write = move |store: &Arc<Inner>| store.content.write_blob(&name, &bytes);
        // A disk error is reported later, when the image is registered.
        if self.store.blocking(digest.as_str(), write).await.is_ok() {
            search.has_it();
        }
        self.passed_on.lock().unwrap_or_else(PoisonError::into_inner).push(lease);
    }

    /// Streams a layer into `feed`, resuming at the offset in `progress`. Returns `Ok` if the
    /// reader stops early, because the reader reports its own error.
    pub(crate) async fn blob(
        &self,
        search: Option<&Search>,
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
        let at_registry = self.registry.blob(&blob.digest, blob.size, feed, progress).await;
        let Err(error) = at_registry else { return Ok(()) };
        search.begin_anew().await;
        match search.blob(blob.size, feed, progress).await {
            true => Ok(()),
            false => Err(ImageError::Nowhere(error)),
        }
    }

    /// Records the outcome of a layer transfer that involved peers.
    pub(crate) async fn settle(
        &self,
        search: &Search,
        blob: &Digest,
        came: &Result<(), IntakeError>,
    ) {
        match came {
            Ok(()) => search.has_it(),
            Err(IntakeError::Content(LayerError::Digest { .. })) if search.blame().await => {
                let mut all = self.spoilt();
                let spoilt = all.entry(blob.clone()).or_default();
                *spoilt = Spoilt { times: spoilt.times + 1, is_new: true };
            }
            Err(_) => {}
        }
    }

    /// Excludes the sources that may have sent corrupt data, and returns whether to retry. See
    /// [`Sources::distrust`].
    pub(crate) fn distrust(&self, blob: &Digest, doubts: &mut usize) -> bool {
        let mut all = self.spoilt();
        let spoilt = all.get_mut(blob).is_some_and(|spoilt| std::mem::take(&mut spoilt.is_new));
        spoilt || self.registry.distrust(doubts)
    }
}
