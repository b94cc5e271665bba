//! The state that the API shares with the leader's loop, because storing it would cost Raft writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Waker;

use shoal_core::store::GitSource;
use shoal_lock::Mutex;
use shoal_proto::{GitSourceId, Timestamp};

use super::{GitRunner, SyncLog};

/// A manager's runner, poll requests and logs. Clones share their state.
#[derive(Clone)]
pub struct GitHandle {
    pub(crate) runner: Arc<dyn GitRunner>,
    pub(super) shared: Arc<Mutex<Shared>>,
}

/// Lasts for one term as the leader.
#[derive(Default)]
pub(super) struct Shared {
    /// The sources for which a webhook has arrived.
    pub(super) requested: BTreeSet<GitSourceId>,
    /// Wakes the loop.
    pub(super) waker: Option<Waker>,
    pub(super) polled_at: BTreeMap<GitSourceId, Timestamp>,
    /// The log of each source's latest [attempt](GitSource::attempt).
    pub(super) logs: BTreeMap<(GitSourceId, (u64, u32)), SyncLog>,
}

impl GitHandle {
    pub(crate) fn new(runner: Arc<dyn GitRunner>) -> Self {
        Self { runner, shared: Arc::default() }
    }

    /// Makes the loop poll a source soon.
    pub(crate) fn request_poll(&self, source: GitSourceId) {
        let mut shared = self.shared.lock();
        shared.requested.insert(source);
        shared.waker.iter().for_each(Waker::wake_by_ref);
    }

    pub(crate) fn polled_at(&self, source: GitSourceId) -> Option<Timestamp> {
        self.shared.lock().polled_at.get(&source).copied()
    }

    /// Returns the log of the source's latest sync, if this leader has run it.
    pub(crate) fn log(&self, source: &GitSource) -> Option<SyncLog> {
        self.shared.lock().logs.get(&(source.id, source.attempt())).cloned()
    }
}
