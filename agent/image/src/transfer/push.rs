//! Pushes local images to a registry, uploading only missing blobs. Locally built layers are
//! compressed first, and each is uploaded as soon as it is ready.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::sync::Semaphore;

use crate::archive::save::Bundle;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::{self, Blob, Document};
use crate::oci::reference::Reference;
use crate::progress::{LayerState, LayerTracker, PullEvent, PullTracker, follow};
use crate::registry::{RegistryCredentials, Session};
use crate::store::{ImageStore, Index, Inner, LayerBlob, Lease, assemble};

/// Maximum number of concurrent uploads, as in Docker.
const MAX_CONCURRENT_UPLOADS: usize = 5;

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
        let tracker = Arc::new(PullTracker::default());
        let work = push(&self.inner, reference, credentials, &tracker);
        follow(&tracker, work, progress).await
    }
}

async fn push(
    store: &Arc<Inner>,
    reference: &Reference,
    credentials: &RegistryCredentials,
    tracker: &PullTracker,
) -> Result<Digest, ImageError> {
    let name = reference.familiar();
    let Some(tag) = reference.tag().filter(|_| reference.digest().is_none()) else {
        return Err(ImageError::PushDigest(reference.clone()));
    };
    let index = store.catalog.current();
    let id = index.by_reference(reference).ok_or_else(|| ImageError::NotFound(name.clone()))?;
    let (known, wanted, top) = (Arc::clone(&index), id.clone(), index.top_digest(reference));
    let listed = store.blocking(&name, move |store| store.push_set(&known, &wanted, top));
    let (list, ids) = listed.await?;
    let layers = layers(&index, &ids);
    let _lease = Lease::new(store, ids.iter().chain(&layers).cloned().collect());
    let size = |layer: &Digest| store.content.layer_blob(layer).map_or(0, |blob| blob.size);
    let rows = layers.iter().map(|layer| LayerTracker::new(layer.clone(), size(layer))).collect();
    let rows: &Vec<LayerTracker> = tracker.rows.get_or_init(|| rows);

    let others = layers.iter().map(|layer| index.repositories_with(layer, reference));
    let others: Vec<Vec<String>> = others.collect();
    let readable: BTreeSet<&String> = others.iter().flatten().collect();
    let session = store.registries.session_to_push(reference, &readable, credentials).await?;
    let transfer = Transfer::new(store, &session);
    // Upload the small configs first, so that a permission error is reported before any layer is
    // compressed.
    for id in &ids {
        transfer.send_config(id).await?;
    }
    let sent = layers.iter().zip(&others).zip(rows);
    try_join_all(sent.map(|((layer, others), row)| transfer.send_layer(layer, others, row)))
        .await?;

    let mut bundles = Vec::new();
    for id in ids {
        let top = index.top_digest(reference);
        let mut bundle =
            store.blocking(&name, move |store| store.bundle(&id, top.as_ref())).await?;
        // Reuse the original manifest if possible, which preserves its digest and signatures.
        if let Some(original) = bundle.original.take()
            && transfer.has_all_layers(&original, &readable).await?
        {
            bundle.manifest = (Digest::of(&original), original);
        }
        bundles.push(bundle);
    }
    let list = list.map(|list| updated_index(list, &bundles, &index));
    if list.is_some() {
        for Bundle { manifest: (digest, own), .. } in &bundles {
            let kind = manifest::media_type(own);
            session.put_manifest(digest.as_str(), kind, own.clone()).await?;
        }
    }
    let (digest, manifest) = list.as_ref().unwrap_or(&bundles[0].manifest).clone();
    session.put_manifest(tag, manifest::media_type(&manifest), manifest.clone()).await?;
    let _ = tracker.resolved.set(digest.clone());

    let names = [reference.with_digest(digest.clone()), reference.clone()];
    let top = digest.clone();
    let keep = move |store: &Arc<Inner>| {
        store.store_manifests(&bundles, list.as_ref())?;
        store.add(|index| {
            // The image may have been removed or retagged during the push.
            if index.by_reference(&names[1]).as_ref() == Some(&id) {
                index.add_names(&id, &names, &top, SystemTime::now());
            }
            Ok(())
        })
    };
    store.blocking(&name, keep).await?;
    tracing::info!(image = name, %digest, "image pushed");
    Ok(digest)
}

/// Returns the distinct layers of the images, lowest first.
fn layers(index: &Index, ids: &[Digest]) -> Vec<Digest> {
    let all = ids.iter().filter_map(|id| index.images.get(id)).flat_map(|image| &image.layers);
    distinct(all).cloned().collect()
}

fn distinct<'a>(all: impl Iterator<Item = &'a Digest>) -> impl Iterator<Item = &'a Digest> {
    let mut seen = BTreeSet::new();
    all.filter(move |digest| seen.insert(*digest))
}

/// Uploads the blobs of an image to one repository.
struct Transfer<'a> {
    store: &'a Arc<Inner>,
    session: &'a Session,
    /// Limits concurrent compression to one layer per core.
    packing: Semaphore,
    sending: Semaphore,
}

impl<'a> Transfer<'a> {
    fn new(store: &'a Arc<Inner>, session: &'a Session) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let (packing, sending) = (Semaphore::new(cores), Semaphore::new(MAX_CONCURRENT_UPLOADS));
        Self { store, session, packing, sending }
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
        own: &[u8],
        others: &BTreeSet<&String>,
    ) -> Result<bool, ImageError> {
        let Ok(Document::Manifest(own)) = manifest::read(None, own) else { return Ok(false) };
        let others: Vec<String> = others.iter().copied().cloned().collect();
        for layer in &own.layers {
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
    ) -> Result<(), ImageError> {
        let counter = row.counter();
        if let Some(length) = self.store.uncompressed(layer) {
            let _permit = self.packing.acquire().await;
            row.set_total(length);
            counter.set(LayerState::Packing);
            let (wanted, packed) = (layer.clone(), Arc::clone(&counter));
            let pack = move |store: &Arc<Inner>| store.compress_layer(&wanted, &packed);
            self.store.blocking(layer.as_str(), pack).await?;
            counter.set(LayerState::Waiting);
            counter.rewind(0);
        }
        let blob = self.store.content.layer_blob(layer);
        let gone = || ImageError::ContentMissing { content: layer.clone() };
        let LayerBlob { digest, size, .. } = blob.ok_or_else(gone)?;
        row.set_total(size);
        let _permit = self.sending.acquire().await;
        let path = self.store.content.layout().blob(&digest);
        let state = self.session.upload(&Blob { digest, size }, path, others, &counter).await?;
        counter.set(state);
        Ok(())
    }
}

/// An optional index and the distinct IDs of the images to push.
type PushSet = (Option<(Digest, Bytes)>, Vec<Digest>);

/// Regenerates the index if any of its manifest digests has changed.
fn updated_index(list: (Digest, Bytes), bundles: &[Bundle], index: &Index) -> (Digest, Bytes) {
    let is_same = match manifest::read(None, &list.1) {
        Ok(Document::Index(old)) => {
            distinct(old.digests()).eq(bundles.iter().map(|one| &one.manifest.0))
        }
        _ => false,
    };
    if is_same {
        return list;
    }
    let listed = bundles.iter().map(|Bundle { manifest: (digest, bytes), config, .. }| {
        (digest.clone(), bytes.clone(), index.images[&config.0].platform.clone())
    });
    assemble::index(&listed.collect::<Vec<_>>())
}

impl Inner {
    /// Returns the index `top` with all of its images if they are all local. Otherwise returns just
    /// the image `id`.
    fn push_set(
        &self,
        index: &Index,
        id: &Digest,
        top: Option<Digest>,
    ) -> Result<PushSet, ImageError> {
        let alone = Ok((None, vec![id.clone()]));
        let Some(top) = top else { return alone };
        let bytes = self.content.read_blob(&top)?;
        let Ok(Document::Index(list)) = manifest::read(None, &bytes) else { return alone };
        let image = |manifest: &Digest| {
            let mut all = index.images.iter();
            all.find(|(_, one)| one.documents.contains(manifest)).map(|(id, _)| id.clone())
        };
        match list.digests().map(image).collect::<Option<Vec<Digest>>>() {
            Some(all) if all.len() > 1 => {
                Ok((Some((top, bytes.into())), distinct(all.iter()).cloned().collect()))
            }
            _ => alone,
        }
    }
}
