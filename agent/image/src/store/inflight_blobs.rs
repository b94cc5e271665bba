//! Tracks blobs that are still downloading, so that peers can stream the part received so far.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;

use shoal_lock::{Mutex, MutexGuard};

use crate::oci::digest::Digest;

/// The blobs being downloaded, by digest. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub(crate) struct InflightBlobs(Arc<Mutex<BTreeMap<Digest, InflightBlob>>>);

#[derive(Debug, Default)]
struct InflightBlob {
    /// The number of operations that are fetching the blob.
    count: usize,
    /// The file that the most recent download writes to. Its contents are unverified.
    file: Option<Arc<File>>,
}

/// A guard that marks a blob as in flight until dropped.
#[derive(Debug)]
pub(crate) struct InflightGuard {
    all: InflightBlobs,
    blob: Digest,
}

impl InflightBlobs {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Digest, InflightBlob>> {
        self.0.lock()
    }

    pub(crate) fn begin(&self, blob: &Digest) -> InflightGuard {
        self.lock().entry(blob.clone()).or_default().count += 1;
        InflightGuard { all: self.clone(), blob: blob.clone() }
    }

    /// Publishes the file that `blob` is being written to. Does nothing unless the blob was
    /// registered with `begin`.
    pub(crate) fn set_file(&self, blob: &Digest, file: &File) {
        if let Some(entry) = self.lock().get_mut(blob) {
            entry.file = file.try_clone().ok().map(Arc::new);
        }
    }

    /// Returns the file that `blob` is being written to: `None` if it is not in flight, or
    /// `Some(None)` if writing has not started.
    pub(crate) fn file(&self, blob: &Digest) -> Option<Option<Arc<File>>> {
        self.lock().get(blob).map(|entry| entry.file.clone())
    }
}

impl Drop for InflightGuard {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        if let Some(entry) = all.get_mut(&self.blob) {
            entry.count -= 1;
            if entry.count == 0 {
                all.remove(&self.blob);
            }
        }
    }
}
