//! The link between a sync and the trees that it opens.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_lock::Mutex;
use shoal_proto::git_lfs::LfsFile;
use tokio::sync::watch;

/// An entry whose contents are not in the archive.
pub(in crate::checkout) enum Unfetched {
    Submodule,
    LfsFile(LfsFile),
    /// A pointer file that is malformed, or needs an LFS extension.
    InvalidPointer,
}

/// Limits and cancels the work on a tree, and learns which contents that work has lacked.
#[derive(Clone)]
pub(crate) struct Observer {
    /// Closed when the deploy is canceled.
    caller: watch::Receiver<()>,
    /// The source's fetch limit in bytes.
    pub(super) fetch_limit: u64,
    wanted: Arc<Mutex<BTreeMap<PathBuf, Unfetched>>>,
}

impl Observer {
    pub(in crate::checkout) fn new(caller: watch::Receiver<()>, fetch_limit: u64) -> Self {
        Self { caller, fetch_limit, wanted: Arc::default() }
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
