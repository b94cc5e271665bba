//! Tests image removal and garbage collection of unreferenced content.

use shoal_image::ImageError;

use crate::image_fixtures::{LayerCompression, image, layer};
use crate::mock_registry::Server;
use crate::{Store, skip_without_root};

#[tokio::test]
async fn layers_are_removed_with_their_last_image() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let base = layer(&[("base", "x")], LayerCompression::Gzip);
    server.push("one", "1", &image(&[base.clone(), layer(&[("a", "1")], LayerCompression::Gzip)]));
    server.push("two", "1", &image(&[base, layer(&[("a", "2")], LayerCompression::Gzip)]));
    let first = store.pull(&server.name("one:1")).await.unwrap();
    store.pull(&server.name("two:1")).await.unwrap();
    store.wait_for_cleanup(3, 7).await;
    let removed = store.store.remove(&server.name("one:1"), false).await.unwrap();
    assert_eq!((removed.untagged.len(), removed.deleted), (2, vec![first.id]));
    store.wait_for_cleanup(2, 4).await;
    store.store.remove(&server.name("two:1"), false).await.unwrap();
    store.wait_for_cleanup(0, 0).await;
    let error = store.store.remove("two:1", false).await.unwrap_err();
    assert!(matches!(error, ImageError::NotFound(_)), "{error}");
}

#[tokio::test]
async fn removing_image_in_use_requires_force_and_keeps_layers() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    server.push("app", "1", &image(&[layer(&[("a", "x")], LayerCompression::Gzip)]));
    let name = server.name("app:1");
    let pulled = store.pull(&name).await.unwrap();
    let snapshot = store.store.prepare_snapshot("task-1", &pulled).await.unwrap();
    let error = store.store.remove(&name, false).await.unwrap_err();
    assert!(error.to_string().contains("task-1"), "{error}");
    store.store.remove(&name, true).await.unwrap();
    assert!(store.store.resolve(&name).await.unwrap().is_none());
    store.wait_for_cleanup(1, 1).await;
    assert!(snapshot.lower[0].join("a").exists());
    let store = store.reopen().await;
    store.wait_for_cleanup(1, 1).await;
    assert_eq!(store.store.snapshots().await.unwrap(), ["task-1"]);
    let other = store.store.prepare_snapshot("task-2", &pulled).await.unwrap();
    assert_eq!(other.lower, snapshot.lower);
    store.store.remove_snapshot("task-1").await.unwrap();
    store.wait_for_cleanup(1, 1).await;
    store.store.remove_snapshot("task-2").await.unwrap();
    store.wait_for_cleanup(0, 0).await;
    let error = store.store.prepare_snapshot("task-3", &pulled).await.unwrap_err();
    assert!(matches!(error, ImageError::ContentMissing { .. }), "{error}");
}

#[tokio::test]
async fn resolves_image_ids_and_id_prefixes() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    server.push("app", "1", &image(&[layer(&[("a", "x")], LayerCompression::Gzip)]));
    let pulled = store.pull(&server.name("app:1")).await.unwrap();
    let found = store.store.resolve(pulled.id.short()).await.unwrap().unwrap();
    assert_eq!(found.id, pulled.id);
    let removed = store.store.remove(pulled.id.as_str(), false).await.unwrap();
    assert_eq!(removed.untagged.len(), 2);
    store.wait_for_cleanup(0, 0).await;
}
