//! Temporary directories for operations in progress.

use std::path::{Path, PathBuf};

use super::background_delete::BackgroundDeleter;

/// A directory in `tmp` that is moved to the trash when dropped.
#[derive(Debug)]
pub(crate) struct Staging {
    path: PathBuf,
    deleter: BackgroundDeleter,
}

impl Staging {
    pub(super) fn new(path: PathBuf, deleter: BackgroundDeleter) -> Self {
        Self { path, deleter }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = self.deleter.discard(&self.path) {
            tracing::warn!(%error, "cannot remove staging directory; it will be removed at the next start");
        }
    }
}
