//! Temporary directories for dumps, restic's cache and Git repositories. They are on the data disk
//! because they can be large.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The parent of all scratch directories, in the data directory. Stored data depends on the name.
const DIR: &str = "backup";

/// The number that names the next scratch directory.
static NEXT: AtomicU64 = AtomicU64::new(0);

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

/// Starts deleting the scratch directories of an earlier agent. Must be called before any helper
/// starts.
pub(crate) fn remove_leftovers(data_dir: &Path) {
    let mut leftovers = Vec::new();
    for entry in fs::read_dir(data_dir.join(DIR)).into_iter().flatten().flatten() {
        // A new directory must not take the name of one that is yet to be deleted.
        if let Ok(number) = entry.file_name().to_string_lossy().parse::<u64>() {
            NEXT.fetch_max(number.saturating_add(1), Ordering::Relaxed);
        }
        leftovers.push(entry.path());
    }
    if !leftovers.is_empty() {
        shoal_spawn::blocking(move || leftovers.iter().for_each(|path| remove(path)));
    }
}

fn remove(path: &Path) {
    if let Err(error) = shoal_files::remove_tree(path)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "cannot delete temporary files");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftovers_are_deleted_in_the_background_and_new_directories_are_not() {
        let data = tempfile::tempdir().unwrap();
        let leftover = |number: u32| data.path().join(DIR).join(number.to_string());
        (0..100).for_each(|number| fs::create_dir_all(leftover(number)).unwrap());

        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build();
        runtime.unwrap().block_on(async {
            // The only blocking thread works in order. Keep it busy at first.
            let (resume, paused) = std::sync::mpsc::channel::<()>();
            shoal_spawn::blocking(move || paused.recv());
            remove_leftovers(data.path());
            let scratch = Scratch::new(data.path());
            let new = scratch.subdir("cache").unwrap();
            assert!(leftover(0).exists());

            drop(resume);
            shoal_spawn::blocking(|| ()).await.unwrap();
            assert!(new.exists());
            assert_eq!(fs::read_dir(data.path().join(DIR)).unwrap().count(), 1);
        });
    }
}
