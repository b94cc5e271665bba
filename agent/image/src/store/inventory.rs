//! Watches the set of images that this node can serve to its peers.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;

use crate::oci::digest::Digest;
use crate::store::{ImageStore, Index};

/// A watcher of the manifest and index digests of all local images.
#[derive(Debug)]
pub struct Inventory {
    index: watch::Receiver<Arc<Index>>,
}

impl ImageStore {
    /// Returns a watcher of the local images.
    #[must_use]
    pub fn inventory(&self) -> Inventory {
        let mut index = self.inner.catalog.watch();
        index.mark_changed();
        Inventory { index }
    }
}

impl Inventory {
    /// Waits until the local images may have changed and returns their manifest and index digests.
    /// The first call returns immediately.
    pub async fn next(&mut self) -> BTreeSet<Digest> {
        // The store was dropped during shutdown, so there will be no more changes.
        if self.index.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        let index = self.index.borrow();
        index.images.values().flat_map(|image| &image.documents).cloned().collect()
    }
}
