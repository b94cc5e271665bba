//! What of this node's images others can have, as it changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;

use crate::oci::digest::Digest;
use crate::store::{ImageStore, Index};

/// The manifests and indexes of all images that are here.
#[derive(Debug)]
pub struct Inventory {
    index: watch::Receiver<Arc<Index>>,
}

impl ImageStore {
    /// Follows what is here.
    #[must_use]
    pub fn inventory(&self) -> Inventory {
        let mut index = self.inner.catalog.watch();
        index.mark_changed();
        Inventory { index }
    }
}

impl Inventory {
    /// What is here now, as soon as it may be another than when this was last asked; at once for the first time.
    pub async fn next(&mut self) -> BTreeSet<Digest> {
        // The store is gone with the agent: nothing changes any more.
        if self.index.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        let index = self.index.borrow();
        index.images.values().flat_map(|image| &image.documents).cloned().collect()
    }
}
