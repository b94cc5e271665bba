//! The root filesystem of a stage in progress: a stack of layers whose digests may still be
//! pending.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{Semaphore, watch};

use crate::build::layered_tree::Tree;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::MAX_LAYERS;
use crate::store::{Inner, Lease};

/// A stack of layers. Cheap to clone.
#[derive(Clone, Default)]
pub(in crate::build) struct Files {
    /// The layers, lowest first.
    layers: Vec<Arc<Layer>>,
    /// For files mounted from a context, a content key that ignores timestamps.
    contents: Option<Digest>,
}

/// A layer that is leased for the lifetime of this value.
pub(in crate::build) struct Layer {
    /// The layer's ID in the store, available before its diff ID.
    name: Digest,
    /// The diff ID and a lease on it, once hashing has finished.
    settled: watch::Receiver<Option<Settled>>,
    _lease: Lease,
}

type Settled = Result<(Digest, Option<Arc<Lease>>), ImageError>;

impl Layer {
    /// Leases an existing layer. Returns `None` if it is no longer in the store.
    pub(in crate::build) fn known(store: &Arc<Inner>, diff_id: &Digest) -> Option<Arc<Self>> {
        let lease = Lease::new(store, vec![diff_id.clone()]);
        store.content.layer_size(diff_id)?;
        let settled = watch::channel(Some(Ok((diff_id.clone(), None)))).1;
        Some(Arc::new(Self { name: diff_id.clone(), settled, _lease: lease }))
    }

    /// Wraps a new layer and computes its diff ID in the background under a `hashing` permit.
    /// Hashing stops if the layer is dropped.
    pub(in crate::build) fn made(
        store: &Arc<Inner>,
        name: Digest,
        lease: Lease,
        hashing: Arc<Semaphore>,
    ) -> Arc<Self> {
        let (sender, settled) = watch::channel(None);
        let (store, own) = (Arc::clone(store), name.clone());
        let settle = move || {
            let found = store.settle_layer(&own, || !sender.is_closed());
            sender.send_replace(Some(found.map(|(digest, lease)| (digest, Some(Arc::new(lease))))));
        };
        tokio::spawn(async move {
            let _turn = hashing.acquire().await;
            tokio::task::spawn_blocking(settle).await
        });
        Arc::new(Self { name, settled, _lease: lease })
    }

    pub(in crate::build) async fn diff_id(&self) -> Result<Digest, ImageError> {
        if let Some(found) = &*self.settled.borrow() {
            return found.clone().map(|(digest, _)| digest);
        }
        let mut settled = self.settled.clone();
        match settled.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(found)) => found.clone().map(|(digest, _)| digest),
            _ => Err(ImageError::Interrupted(self.name.to_string())),
        }
    }
}

/// The image layers used by a build, deduplicated by diff ID.
#[derive(Default)]
pub(in crate::build) struct Known(Mutex<BTreeMap<Digest, Arc<Layer>>>);

impl Known {
    /// Leases the given layers. Returns `None` if any of them is no longer in the store.
    pub(in crate::build) fn files(&self, store: &Arc<Inner>, diff_ids: &[Digest]) -> Option<Files> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let layer = |diff_id: &Digest| match known.entry(diff_id.clone()) {
            Entry::Occupied(own) => Some(Arc::clone(own.get())),
            Entry::Vacant(own) => Some(Arc::clone(own.insert(Layer::known(store, diff_id)?))),
        };
        Some(Files { layers: diff_ids.iter().map(layer).collect::<Option<_>>()?, contents: None })
    }
}

impl Files {
    /// Wraps a layer of context files that this node created for the content key `contents`.
    pub(in crate::build) fn of_context(
        layer: Option<Arc<Layer>>,
        contents: Option<Digest>,
    ) -> Self {
        Self { layers: layer.into_iter().collect(), contents }
    }

    /// Returns whether the maximum number of layers has been reached.
    pub(in crate::build) fn is_full(&self) -> bool {
        self.layers.len() >= MAX_LAYERS
    }

    pub(in crate::build) fn with(&self, layer: Arc<Layer>) -> Self {
        let mut layers = self.layers.clone();
        layers.push(layer);
        Self { layers, contents: None }
    }

    /// Returns the store IDs of the layers.
    pub(in crate::build) fn names(&self) -> Vec<Digest> {
        self.layers.iter().map(|layer| layer.name.clone()).collect()
    }

    /// Returns whether [`Self::key`] would return without waiting.
    pub(in crate::build) fn is_settled(&self) -> bool {
        self.contents.is_some() || self.layers.iter().all(|layer| layer.settled.borrow().is_some())
    }

    /// Returns the digests that identify these files in cache keys, waiting for pending hashes.
    pub(in crate::build) async fn key(&self) -> Result<Vec<Digest>, ImageError> {
        match &self.contents {
            Some(contents) => Ok(vec![contents.clone()]),
            None => self.diff_ids().await,
        }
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
    pub(in crate::build) fn folders(&self, store: &Inner) -> Result<Vec<PathBuf>, ImageError> {
        let mut seen = BTreeSet::new();
        let distinct = self.layers.iter().rev().filter(|layer| seen.insert(&layer.name));
        let folder = |layer: &Arc<Layer>| {
            let folder = store.content.layer_files(&layer.name);
            folder.ok_or_else(|| ImageError::ContentGone { content: layer.name.clone() })
        };
        let mut folders = distinct.map(folder).collect::<Result<Vec<_>, _>>()?;
        if folders.is_empty() {
            folders.push(store.content.layout().empty());
        }
        Ok(folders)
    }

    pub(in crate::build) fn tree(&self, store: &Inner) -> Result<Tree, ImageError> {
        let folders = self.folders(store)?;
        let root = store.content.layout().root();
        Tree::of_layers(&folders).map_err(|error| ImageError::io("read", root, error))
    }
}
