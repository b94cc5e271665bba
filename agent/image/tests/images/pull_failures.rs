//! Tests for pulls under registry, network and disk faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use shoal_image::{
    Digest, HostConfig, ImageError, LayerError, RegistryConfig, RegistryCredentials, RegistryError,
};

use crate::image_fixtures::{
    Layer, LayerCompression, MANIFEST, TestImage, big, image, layer, layer_from_tar, with_config,
};
use crate::mock_registry::{Fault, Server};
use crate::{Store, read, skip_without_root};

/// Pushes an image whose only layer spans several chunks. Returns the image and the layer's request
/// path.
fn app(server: &Server) -> (TestImage, String) {
    let built = image(&[big(7, 1 << 20)]);
    server.push("app", "1", &built);
    let blob = format!("app/blobs/{}", Digest::of(&built.layers[0].blob));
    (built, blob)
}

async fn pull_error(server: &Server) -> ImageError {
    let store = Store::new().await;
    let error = store.pull(&server.name("app:1")).await.unwrap_err();
    store.wait_for_cleanup(0, 0).await;
    assert!(store.store.list().await.unwrap().is_empty());
    error
}

#[tokio::test]
async fn corrupt_blobs_are_rejected_and_cleaned_up() {
    if skip_without_root() {
        return;
    }
    let server = Server::start().await;
    let (built, blob) = app(&server);
    for at in [0, 5000, built.layers[0].blob.len() - 1] {
        server.fault(&blob, Fault::Corrupt(at));
        let error = pull_error(&server).await;
        let ImageError::Layer { source: LayerError::Digest { want, got }, .. } = &error else {
            panic!("{error}");
        };
        assert!(
            error.to_string().contains(want.as_str()) && error.to_string().contains(got.as_str())
        );
    }
    server.fault(&blob, Fault::Append(b"more"));
    let error = pull_error(&server).await;
    assert!(
        matches!(error, ImageError::Layer { source: LayerError::TooLong { .. }, .. }),
        "{error}"
    );
    server.fault(&format!("app/blobs/{}", built.id()), Fault::Corrupt(3));
    let error = pull_error(&server).await;
    assert!(matches!(error, ImageError::Registry(RegistryError::Digest { .. })), "{error}");
    let manifest = format!("app/manifests/{}", built.digest());
    server.fault(&manifest, Fault::Corrupt(3));
    let store = Store::new().await;
    let error = store.pull(&server.name(&format!("app@{}", built.digest()))).await.unwrap_err();
    assert!(error.to_string().contains("does not match its digest"), "{error}");
}

#[tokio::test]
async fn rejects_layers_that_do_not_match_config() {
    if skip_without_root() {
        return;
    }
    let server = Server::start().await;
    let (right, wrong) = (
        layer(&[("a", "x")], LayerCompression::Gzip),
        layer(&[("a", "y")], LayerCompression::Gzip),
    );
    let config = image(&[right]).config;
    server.push("app", "1", &with_config(config.clone(), std::slice::from_ref(&wrong)));
    let error = pull_error(&server).await;
    assert!(
        matches!(error, ImageError::Layer { source: LayerError::DiffId { .. }, .. }),
        "{error}"
    );
    server.push("app", "1", &with_config(config, &[wrong.clone(), wrong]));
    let error = pull_error(&server).await.to_string();
    assert!(error.contains("2 layers but the configuration has 1"), "{error}");
}

#[tokio::test]
async fn large_layer_referenced_as_config_is_not_read() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let large = image(&[big(1, 8 << 20)]);
    server.push("large", "1", &large);
    store.pull(&server.name("large:1")).await.unwrap();
    let digest = Digest::of(&large.layers[0].blob);
    let text = String::from_utf8(with_config(b"{}".to_vec(), &[]).manifest).unwrap();
    let manifest = text.replace(Digest::of(b"{}").as_str(), digest.as_str());
    server.manifest("app", "1", MANIFEST, manifest.as_bytes());
    let error = store.pull(&server.name("app:1")).await.unwrap_err();
    // The stored blob is too large to be read as a configuration, so the registry is asked.
    assert!(error.to_string().contains("is missing blob"), "{error}");
}

#[tokio::test]
async fn interrupted_download_resumes_at_offset() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let (built, blob) = app(&server);
    server.fault(&blob, Fault::Disconnect(100_000));
    server.fault(&blob, Fault::Status(503));
    server.fault(&blob, Fault::Disconnect(50_000));
    let image = store.pull(&server.name("app:1")).await.unwrap();
    assert_eq!(image.id, built.id());
    let ranges: Vec<String> =
        server.requests().into_iter().filter(|r| r.starts_with(&blob)).collect();
    assert_eq!(
        ranges,
        [
            blob.clone(),
            format!("{blob} 100000-"),
            format!("{blob} 100000-"),
            format!("{blob} 150000-")
        ]
    );
    let layers = store.layers(&image).await;
    assert_eq!(read(layers[0].join("big")).len(), 1 << 20);
}

#[tokio::test]
async fn download_restarts_without_range_support() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let (built, blob) = app(&server);
    server.fault(&blob, Fault::Disconnect(100_000));
    server.fault(&blob, Fault::NoRange);
    assert_eq!(store.pull(&server.name("app:1")).await.unwrap().id, built.id());
}

#[tokio::test]
async fn download_without_progress_fails_after_retries() {
    if skip_without_root() {
        return;
    }
    let server = Server::start().await;
    let (_, blob) = app(&server);
    for _ in 0..5 {
        server.fault(&blob, Fault::Disconnect(0));
    }
    let error = pull_error(&server).await.to_string();
    assert!(error.contains("was lost"), "{error}");
    assert_eq!(server.request_count(&blob), 5);
}

#[tokio::test]
async fn interrupted_manifest_and_config_fetches_are_retried() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let (built, _) = app(&server);
    let config = format!("app/blobs/{}", built.id());
    for path in ["app/manifests/1", &config] {
        server.fault(path, Fault::Disconnect(20));
        server.fault(path, Fault::Status(429));
    }
    assert_eq!(store.pull(&server.name("app:1")).await.unwrap().id, built.id());
    assert_eq!((server.request_count("app/manifests/1"), server.request_count(&config)), (3, 3));
}

#[tokio::test]
async fn invalid_responses_produce_specific_errors() {
    if skip_without_root() {
        return;
    }
    let server = Server::start().await;
    let (built, blob) = app(&server);
    let manifest = "app/manifests/1";
    server.fault(manifest, Fault::Status(418));
    assert!(pull_error(&server).await.to_string().contains("returned HTTP 418"));
    server.fault(manifest, Fault::Status(403));
    assert!(pull_error(&server).await.to_string().contains("denies access to app (on purpose)"));
    server.fault(&blob, Fault::Status(404));
    let error = pull_error(&server).await.to_string();
    assert!(error.contains("is missing blob") && error.contains(&blob[10..]), "{error}");
    for (content, word) in [
        (&b"<html>"[..], "not valid"),
        (&vec![b' '; 5 << 20], "longer than"),
        (br#"{"schemaVersion": 1}"#, "schema version 1"),
    ] {
        server.put(manifest, MANIFEST, content);
        let error = pull_error(&server).await.to_string();
        assert!(error.contains(word), "{error}");
    }
    server.push("app", "1", &with_config(b"[]".to_vec(), &built.layers));
    let error = pull_error(&server).await.to_string();
    assert!(error.contains("configuration of image"), "{error}");
}

#[tokio::test]
async fn distinguishes_unknown_image_from_unreachable_registry() {
    let (server, store) = (Server::start().await, Store::new().await);
    let error = store.pull(&server.name("nothing:here")).await.unwrap_err();
    assert!(matches!(error, ImageError::Registry(RegistryError::NotFound { .. })), "{error}");
    assert!(error.to_string().contains(&server.name("nothing:here")), "{error}");
    let name = server.name("app");
    let address = server.address;
    drop(server);
    // The port is released only once the server task has exited.
    let free = || std::net::TcpStream::connect(address).is_err();
    crate::wait(free, || "the server did not stop".to_owned()).await;
    let error = store.pull(&name).await.unwrap_err();
    assert!(matches!(error, ImageError::Registry(RegistryError::Refused { .. })), "{error}");
}

#[tokio::test]
async fn full_disk_is_reported_and_cleaned_up() {
    if skip_without_root() {
        return;
    }
    let server = Server::start().await;
    let disk = Disk::new("size=4m");
    let store =
        shoal_image::ImageStore::open(&disk.path(), RegistryConfig::default()).await.unwrap();
    server.push("large", "1", &image(&[big(3, 8 << 20)]));
    server.push("small", "1", &image(&[layer(&[("a", "x")], LayerCompression::Gzip)]));
    let pull = async |name: &str| {
        store
            .pull(
                &crate::reference(&server.name(name)),
                &crate::amd64(),
                &RegistryCredentials::default(),
                |_| (),
            )
            .await
    };
    let error = pull("large:1").await.unwrap_err();
    assert!(matches!(&error, ImageError::DiskFull { path } if *path == disk.path()), "{error}");
    let empty = || crate::names(&disk.path().join("tmp")).is_empty();
    let clean = || empty() && crate::names(&disk.path().join("trash")).is_empty();
    crate::wait(clean, || "partial layers were not removed".to_owned()).await;
    pull("small:1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_preserves_free_space_reserve() {
    if skip_without_root() {
        return;
    }
    // The compressed layer is only a few kilobytes.
    assert_preserves_free_space(layer(&[("zeros", &"0".repeat(80 << 20))], LayerCompression::Zstd))
        .await;
    assert_preserves_free_space(sparse(20_000, 80 << 20)).await;
}

/// Returns a layer with a sparse file of `size` bytes that has one byte in each of its first
/// `blocks` blocks.
fn sparse(blocks: usize, size: u64) -> Layer {
    let map: Vec<_> = (0..blocks).map(|block| format!("{},1", block * 4096)).collect();
    let (map, size, mut head) = (map.join(","), size.to_string(), tar::Builder::new(Vec::new()));
    let headers = [("GNU.sparse.size", size.as_bytes()), ("GNU.sparse.map", map.as_bytes())];
    head.append_pax_extensions(headers).unwrap();
    let file = crate::image_fixtures::tar(&[("sparse", &"x".repeat(blocks))]);
    layer_from_tar([&head.get_ref()[..], &file].concat(), LayerCompression::Gzip)
}

#[tokio::test(flavor = "multi_thread")]
async fn verifying_sparse_file_is_cancellable() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    server.push("app", "1", &image(&[sparse(1, 1 << 40)]));
    store.pull(&server.name("app:1")).await.unwrap();
    let timeout = std::time::Duration::from_secs(1);
    assert!(tokio::time::timeout(timeout, store.store.verify(None)).await.is_err());
    // Files extracted for the verification are removed.
    store.wait_for_cleanup(1, 3).await;
}

async fn assert_preserves_free_space(large: Layer) {
    let (server, disk) = (Server::start().await, Disk::new("size=64m"));
    server.push("app", "1", &image(&[large]));
    let store =
        shoal_image::ImageStore::open(&disk.path(), RegistryConfig::default()).await.unwrap();
    let (done, path) = (Arc::new(AtomicBool::new(false)), disk.path());
    let min_free = std::thread::spawn({
        let done = Arc::clone(&done);
        move || {
            let free = || rustix::fs::statvfs(&path).unwrap().f_bavail * 4096;
            let mut min_free = free();
            while !done.load(Ordering::Relaxed) {
                min_free = min_free.min(free());
            }
            min_free
        }
    });
    let reference = crate::reference(&server.name("app:1"));
    let error = store
        .pull(&reference, &crate::amd64(), &RegistryCredentials::default(), |_| ())
        .await
        .unwrap_err();
    done.store(true, Ordering::Relaxed);
    let min_free = min_free.join().unwrap();
    assert!(matches!(error, ImageError::DiskFull { .. }), "{error}");
    // The 5% reserve, less what is written between two free space checks.
    assert!(min_free > 2 << 20, "free space dropped to {min_free} bytes");
}

#[tokio::test]
async fn plain_http_registry_skips_tls() {
    if skip_without_root() {
        return;
    }
    let server = Server::start().await;
    let (built, _) = app(&server);
    let mut config = RegistryConfig::default();
    let host = HostConfig { plain_http: true, ..HostConfig::default() };
    config.hosts.insert(server.address.to_string(), host);
    let store = Store::with(config).await;
    assert_eq!(store.pull(&server.name("app:1")).await.unwrap().id, built.id());
}

/// A small tmpfs that is unmounted on drop.
struct Disk(tempfile::TempDir);

impl Disk {
    fn new(options: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = std::ffi::CString::new(options).unwrap();
        let flags = rustix::mount::MountFlags::empty();
        rustix::mount::mount("tmpfs", dir.path(), "tmpfs", flags, &*options).unwrap();
        Self(dir)
    }

    fn path(&self) -> std::path::PathBuf {
        self.0.path().to_owned()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(self.0.path(), rustix::mount::UnmountFlags::DETACH);
    }
}
