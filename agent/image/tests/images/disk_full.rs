//! Tests image eviction when the disk fills up.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use shoal_image::build::Context;
use shoal_image::{ImageError, ImageStore, ImportOptions, RegistryConfig};
use shoal_proto::v1::BuildSpec;

use crate::built_images::build_with_contexts;
use crate::image_fixtures::{big, image, tar};
use crate::mock_registry::Server;
use crate::{amd64, reference, skip_without_root};

/// A size-limited tmpfs.
struct Disk(tempfile::TempDir);

impl Disk {
    fn new(options: &std::ffi::CStr) -> Self {
        let dir = tempfile::tempdir().unwrap();
        mount("tmpfs", dir.path(), "tmpfs", MountFlags::empty(), options).unwrap();
        Self(dir)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = unmount(self.path(), UnmountFlags::DETACH);
    }
}

/// Backdates an image's last use by `hours`.
fn backdate(store: &Path, id: &str, hours: u64) {
    let blob: PathBuf = store.join("blobs").join(id.replace(':', "/"));
    let then = SystemTime::now() - Duration::from_secs(hours * 3600);
    std::fs::File::open(blob).unwrap().set_modified(then).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn evicts_only_unused_images() {
    if skip_without_root() {
        return;
    }
    let disk = Disk::new(c"size=56m");
    let server = Server::start().await;
    let store = ImageStore::open(disk.path(), RegistryConfig::default()).await.unwrap();
    let pull = async |name: &str| {
        let name = reference(&server.name(name));
        store.pull(&name, &amd64(), &Default::default(), |_| ()).await
    };
    // Each image takes about 14 MB, counting both the unpacked and the compressed layer.
    for (seed, name) in ["used", "old", "older", "new"].into_iter().enumerate() {
        server.push(name, "1", &image(&[big(seed as u32 + 1, 8 << 20)]));
    }
    store.import(&tar(&[("a", "x")])[..], ImportOptions::new(reference("own"))).await.unwrap();
    let imported = store.resolve("own").await.unwrap().unwrap();
    let mut ids = vec![imported.id.clone()];
    for name in ["used:1", "old:1", "older:1"] {
        ids.push(pull(name).await.unwrap().id);
    }
    let used = store.resolve(ids[1].as_str()).await.unwrap().unwrap();
    store.prepare_snapshot("container", &used).await.unwrap();
    let full = pull("new:1").await.unwrap_err();
    assert!(
        matches!(full, ImageError::DiskFull { .. }),
        "recently pulled images should not be evicted: {full}"
    );
    for (id, hours) in ids.iter().zip([9, 8, 2, 3]) {
        backdate(disk.path(), id.as_str(), hours);
    }
    let new = pull("new:1").await.unwrap();
    let mut remaining: Vec<_> =
        store.list().await.unwrap().into_iter().map(|image| image.id).collect();
    remaining.sort();
    assert!(
        remaining.contains(&ids[0]) && remaining.contains(&ids[1]) && remaining.contains(&new.id)
    );
    assert!(!remaining.contains(&ids[3]), "the oldest unused image was not evicted");
    assert_eq!(store.verify(None).await.unwrap(), []);

    // An import cannot be retried, so space is freed while it streams.
    backdate(disk.path(), new.id.as_str(), 1);
    for seed in [9, 10] {
        let (archive, name) = (big(seed, 8 << 20).blob, reference(&format!("large{seed}")));
        store.import(&archive[..], ImportOptions::new(name)).await.unwrap();
    }
    assert!(store.resolve(ids[0].as_str()).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn evicts_unused_images_for_build_contexts_and_archives() {
    if skip_without_root() {
        return;
    }
    let server = Server::start().await;
    let names = ["a", "b", "c"].map(|name| reference(&server.name(&format!("{name}:1"))));
    for (seed, name) in ["a", "b", "c"].into_iter().enumerate() {
        server.push(name, "1", &image(&[big(seed as u32 + 1, 8 << 20)]));
    }
    let archive = |name: &str, text: &str| String::from_utf8(tar(&[(name, text)])).unwrap();
    let (large, small) = ("x".repeat(13 << 20), "x".repeat(6 << 20));
    // The images occupy 48 of the 56 MB.
    for (instruction, context) in [
        ("COPY file /", archive("file", &large)),
        ("ADD app.tar /", archive("app.tar", &archive("file", &small))),
    ] {
        let disk = Disk::new(c"size=56m");
        let store = ImageStore::open(disk.path(), RegistryConfig::default()).await.unwrap();
        for name in &names {
            let pulled = store.pull(name, &amd64(), &Default::default(), |_| ()).await.unwrap();
            backdate(disk.path(), pulled.id.as_str(), 1);
        }
        let spec = BuildSpec {
            dockerfile: Some(format!("FROM scratch\n{instruction}\n")),
            tags: vec!["own".to_owned()],
            ..BuildSpec::default()
        };
        let context = Context::Archive(Box::new(std::io::Cursor::new(context)));
        let (built, _) = build_with_contexts(&store, spec, [(String::new(), context)].into()).await;
        assert!(built.is_ok(), "{instruction}: {built:?}");
        assert!(store.list().await.unwrap().len() < 4, "{instruction}: no image was evicted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn eviction_ignores_inflated_manifest_sizes() {
    if skip_without_root() {
        return;
    }
    let disk = Disk::new(c"size=40m");
    let server = Server::start().await;
    let store = ImageStore::open(disk.path(), RegistryConfig::default()).await.unwrap();
    let pull = async |name: &str, built| {
        server.push(name, "latest", &built);
        store.pull(&reference(&server.name(name)), &amd64(), &Default::default(), |_| ()).await
    };
    let large = pull("large", image(&[big(1, 16 << 20)])).await.unwrap();
    let small = pull("small", image(&[big(2, 1000)])).await.unwrap();
    backdate(disk.path(), large.id.as_str(), 2);
    backdate(disk.path(), small.id.as_str(), 1);
    // The declared size of a layer that is already present is not verified.
    let mut inflated = image(&[big(2, 1000), big(3, 8 << 20)]);
    let mut manifest: serde_json::Value = serde_json::from_slice(&inflated.manifest).unwrap();
    manifest["layers"][0]["size"] = (1_u64 << 50).into();
    inflated.manifest = manifest.to_string().into_bytes();
    pull("boasting", inflated).await.unwrap();
    assert!(store.resolve(large.id.as_str()).await.unwrap().is_none());
    assert!(store.resolve(small.id.as_str()).await.unwrap().is_some());
}
