//! Crash consistency tests that simulate a power failure by copying a mounted disk image.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::slice;

use shoal_proto::spec::platform::Platform;
use tempfile::TempDir;

use crate::oci::digest::Digest;
use crate::progress::Counter;
use crate::registry::RegistryConfig;
use crate::store::assemble::{Documents, LayerHistory, base_config, finalize_config};
use crate::store::{ImageStore, Lease};

/// The disk size in bytes.
const SIZE: u64 = 32 << 20;

/// A file-backed ext4 filesystem.
struct Disk(TempDir);

impl Disk {
    /// Returns `None` if a loop device cannot be mounted.
    fn new() -> Option<Self> {
        if shoal_prereq::lacks_root() {
            return None;
        }
        let disk = Self(tempfile::tempdir().unwrap());
        let blocks = disk.path("blocks");
        File::create(&blocks).unwrap().set_len(SIZE).unwrap();
        let status = Command::new("mkfs.ext4").arg("-q").arg(&blocks).status();
        let is_formatted = status.is_ok_and(|status| status.success());
        let is_mounted = is_formatted && disk.mount("blocks", "now");
        (!shoal_prereq::lacks("ext4 on a loop device", is_mounted)).then_some(disk)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Mounts with `noauto_da_alloc` so that, as on XFS, a rename can be persisted before the
    /// file's data.
    fn mount(&self, blocks: &str, at: &str) -> bool {
        fs::create_dir(self.path(at)).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-o", "loop,noauto_da_alloc"]).args([self.path(blocks), self.path(at)]);
        mount.status().is_ok_and(|mounted| mounted.success())
    }

    async fn open(&self, at: &str) -> ImageStore {
        ImageStore::open(&self.path(at), RegistryConfig::default()).await.unwrap()
    }

    /// Simulates a power failure and reopens the store.
    async fn cut_power(&self) -> ImageStore {
        // An unrelated fsync commits the journal, and with it all pending directory changes.
        File::create(self.path("now/other")).unwrap().sync_all().unwrap();
        fs::copy(self.path("blocks"), self.path("left")).unwrap();
        assert!(self.mount("left", "then"));
        self.open("then").await
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        for at in ["then", "now"] {
            let mut unmount = Command::new("umount");
            let _ = unmount.arg("-l").arg(self.path(at)).stderr(Stdio::null()).status();
        }
    }
}

#[tokio::test]
async fn adopted_registry_blob_survives_power_cut() {
    let Some(disk) = Disk::new() else { return };
    let store = disk.open("now").await;
    let bytes = vec![7; 100_000];
    let digest = Digest::of(&bytes);
    let _lease = Lease::new(&store.inner, vec![digest.clone()]);
    store.inner.content.write_blob(&digest, &bytes).unwrap();
    store.registry_blobs().adopt(&digest).await.unwrap();
    let recovered = disk.cut_power().await;
    let found = recovered.registry_blobs().open(&digest).await.unwrap();
    assert_eq!(found.map(|(_, size)| size), Some(100_000));
}

#[tokio::test]
async fn layer_compressed_for_push_survives_power_cut() {
    let Some(disk) = Disk::new() else { return };
    let store = disk.open("now").await;
    let files = disk.path("now/files");
    fs::create_dir(&files).unwrap();
    fs::write(files.join("file"), "text").unwrap();
    let (name, _own) = store.inner.adopt_layer(&files).unwrap();
    let (layer, _lease) = store.inner.hash_layer(&name, || true).unwrap();
    let (platform, step) =
        (Platform::host(), LayerHistory { created_by: "", author: "", comment: "" });
    let config = finalize_config(base_config(&platform), slice::from_ref(&layer), &step);
    let documents = Documents { config, manifests: Vec::new(), platform };
    store
        .inner
        .register_image(documents, &["app:1".parse().unwrap()], Default::default(), None)
        .unwrap();
    store.flush().await.unwrap();
    store.inner.compress_layer(&layer, &Counter::default()).unwrap();
    let recovered = disk.cut_power().await;
    assert!(recovered.resolve("app:1").await.unwrap().is_some());
    assert_eq!(recovered.verify(None).await.unwrap(), []);
}
