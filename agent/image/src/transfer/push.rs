//! Pushes local images to a registry, uploading only missing blobs. Uncompressed layers are
//! compressed first, and each is uploaded as soon as it is ready.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::sync::Semaphore;

use crate::archive::multi_platform::{distinct, updated_index};
use crate::archive::save::Bundle;
use crate::error::ImageError;
use crate::layer::Compression;
use crate::oci::digest::Digest;
use crate::oci::manifest::{self, Blob, Document};
use crate::oci::reference::Reference;
use crate::progress::{LayerState, LayerTracker, PullEvent, PullTracker, follow};
use crate::registry::{RegistryCredentials, Session};
use crate::store::{ImageStore, Index, Inner, LayerBlob, Lease, assemble};

/// Maximum number of concurrent uploads, as in Docker.
const MAX_CONCURRENT_UPLOADS: usize = 5;

/// How a pushed image is named in the registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PushMode {
    /// By its tag and its digest.
    Tagged,
    /// Only by its digest. The tag in the registry is left unchanged.
    DigestOnly,
}

impl ImageStore {
    /// Pushes an image to the registry in its name, reports to `progress` and returns the pushed
    /// digest. Dropping the future cancels the push, and uploaded blobs remain in the registry.
    ///
    /// # Errors
    ///
    /// Fails if the image does not exist locally, or if the registry is unreachable or rejects it.
    pub async fn push(
        &self,
        reference: &Reference,
        credentials: &RegistryCredentials,
        progress: impl FnMut(PullEvent) + Send,
    ) -> Result<Digest, ImageError> {
        self.push_as(reference, PushMode::Tagged, credentials, progress).await
    }

    /// Pushes an image like [`Self::push`], with or without its tag.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::push`].
    pub async fn push_as(
        &self,
        reference: &Reference,
        mode: PushMode,
        credentials: &RegistryCredentials,
        progress: impl FnMut(PullEvent) + Send,
    ) -> Result<Digest, ImageError> {
        let tracker = Arc::new(PullTracker::default());
        let work = push(&self.inner, reference, mode, credentials, &tracker);
        follow(&tracker, work, progress).await
    }
}

async fn push(
    store: &Arc<Inner>,
    reference: &Reference,
    mode: PushMode,
    credentials: &RegistryCredentials,
    tracker: &PullTracker,
) -> Result<Digest, ImageError> {
    let name = reference.familiar();
    let Some(tag) = reference.tag().filter(|_| reference.digest().is_none()) else {
        return Err(ImageError::PushDigest(reference.clone()));
    };
    let index = store.catalog.current();
    let id = index.by_reference(reference).ok_or_else(|| ImageError::NotFound(name.clone()))?;

    let known = Arc::clone(&index);
    let wanted = id.clone();
    let top = index.top_digest(reference);
    let listed = store.blocking(&name, move |store| {
        let (list, ids) = store.platform_set(&known, &wanted, top.clone())?;
        let published = top.filter(|top| known.is_published(top));
        let preserved = published.map(|top| store.listed_blobs(&ids, &top)).transpose()?;
        Ok((list, ids, preserved.unwrap_or_default()))
    });
    // `list` is the multi-platform index, if any, and `ids` are the images to push.
    let (list, ids, preserved) = listed.await?;

    let images = ImageStore { inner: Arc::clone(store) };
    for id in &ids {
        images.authorize(id, &name, credentials).await?;
    }

    let layers = layers(&index, &ids);
    let _lease = Lease::new(store, ids.iter().chain(&layers).cloned().collect());
    let size = |layer: &Digest| store.content.layer_blob(layer).map_or(0, |blob| blob.size);
    let rows = layers.iter().map(|layer| LayerTracker::new(layer.clone(), size(layer))).collect();
    let rows: &Vec<LayerTracker> = tracker.rows.get_or_init(|| rows);

    let mount_candidates = layers.iter().map(|layer| index.repositories_with(layer, reference));
    let mount_candidates: Vec<Vec<String>> = mount_candidates.collect();
    let all_mount_candidates: BTreeSet<&String> = mount_candidates.iter().flatten().collect();
    let session = store.registries.session_to_push(reference, credentials).await?;
    let transfer = Transfer::new(store, &session, preserved);

    // Upload the small configs first, so that a permission error is reported before any layer is
    // compressed.
    for id in &ids {
        transfer.send_config(id).await?;
    }
    let sent = layers.iter().zip(&mount_candidates).zip(rows);
    let sent = sent
        .map(|((layer, mount_candidates), row)| transfer.send_layer(layer, mount_candidates, row));
    let sent = try_join_all(sent).await?;
    let sent: BTreeMap<&Digest, LayerBlob> = layers.iter().zip(sent).collect();

    let mut bundles = Vec::new();
    for id in ids {
        let top = index.top_digest(reference);
        let mut bundle =
            store.blocking(&name, move |store| store.bundle(&id, top.as_ref())).await?;
        use_sent_blobs(&mut bundle, &sent);
        // Reuse the original manifest if possible, which preserves its digest and signatures.
        if let Some(original) = bundle.original.take()
            && transfer.has_all_layers(&original, &all_mount_candidates).await?
        {
            bundle.manifest = (Digest::of(&original), original);
        }
        bundles.push(bundle);
    }

    let list = list.map(|list| updated_index(list, &bundles, &index));
    let digest = put_manifests(&session, tag, mode, &bundles, list.as_ref()).await?;
    let _ = tracker.resolved.set(digest.clone());

    let names = [reference.with_digest(digest.clone()), reference.clone()];
    let top = digest.clone();
    let record_push = move |store: &Arc<Inner>| {
        store.store_manifests(&bundles, list.as_ref())?;
        store.add(|index| {
            // The image may have been removed or retagged during the push.
            let [_, tagged] = &names;
            if index.by_reference(tagged).as_ref() == Some(&id) {
                // A push by digest records only the digest reference, which comes first.
                let names = if mode == PushMode::Tagged { &names[..] } else { &names[..1] };
                index.add_names(&id, names, &top, SystemTime::now());
            }
            Ok(())
        })
    };
    store.blocking(&name, record_push).await?;
    tracing::info!(image = name, %digest, "image pushed");
    Ok(digest)
}

/// Regenerates the bundle's manifest if a layer was uploaded with another compression.
fn use_sent_blobs(bundle: &mut Bundle, sent: &BTreeMap<&Digest, LayerBlob>) {
    if bundle.layers.iter().any(|(layer, blob)| sent[layer] != *blob) {
        let blobs: Vec<_> = bundle.layers.iter().map(|(layer, _)| sent[layer].clone()).collect();
        let (id, config) = &bundle.config;
        let bytes = assemble::to_json(&assemble::manifest(id, config.len() as u64, &blobs));
        bundle.manifest = (Digest::of(&bytes), bytes.into());
    }
}

/// Uploads the manifests, and then the index `list` if there is one. Returns the digest of the last
/// document.
async fn put_manifests(
    session: &Session,
    tag: &str,
    mode: PushMode,
    bundles: &[Bundle],
    list: Option<&(Digest, Bytes)>,
) -> Result<Digest, ImageError> {
    if list.is_some() {
        for Bundle { manifest: (digest, bytes), .. } in bundles {
            let kind = manifest::media_type(bytes);
            session.put_manifest(digest.as_str(), kind, bytes.clone()).await?;
        }
    }

    let (digest, manifest) = list.unwrap_or(&bundles[0].manifest).clone();
    let version = if mode == PushMode::Tagged { tag } else { digest.as_str() };
    session.put_manifest(version, manifest::media_type(&manifest), manifest.clone()).await?;
    Ok(digest)
}

/// Returns the distinct layers of the images, lowest first.
fn layers(index: &Index, ids: &[Digest]) -> Vec<Digest> {
    let all = ids.iter().filter_map(|id| index.images.get(id)).flat_map(|image| &image.layers);
    distinct(all).cloned().collect()
}

/// Uploads the blobs of an image to one repository.
struct Transfer<'a> {
    store: &'a Arc<Inner>,
    session: &'a Session,
    /// Limits concurrent compression to one layer per core.
    packing: Semaphore,
    sending: Semaphore,
    /// The blobs to upload unchanged, because a registry already knows the image's digest.
    preserved: BTreeSet<Digest>,
}

impl<'a> Transfer<'a> {
    fn new(store: &'a Arc<Inner>, session: &'a Session, preserved: BTreeSet<Digest>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let packing = Semaphore::new(cores);
        let sending = Semaphore::new(MAX_CONCURRENT_UPLOADS);
        Self { store, session, packing, sending, preserved }
    }

    async fn send_config(&self, id: &Digest) -> Result<(), ImageError> {
        let wanted = id.clone();
        let read = move |store: &Arc<Inner>| store.content.read_blob(&wanted);
        let size = self.store.blocking(id.as_str(), read).await?.len() as u64;
        let path = self.store.content.layout().blob(id);
        let blob = Blob { digest: id.clone(), size };
        self.session.upload(&blob, path, &[], &Arc::default()).await?;
        Ok(())
    }

    /// Returns whether the repository has every layer of the manifest or can mount it from
    /// `others`.
    async fn has_all_layers(
        &self,
        manifest_bytes: &[u8],
        others: &BTreeSet<&String>,
    ) -> Result<bool, ImageError> {
        let Ok(Document::Manifest(parsed)) = manifest::read(None, manifest_bytes) else {
            return Ok(false);
        };
        let others: Vec<String> = others.iter().copied().cloned().collect();
        for layer in &parsed.layers {
            if self.session.find_or_mount(&layer.digest, &others).await?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compresses a layer if necessary and uploads it. `others` are candidate repositories for a
    /// cross-repository mount.
    async fn send_layer(
        &self,
        layer: &Digest,
        others: &[String],
        row: &LayerTracker,
    ) -> Result<LayerBlob, ImageError> {
        let counter = row.counter();
        if let Some(length) = self.store.uncompressed(layer) {
            let _permit = self.packing.acquire().await;
            row.set_total(length);
            counter.set(LayerState::Packing);
            let wanted = layer.clone();
            let packed = Arc::clone(&counter);
            let pack = move |store: &Arc<Inner>| store.compress_layer(&wanted, &packed);
            self.store.blocking(layer.as_str(), pack).await?;
            counter.set(LayerState::Waiting);
            counter.rewind(0);
        }

        let blob = self.store.content.layer_blob(layer);
        let gone = || ImageError::ContentMissing { content: layer.clone() };
        let blob = blob.ok_or_else(gone)?;
        if blob.compression == Compression::None && !self.preserved.contains(&blob.digest) {
            return self.send_compressed_copy(layer, others, row).await;
        }
        let path = self.store.content.layout().blob(&blob.digest);
        self.upload(blob, path, others, row).await
    }

    /// Uploads a temporary, compressed copy of an imported or loaded layer. The stored blob is not
    /// replaced, because services may be pinned to a manifest that lists it.
    async fn send_compressed_copy(
        &self,
        layer: &Digest,
        others: &[String],
        row: &LayerTracker,
    ) -> Result<LayerBlob, ImageError> {
        let pushed = || self.store.pushed_blobs.lock();
        let counter = row.counter();
        let known = pushed().get(layer).cloned();
        if let Some(blob) = known
            && let Some(state) = self.session.find_or_mount(&blob.digest, others).await?
        {
            counter.set(state);
            return Ok(blob);
        }

        let permit = self.packing.acquire().await;
        counter.set(LayerState::Packing);
        let wanted = layer.clone();
        let packed = Arc::clone(&counter);
        let pack = move |store: &Arc<Inner>| {
            let staging = store.content.staging()?;
            let path = staging.path().join("archive");
            Ok((store.write_compressed(&wanted, &path, &packed)?.0, path, staging))
        };
        let (blob, path, _staging) = self.store.blocking(layer.as_str(), pack).await?;
        drop(permit);

        counter.set(LayerState::Waiting);
        counter.rewind(0);
        pushed().insert(layer.clone(), blob.clone());
        self.upload(blob, path, others, row).await
    }

    async fn upload(
        &self,
        blob: LayerBlob,
        path: PathBuf,
        others: &[String],
        row: &LayerTracker,
    ) -> Result<LayerBlob, ImageError> {
        row.set_total(blob.size);
        let _permit = self.sending.acquire().await;
        let counter = row.counter();
        let sent = Blob { digest: blob.digest.clone(), size: blob.size };
        counter.set(self.session.upload(&sent, path, others, &counter).await?);
        Ok(blob)
    }
}

impl Inner {
    /// Returns the layer blobs that the manifest or index `top` lists for the images `ids`.
    fn listed_blobs(
        self: &Arc<Self>,
        ids: &[Digest],
        top: &Digest,
    ) -> Result<BTreeSet<Digest>, ImageError> {
        let mut blobs = BTreeSet::new();
        for id in ids {
            let bundle = self.bundle(id, Some(top))?;
            let bytes = bundle.original.as_ref().unwrap_or(&bundle.manifest.1);
            if let Ok(Document::Manifest(parsed)) = manifest::read(None, bytes) {
                blobs.extend(parsed.layers.into_iter().map(|layer| layer.digest));
            }
        }
        Ok(blobs)
    }
}
