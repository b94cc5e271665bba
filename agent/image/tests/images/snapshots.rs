//! Tests snapshots and recovery when a store is reopened.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use shoal_image::{ImageError, ImageStore, ImportOptions, Parents, RegistryConfig, Snapshot};

use crate::image_fixtures::{LayerCompression, image, layer, tar};
use crate::mock_registry::Server;
use crate::{Store, names, read, reference, skip_without_root};

/// An overlay mount equivalent to a container's rootfs.
pub(crate) struct OverlayMount(pub(crate) PathBuf);

impl OverlayMount {
    pub(crate) fn new(dir: &Path, snapshot: &Snapshot) -> Self {
        let lower: Vec<_> = snapshot.lower.iter().map(|path| path.to_str().unwrap()).collect();
        let (upper, work) = (snapshot.upper.display(), snapshot.work.display());
        let options = format!("lowerdir={},upperdir={upper},workdir={work}", lower.join(":"));
        let options = std::ffi::CString::new(options).unwrap();
        let mount_point = dir.join("mounted");
        fs::create_dir_all(&mount_point).unwrap();
        mount("overlay", &mount_point, "overlay", MountFlags::empty(), &*options).unwrap();
        Self(mount_point)
    }
}

impl Drop for OverlayMount {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

#[tokio::test]
async fn snapshot_exposes_image_and_persists_writes() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let built = image(&[
        layer(
            &[("etc/", ""), ("etc/gone", "x"), ("etc/kept", "x"), ("var/", ""), ("var/old", "x")],
            LayerCompression::Gzip,
        ),
        layer(
            &[("etc/.wh.gone", ""), ("var/.wh..wh..opq", ""), ("var/new", "y")],
            LayerCompression::Gzip,
        ),
    ]);
    server.push("app", "1", &built);
    let image = store.pull(&server.name("app:1")).await.unwrap();
    let snapshot = store.store.prepare_snapshot("task-1", &image).await.unwrap();
    let mounted = OverlayMount::new(store.dir.path(), &snapshot);
    let set = |path: &Path| names(path).into_iter().collect::<Vec<_>>();
    assert_eq!(set(&mounted.0), ["etc", "var"]);
    assert_eq!(set(&mounted.0.join("etc")), ["kept"]);
    assert_eq!(set(&mounted.0.join("var")), ["new"]);
    fs::write(mounted.0.join("written"), "by the container").unwrap();
    fs::write(mounted.0.join("etc/kept"), "changed").unwrap();
    drop(mounted);
    assert_eq!(store.store.prepare_snapshot("task-1", &image).await.unwrap(), snapshot);
    assert_eq!(read(snapshot.upper.join("written")), "by the container");
    assert_eq!(read(snapshot.lower[1].join("etc/kept")), "x", "a lower layer was modified");
    assert_eq!(store.store.snapshots().await.unwrap(), ["task-1"]);
    for _ in 0..2 {
        store.store.remove_snapshot("task-1").await.unwrap();
    }
    assert!(store.store.snapshots().await.unwrap().is_empty());
    assert_eq!(store.count("snapshots"), 0);
}

#[tokio::test]
async fn snapshot_root_inherits_image_mode_and_owner() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Directory);
    header.set_mode(0o750);
    header.set_uid(5);
    header.set_gid(6);
    header.set_size(0);
    archive.append_data(&mut header, "./", &b""[..]).unwrap();
    let archive = archive.into_inner().unwrap();
    let options = ImportOptions::new(reference("a"));
    let image = store.store.import(&archive[..], options).await.unwrap();
    let snapshot = store.store.prepare_snapshot("s", &image).await.unwrap();
    let upper = fs::metadata(&snapshot.upper).unwrap();
    assert_eq!((upper.permissions().mode() & 0o7777, upper.uid(), upper.gid()), (0o750, 5, 6));
}

#[tokio::test]
async fn validates_snapshot_name_and_parent() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let import = async |name: &str| {
        let archive = tar(&[(name, "x")]);
        store.store.import(&archive[..], ImportOptions::new(reference(name))).await.unwrap()
    };
    let (a, b) = (import("a").await, import("b").await);
    for id in ["", "..", "a/b", ".hidden", "a:b", &"x".repeat(129)] {
        let error = store.store.prepare_snapshot(id, &a).await.unwrap_err();
        assert!(matches!(error, ImageError::SnapshotName(_)), "{id}: {error}");
    }
    store.store.prepare_snapshot("s", &a).await.unwrap();
    // A build step's snapshot uses the layers of both images but belongs to no image.
    let layers = [a.layers.clone(), b.layers.clone(), a.layers.clone()].concat();
    let parents = Parents { layers, image: None };
    let step = store.store.prepare_snapshot("step", parents.clone()).await.unwrap();
    assert_eq!(
        step.lower.iter().map(|layer| names(layer)).collect::<Vec<_>>(),
        [["a"], ["b"]].map(|all| all.map(str::to_owned).into())
    );
    assert_eq!(store.store.prepare_snapshot("step", parents).await.unwrap(), step);
    let error = store.store.prepare_snapshot("s", &b).await.unwrap_err();
    assert!(matches!(error, ImageError::SnapshotConflict { .. }), "{error}");
}

#[tokio::test]
async fn reopen_keeps_complete_content_and_removes_leftovers() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let archive = tar(&[("a", "x")]);
    let image = store.store.import(&archive[..], ImportOptions::new(reference("a"))).await.unwrap();
    let snapshot = store.store.prepare_snapshot("s", &image).await.unwrap();
    fs::write(snapshot.upper.join("written"), "x").unwrap();
    // Simulate crash leftovers: a partial layer, an unreferenced layer and blob, and trash.
    let layer = &snapshot.lower[0];
    for dir in
        ["tmp/99/fs/deep", "layers/77/fs", "layers/78/fs", "trash/1/deep", "snapshots/broken"]
    {
        fs::create_dir_all(store.path(dir)).unwrap();
    }
    let orphan = format!(
        r#"{{"diff_id":"{0}","size":1,"blob":{{"digest":"{0}","size":1,"compression":"gzip"}}}}"#,
        shoal_image::Digest::of(b"orphan")
    );
    fs::write(store.path("layers/78/layer.json"), orphan).unwrap();
    let blob = shoal_image::Digest::of(b"blob");
    fs::write(store.path(&format!("blobs/sha256/{}", blob.hex())), "blob").unwrap();
    fs::write(store.path("blobs/sha256/rubbish"), "x").unwrap();
    // Also leave a RUN step's snapshot on top of the previous step's output.
    fs::create_dir_all(store.path("snapshots/step/upper")).unwrap();
    for (link, target) in [("image", "build"), ("layers", ".77")] {
        symlink(target, store.path("snapshots/step").join(link)).unwrap();
    }
    let store = store.reopen().await;
    store.wait_for_cleanup(1, 3).await;
    assert_eq!(store.store.resolve("a").await.unwrap().unwrap().id, image.id);
    assert_eq!(store.store.snapshots().await.unwrap(), ["s"]);
    let again = store.store.prepare_snapshot("s", &image).await.unwrap();
    assert_eq!((&again.lower[0], read(again.upper.join("written")).as_str()), (layer, "x"));
}

#[tokio::test]
async fn container_writes_survive_image_corruption_or_loss() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    server.push("app", "1", &image(&[layer(&[("a", "x")], LayerCompression::Gzip)]));
    let image = store.pull(&server.name("app:1")).await.unwrap();
    let snapshot = store.store.prepare_snapshot("s", &image).await.unwrap();
    fs::write(snapshot.upper.join("written"), "x").unwrap();
    let layer = snapshot.lower[0].parent().unwrap().to_owned();
    let metadata_path = layer.join("layer.json");
    let text = read(&metadata_path);
    let Store { store, dir } = store;
    store.flush().await.unwrap();
    drop(store);
    // Simulate a read error by replacing the file with a directory, then simulate corruption.
    let open = || ImageStore::open(dir.path(), RegistryConfig::default());
    fs::remove_file(&metadata_path).unwrap();
    fs::create_dir(&metadata_path).unwrap();
    assert!(open().await.is_err_and(|error| error.to_string().contains("layer.json")));
    fs::remove_dir(&metadata_path).unwrap();
    fs::write(&metadata_path, "{").unwrap();
    assert!(open().await.is_err_and(|error| matches!(error, ImageError::Damaged { .. })));
    fs::write(&metadata_path, text).unwrap();
    let store = Store { store: open().await.unwrap(), dir };
    assert_eq!(store.store.snapshot("s").await.unwrap().unwrap().0, snapshot);

    // An image with a missing layer is unusable and must be pulled again.
    fs::remove_dir_all(&layer).unwrap();
    let store = store.reopen().await;
    assert!(store.store.resolve(&server.name("app:1")).await.unwrap().is_none());
    assert_eq!(store.store.snapshots().await.unwrap(), ["s"]);
    let gone = store.store.snapshot("s").await.unwrap_err();
    assert!(matches!(gone, ImageError::ContentMissing { .. }), "{gone}");
    store.pull(&server.name("app:1")).await.unwrap();
    let store = store.reopen().await;
    let (again, _) = store.store.snapshot("s").await.unwrap().unwrap();
    assert_eq!((read(again.lower[0].join("a")).as_str(), &again.upper), ("x", &snapshot.upper));
    assert_eq!(read(again.upper.join("written")), "x");
    let store = store.reopen().await;
    assert_eq!(store.store.snapshot("s").await.unwrap().unwrap().0, again);
}

#[tokio::test]
async fn corrupt_index_is_not_treated_as_empty() {
    let store = Store::new().await;
    fs::write(store.path("index.json"), "{\"version\":1,").unwrap();
    let dir = store.dir;
    let opened = ImageStore::open(dir.path(), RegistryConfig::default()).await;
    let Err(error) = opened else { panic!("the store opened despite a corrupt index") };
    assert!(matches!(&error, ImageError::Index { .. }), "{error}");
    assert!(error.to_string().contains("index.json"), "{error}");
}
