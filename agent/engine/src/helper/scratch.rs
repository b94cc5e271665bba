//! Temporary directories for dumps, restic's cache and Git repositories. They are on the data disk
//! because they can be large.

use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The parent of all scratch directories, in the data directory. Stored data depends on the name.
const DIR: &str = "backup";

/// A failure to create a scratch directory.
#[derive(Debug, thiserror::Error)]
#[error("cannot create {}: {source}", path.display())]
pub(crate) struct ScratchError {
    pub(crate) path: PathBuf,
    pub(crate) source: std::io::Error,
}

/// A private directory that is deleted on drop.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn new(data_dir: &Path) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(data_dir.join(DIR).join(NEXT.fetch_add(1, Ordering::Relaxed).to_string()))
    }

    /// Returns a subdirectory, creating it if necessary.
    pub(crate) fn subdir(&self, name: &str) -> Result<PathBuf, ScratchError> {
        let path = self.0.join(name);
        match DirBuilder::new().recursive(true).mode(0o700).create(&path) {
            Ok(()) => Ok(path),
            Err(source) => Err(ScratchError { path, source }),
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // Without a runtime, the agent is stopping, and its successor cleans up.
        if tokio::runtime::Handle::try_current().is_ok() {
            shoal_spawn::blocking(move || remove(&path));
        }
    }
}

/// Deletes the scratch directories of an earlier agent. Must be called before any helper starts.
pub(crate) fn remove_leftovers(data_dir: &Path) {
    remove(&data_dir.join(DIR));
}

fn remove(path: &Path) {
    if let Err(error) = shoal_files::remove_tree(path)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "cannot delete temporary files");
    }
}
