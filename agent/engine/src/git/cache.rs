//! Keeps repositories and LFS objects between syncs, so that a fetch transfers only what has changed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use shoal_lock::Mutex;
use tokio_util::task::AbortOnDropHandle;

use crate::helper::scratch::Scratch;

const MAX_ENTRIES: usize = 512;
/// The cache holds this many times the highest fetch limit among its entries.
const MAX_FETCHES: u64 = 2;
const IDLE_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

/// The directories that no fetch is writing to, oldest first. A failed or canceled fetch does not
/// return its repository, so no lock file or partial pack is ever reused.
#[derive(Clone, Default)]
pub(super) struct Cache(Arc<Mutex<VecDeque<Entry>>>);

/// A directory with a repository or with LFS objects.
#[derive(Clone)]
pub(super) struct CachedDir {
    pub(super) scratch: Arc<Scratch>,
    /// The commit that was last fetched into a repository. Empty for a new one.
    pub(super) commit: String,
}

struct Entry {
    key: String,
    dir: CachedDir,
    bytes: u64,
    fetch_limit: u64,
    _expiry: AbortOnDropHandle<()>,
}

impl CachedDir {
    pub(super) fn new(scratch: Scratch) -> Self {
        Self { scratch: Arc::new(scratch), commit: String::new() }
    }
}

impl Cache {
    pub(super) fn take(&self, key: &str) -> Option<CachedDir> {
        let mut entries = self.0.lock();
        let index = entries.iter().position(|entry| entry.key == key)?;
        entries.remove(index).map(|entry| entry.dir)
    }

    /// Keeps `dir`, which has `bytes` of a source with `fetch_limit`, and drops the oldest entries
    /// that no longer fit.
    pub(super) fn keep(&self, key: String, dir: CachedDir, bytes: u64, fetch_limit: u64) {
        let (cache, expired) = (self.clone(), key.clone());
        let expiry = AbortOnDropHandle::new(shoal_spawn::task(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            cache.take(&expired);
        }));

        let mut entries = self.0.lock();
        entries.retain(|entry| entry.key != key);
        entries.push_back(Entry { key, dir, bytes, fetch_limit, _expiry: expiry });
        while is_overfull(&entries) {
            entries.pop_front();
        }
    }

    /// Drops all entries, to free disk space.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

fn is_overfull(entries: &VecDeque<Entry>) -> bool {
    let bytes: u64 = entries.iter().map(|entry| entry.bytes).sum();
    let fetch_limit = entries.iter().map(|entry| entry.fetch_limit).max().unwrap_or(0);
    entries.len() > MAX_ENTRIES || bytes > fetch_limit.saturating_mul(MAX_FETCHES)
}
