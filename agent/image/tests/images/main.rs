//! Integration tests for the image store, against a registry with fault injection and against
//! Debian's `docker-registry`.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod archives;
mod built_images;
mod commit;
mod concurrent_pulls;
mod crash_recovery;
mod disk_full;
mod image_fixtures;
mod import;
mod mirrors;
mod mock_registry;
mod peer_fixture;
mod peer_pulls;
mod providers;
mod pull;
mod pull_dedup;
mod pull_failures;
mod push;
mod real_registry;
mod redirects;
mod registry_auth;
mod remove;
mod serve_blobs;
mod signatures;
mod snapshots;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use shoal_image::{
    Image, ImageError, ImageStore, Platform, Reference, RegistryConfig, RegistryCredentials,
};
use tempfile::TempDir;

/// An image store in a temporary directory.
struct Store {
    store: ImageStore,
    dir: TempDir,
}

impl Store {
    async fn new() -> Self {
        Self::with(RegistryConfig::default()).await
    }

    async fn with(config: RegistryConfig) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), config).await.unwrap();
        Self { store, dir }
    }

    /// Closes and reopens the store, as an agent restart does.
    async fn reopen(self) -> Self {
        let Self { store, dir } = self;
        // Finish background writes so that two stores never write to the directory at once.
        store.flush().await.unwrap();
        drop(store);
        let store = ImageStore::open(dir.path(), RegistryConfig::default()).await.unwrap();
        Self { store, dir }
    }

    async fn pull(&self, name: &str) -> Result<Image, ImageError> {
        self.pull_as(name, &RegistryCredentials::default()).await
    }

    async fn pull_as(&self, name: &str, logins: &RegistryCredentials) -> Result<Image, ImageError> {
        self.store.pull(&reference(name), &amd64(), logins, |_| ()).await
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    /// Returns the image's layer directories, topmost first.
    async fn layers(&self, image: &Image) -> Vec<PathBuf> {
        let snapshot = self.store.prepare_snapshot("look", image).await.unwrap();
        self.store.remove_snapshot("look").await.unwrap();
        snapshot.lower
    }

    fn count(&self, dir: &str) -> usize {
        names(&self.path(dir)).len()
    }

    /// Waits until temporary and trashed files are gone and the store has the given numbers of
    /// layers and blobs.
    async fn wait_for_cleanup(&self, layers: usize, blobs: usize) {
        let state = || ["tmp", "trash", "layers", "blobs/sha256"].map(|dir| (dir, self.count(dir)));
        let want = [("tmp", 0), ("trash", 0), ("layers", layers), ("blobs/sha256", blobs)];
        wait(|| state() == want, || format!("expected {want:?}, got {:?}", state())).await;
    }
}

fn reference(name: &str) -> Reference {
    name.parse().unwrap()
}

fn amd64() -> Platform {
    "linux/amd64".parse().unwrap()
}

fn names(dir: &Path) -> BTreeSet<String> {
    let entries = std::fs::read_dir(dir).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap()
}

/// Waits up to 10 seconds for a condition.
async fn wait(condition: impl Fn() -> bool, state: impl Fn() -> String) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(Instant::now() < deadline, "{}", state());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Returns whether to skip the test for lack of root. Extracting layers needs root for file
/// ownership, device nodes and overlay xattrs.
fn skip_without_root() -> bool {
    shoal_prereq::lacks_root()
}
