//! The root filesystem of a stage in progress: a stack of layers whose digests may still be
//! pending.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use shoal_lock::Mutex;
use tokio::sync::{Semaphore, watch};

use crate::build::merged_layers::Tree;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::MAX_LAYERS;
use crate::store::{Inner, Lease};

/// A stack of layers. Cheap to clone.
#[derive(Clone, Default)]
pub(in crate::build) struct StageRootfs {
    /// The layers, lowest first.
    layers: Vec<Arc<Layer>>,
    /// A hash chain over the base image and every step since, including steps without a layer.
    /// `None` for an empty base.
    lineage: Option<Digest>,
    /// Whether the files are mounted from a context, so that `lineage` is a hash of their contents.
    is_context: bool,
}

/// A layer that is leased for the lifetime of this value.
pub(in crate::build) struct Layer {
    /// The layer's ID in the store, available before its diff ID.
    name: Digest,
    /// The diff ID and a lease on it, once hashing has finished.
    hashed: watch::Receiver<Option<HashResult>>,
    _lease: Lease,
}

type HashResult = Result<(Digest, Option<Arc<Lease>>), ImageError>;

impl Layer {
    /// Leases an existing layer. Returns `None` if it is no longer in the store.
    pub(in crate::build) fn existing(store: &Arc<Inner>, diff_id: &Digest) -> Option<Arc<Self>> {
        let lease = Lease::new(store, vec![diff_id.clone()]);
        store.content.layer_size(diff_id)?;
        let hashed = watch::channel(Some(Ok((diff_id.clone(), None)))).1;
        Some(Arc::new(Self { name: diff_id.clone(), hashed, _lease: lease }))
    }

    /// Wraps a new layer and computes its diff ID in the background under a `hashing` permit.
    /// Hashing stops if the layer is dropped.
    pub(in crate::build) fn pending(
        store: &Arc<Inner>,
        name: Digest,
        lease: Lease,
        hashing: Arc<Semaphore>,
    ) -> Arc<Self> {
        let (sender, hashed) = watch::channel(None);
        let store = Arc::clone(store);
        let temporary_id = name.clone();
        let hash = move || {
            let result = store.hash_layer(&temporary_id, || !sender.is_closed());
            sender
                .send_replace(Some(result.map(|(digest, lease)| (digest, Some(Arc::new(lease))))));
        };
        shoal_spawn::task(async move {
            let _permit = hashing.acquire().await;
            shoal_spawn::blocking(hash).await
        });
        Arc::new(Self { name, hashed, _lease: lease })
    }

    pub(in crate::build) async fn diff_id(&self) -> Result<Digest, ImageError> {
        if let Some(result) = &*self.hashed.borrow() {
            return result.clone().map(|(digest, _)| digest);
        }
        let mut hashed = self.hashed.clone();
        match hashed.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(result)) => result.clone().map(|(digest, _)| digest),
            _ => Err(ImageError::Interrupted(self.name.to_string())),
        }
    }
}

/// The image layers used by a build, deduplicated by diff ID.
#[derive(Default)]
pub(in crate::build) struct LayerCache(Mutex<BTreeMap<Digest, Arc<Layer>>>);

impl LayerCache {
    /// Leases the given layers. Returns `None` if any of them is no longer in the store.
    pub(in crate::build) fn files(
        &self,
        store: &Arc<Inner>,
        diff_ids: &[Digest],
    ) -> Option<StageRootfs> {
        let mut known = self.0.lock();
        let layer = |diff_id: &Digest| match known.entry(diff_id.clone()) {
            Entry::Occupied(slot) => Some(Arc::clone(slot.get())),
            Entry::Vacant(slot) => Some(Arc::clone(slot.insert(Layer::existing(store, diff_id)?))),
        };
        Some(StageRootfs {
            layers: diff_ids.iter().map(layer).collect::<Option<_>>()?,
            lineage: Some(chain(diff_ids)),
            is_context: false,
        })
    }
}

/// Hashes a sequence of digests.
fn chain<'a>(parts: impl IntoIterator<Item = &'a Digest>) -> Digest {
    Digest::of(parts.into_iter().map(Digest::as_str).collect::<String>().as_bytes())
}

impl StageRootfs {
    /// Wraps a layer of context files that this node created for the content key `contents`.
    pub(in crate::build) fn from_context(layer: Option<Arc<Layer>>, contents: Digest) -> Self {
        Self { layers: layer.into_iter().collect(), lineage: Some(contents), is_context: true }
    }

    /// Returns whether the maximum number of layers has been reached.
    pub(in crate::build) fn is_full(&self) -> bool {
        self.layers.len() >= MAX_LAYERS
    }

    /// Returns the root filesystem after the step result `id`, which added `layer`.
    pub(in crate::build) fn after(&self, id: &Digest, layer: Option<Arc<Layer>>) -> Self {
        let layers = self.layers.iter().cloned().chain(layer).collect();
        Self { layers, lineage: Some(chain(self.lineage.iter().chain([id]))), is_context: false }
    }

    /// Returns the digest from which the cache key of the next step derives.
    pub(in crate::build) fn lineage(&self) -> Option<&Digest> {
        self.lineage.as_ref()
    }

    /// Returns the store IDs of the layers.
    pub(in crate::build) fn names(&self) -> Vec<Digest> {
        self.layers.iter().map(|layer| layer.name.clone()).collect()
    }

    /// Returns whether [`Self::key`] would return without waiting.
    pub(in crate::build) fn is_hashed(&self) -> bool {
        self.is_context || self.layers.iter().all(|layer| layer.hashed.borrow().is_some())
    }

    /// Returns the digests that identify these files in cache keys, waiting for pending hashes.
    pub(in crate::build) async fn key(&self) -> Result<Vec<Digest>, ImageError> {
        // An imported cache can claim any lineage for its layers, so the key covers them too.
        let mut parts = if self.is_context { Vec::new() } else { self.diff_ids().await? };
        parts.extend(self.lineage.clone());
        Ok(parts)
    }

    /// Returns the diff IDs of the layers, waiting for pending hashes.
    pub(in crate::build) async fn diff_ids(&self) -> Result<Vec<Digest>, ImageError> {
        let mut all = Vec::with_capacity(self.layers.len());
        for layer in &self.layers {
            all.push(layer.diff_id().await?);
        }
        Ok(all)
    }

    /// Returns the layer directories, topmost first.
    pub(in crate::build) fn dirs(&self, store: &Inner) -> Result<Vec<PathBuf>, ImageError> {
        let mut seen = BTreeSet::new();
        let distinct = self.layers.iter().rev().filter(|layer| seen.insert(&layer.name));
        let dir = |layer: &Arc<Layer>| {
            let dir = store.content.layer_files(&layer.name);
            dir.ok_or_else(|| ImageError::ContentMissing { content: layer.name.clone() })
        };
        let mut dirs = distinct.map(dir).collect::<Result<Vec<_>, _>>()?;
        if dirs.is_empty() {
            dirs.push(store.content.layout().empty());
        }
        Ok(dirs)
    }

    pub(in crate::build) fn tree(&self, store: &Inner) -> Result<Tree, ImageError> {
        let dirs = self.dirs(store)?;
        let root = store.content.layout().root();
        Tree::from_layers(&dirs).map_err(|error| ImageError::io("read", root, error))
    }
}
