//! Keeps large repositories between syncs, so that a fetch transfers only what has changed.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::command::Usage;
use crate::helper::scratch::Scratch;

const MAX_REPOSITORIES: usize = 8;
/// The sizes that are kept. A smaller repository is quickly fetched again.
const KEPT_BYTES: Range<u64> = (1 << 20)..(128 << 20);
/// Each fetch adds a pack. A repository with too many files is deleted rather than repacked.
const MAX_FILES: u64 = 150;
const IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The unused repositories, oldest first. A failed or canceled fetch does not return its repository,
/// so no lock file or partial pack is ever reused.
#[derive(Clone, Default)]
pub(super) struct Cache(Arc<Mutex<VecDeque<Entry>>>);

struct Entry {
    key: String,
    repository: Scratch,
    _expiry: AbortOnDropHandle<()>,
}

impl Cache {
    pub(super) fn take(&self, key: &str) -> Option<Scratch> {
        let mut entries = self.0.lock();
        let index = entries.iter().position(|entry| entry.key == key)?;
        entries.remove(index).map(|entry| entry.repository)
    }

    /// Keeps `repository` if its size is suitable, and otherwise deletes it.
    pub(super) fn offer(&self, key: String, repository: Scratch, usage: Usage) {
        if !KEPT_BYTES.contains(&usage.bytes) || usage.files > MAX_FILES {
            return;
        }
        let (cache, expired) = (self.clone(), key.clone());
        let expiry = shoal_spawn::task(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            cache.take(&expired);
        });
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.key != key);
        if entries.len() == MAX_REPOSITORIES {
            entries.pop_front();
        }
        entries.push_back(Entry { key, repository, _expiry: AbortOnDropHandle::new(expiry) });
    }
}
