//! Tests for importing root filesystem archives.

use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use bzip2::write::BzEncoder;
use shoal_image::{ImageError, ImportOptions};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use crate::image_fixtures::{big, gzip, tar};
use crate::{Store, read, reference, skip_without_root};

fn options(name: &str) -> ImportOptions {
    ImportOptions::new(reference(name))
}

#[tokio::test]
async fn import_creates_image_with_given_config() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let archive = tar(&[("bin/", ""), ("bin/hello", "program")]);
    let zstd = zstd::encode_all(&archive[..], 3).unwrap();
    let mut bzip2 = BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    bzip2.write_all(&archive).unwrap();
    for bytes in [archive.clone(), gzip(&archive), zstd, bzip2.finish().unwrap()] {
        let mut options = options("hello:1");
        options.cmd = vec!["--port".into(), "80".into()];
        options.entrypoint = vec!["/bin/hello".into()];
        options.env = vec!["A=b".into()];
        options.expose = vec!["80".into(), "53/udp".into()];
        options.working_dir = Some("/srv".into());
        options.user = Some("1000".into());
        options.labels.insert("k".into(), "v".into());
        let image = store.store.import(&bytes[..], options).await.unwrap();
        let config = image.config.config().clone().unwrap();
        assert_eq!(config.entrypoint().as_ref().unwrap(), &["/bin/hello"]);
        assert_eq!(config.cmd().as_ref().unwrap(), &["--port", "80"]);
        assert_eq!(config.exposed_ports().as_ref().unwrap(), &["53/udp", "80/tcp"]);
        assert_eq!(config.labels().as_ref().unwrap()["k"], "v");
        assert_eq!(
            (config.user().as_deref(), config.working_dir().as_deref()),
            (Some("1000"), Some("/srv"))
        );
        assert_eq!(image.tags, ["hello:1"]);
        assert_eq!(read(store.layers(&image).await[0].join("bin/hello")), "program");
        let found = store.store.resolve("hello:1").await.unwrap().unwrap();
        assert_eq!((found.id, found.size), (image.id, 7));
    }
    // All four images share one layer.
    assert_eq!((store.count("layers"), store.store.list().await.unwrap().len()), (1, 4));
}

#[tokio::test]
async fn failed_import_leaves_no_files() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let archive = gzip(&tar(&[("a", &"x".repeat(100_000))]));
    let cut = &archive[..archive.len() / 2];
    for (bytes, word) in [
        (cut, "damaged"),
        (b"not an archive".repeat(99).as_slice(), "checksum"),
        (b"BZh9", "cannot decompress"),
    ] {
        let error = store.store.import(bytes, options("a")).await.unwrap_err().to_string();
        assert!(
            error.contains("cannot import the archive as a:latest") && error.contains(word),
            "{error}"
        );
        store.wait_for_cleanup(0, 0).await;
    }
    let broken = (&archive[..]).chain(FailingReader);
    let error = store.store.import(broken, options("a")).await.unwrap_err();
    assert!(matches!(error, ImageError::ImportRead { .. }), "{error}");
    store.wait_for_cleanup(0, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_import_leaves_no_files() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let blob = big(1, 1 << 20).blob;
    let import = store.store.import((&blob[..]).chain(PendingReader), options("a"));
    let waiting = tokio::time::timeout(std::time::Duration::from_millis(300), import).await;
    assert!(waiting.is_err());
    store.wait_for_cleanup(0, 0).await;
}

/// A reader that always fails.
struct FailingReader;

impl AsyncRead for FailingReader {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(Err(io::Error::other("the pipe broke")))
    }
}

/// A reader that never becomes ready.
struct PendingReader;

impl AsyncRead for PendingReader {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Pending
    }
}
