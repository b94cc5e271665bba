//! Leases protect content that an operation needs before any image refers to it.

use std::sync::Arc;

use super::Inner;
use crate::oci::digest::Digest;

/// Protects blobs and layers from garbage collection, even before they are stored. Dropping it
/// schedules a collection.
pub(crate) struct Lease {
    store: Arc<Inner>,
    digests: Vec<Digest>,
}

impl Lease {
    pub(crate) fn new(store: &Arc<Inner>, digests: Vec<Digest>) -> Self {
        store.content.pin(&digests);
        Self { store: Arc::clone(store), digests }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.store.content.unpin(&self.digests);
        self.store.content.deleter().collect(Arc::downgrade(&self.store));
    }
}
