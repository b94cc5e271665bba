//! The link between a sync and the trees that it opens.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use shoal_lock::Mutex;
use shoal_proto::git_lfs::LfsFile;
use tokio::sync::watch;

/// An entry whose contents are not in the archive.
pub(in crate::checkout) enum Unfetched {
    /// A path of the commit itself.
    Deferred,
    Submodule,
    LfsFile(LfsFile),
    /// A pointer file that is malformed, or needs an LFS extension.
    InvalidPointer,
}

/// Limits and cancels the work on a tree, and learns which contents that work has lacked.
#[derive(Clone)]
pub(crate) struct Observer {
    pub(super) stack: String,
    /// Closed when the deploy is canceled.
    caller: watch::Receiver<()>,
    /// The source's fetch limit in bytes.
    pub(super) fetch_limit: u64,
    wanted: Arc<Mutex<BTreeMap<PathBuf, Unfetched>>>,
    /// Whether the sync needs the files of its build contexts, and not only their hashes.
    needs_contexts: Arc<AtomicBool>,
}

impl Observer {
    pub(in crate::checkout) fn new(
        stack: &str,
        caller: watch::Receiver<()>,
        fetch_limit: u64,
    ) -> Self {
        Self {
            stack: stack.to_owned(),
            caller,
            fetch_limit,
            wanted: Arc::default(),
            needs_contexts: Arc::default(),
        }
    }

    /// Makes the trees list all build contexts from now on, even those that have not changed.
    pub(in crate::checkout) fn require_contexts(&self) {
        self.needs_contexts.store(true, Ordering::Relaxed);
    }

    pub(super) fn may_recall(&self) -> bool {
        !self.needs_contexts.load(Ordering::Relaxed)
    }

    /// Returns the entries that were asked for in vain since the last call, by absolute path.
    pub(in crate::checkout) fn take_wanted(&self) -> BTreeMap<PathBuf, Unfetched> {
        std::mem::take(&mut *self.wanted.lock())
    }

    pub(super) fn want(&self, path: &Path, entry: Unfetched) {
        self.wanted.lock().insert(path.to_owned(), entry);
    }

    pub(super) fn is_canceled(&self) -> bool {
        self.caller.has_changed().is_err()
    }
}
