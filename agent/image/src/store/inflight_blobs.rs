//! Blobs on their way into the store: other nodes are given what has come of them.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::oci::digest::Digest;

/// What is under way, by digest. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Arrivals(Arc<Mutex<BTreeMap<Digest, Coming>>>);

#[derive(Debug, Default)]
struct Coming {
    /// How many pieces of work bring it.
    count: usize,
    /// Where the last of them writes it, unchecked as it is.
    file: Option<Arc<File>>,
}

/// A blob that is being brought, until dropped.
#[derive(Debug)]
pub(crate) struct Arrival {
    all: Arrivals,
    blob: Digest,
}

impl Arrivals {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Digest, Coming>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self, blob: &Digest) -> Arrival {
        self.lock().entry(blob.clone()).or_default().count += 1;
        Arrival { all: self.clone(), blob: blob.clone() }
    }

    /// A blob is written to that file from now on. Nothing happens when it is not for others.
    pub(crate) fn show(&self, blob: &Digest, file: &File) {
        if let Some(coming) = self.lock().get_mut(blob) {
            coming.file = file.try_clone().ok().map(Arc::new);
        }
    }

    /// The file that a blob is being written to, once there is one; nothing when it is not under way.
    pub(crate) fn file(&self, blob: &Digest) -> Option<Option<Arc<File>>> {
        self.lock().get(blob).map(|coming| coming.file.clone())
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        if let Some(coming) = all.get_mut(&self.blob) {
            coming.count -= 1;
            if coming.count == 0 {
                all.remove(&self.blob);
            }
        }
    }
}
