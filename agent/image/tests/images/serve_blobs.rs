//! Tests serving blobs from the store.

use futures_util::TryStreamExt;
use shoal_image::{Digest, OpenBlob};

use crate::image_fixtures::{big, image};
use crate::mock_registry::Server;
use crate::{Store, skip_without_root};

async fn bytes(blob: &OpenBlob, start: u64, length: u64) -> Vec<u8> {
    let chunks: Vec<_> = blob.read(start, length).try_collect().await.unwrap();
    chunks.concat()
}

#[tokio::test]
async fn open_blob_supports_ranges_and_survives_image_removal() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let built = image(&[big(1, 1 << 20)]);
    server.push("app", "1", &built);
    assert!(store.store.open_blob(&built.id()).await.unwrap().is_none());
    store.pull(&server.name("app:1")).await.unwrap();
    for whole in built.blobs().chain([&built.manifest]) {
        let blob = store.store.open_blob(&Digest::of(whole)).await.unwrap().unwrap();
        assert_eq!(blob.size(), whole.len() as u64);
        assert_eq!(bytes(&blob, 0, u64::MAX).await, *whole);
    }
    let layer = &built.layers[0].blob;
    let blob = store.store.open_blob(&Digest::of(layer)).await.unwrap().unwrap();
    store.store.remove(&server.name("app:1"), false).await.unwrap();
    store.wait_for_cleanup(0, 0).await;
    assert_eq!(bytes(&blob, 300_000, 300_000).await, layer[300_000..600_000]);
    assert_eq!(bytes(&blob, blob.size(), 1).await, b"");
}
