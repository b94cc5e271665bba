//! Tests deduplication of concurrent pulls. Shared work runs once and is canceled only when its
//! last waiter is gone.

use std::sync::Arc;

use shoal_image::{Digest, PruneOptions, RegistryCredentials};

use crate::image_fixtures::{LayerCompression, TestImage, big, image, layer};
use crate::mock_registry::{Fault, Server};
use crate::{Store, skip_without_root};

fn app(server: &Server) -> (TestImage, String) {
    let built = image(&[big(1, 300_000), big(2, 300_000)]);
    server.push("app", "1", &built);
    let blob = format!("app/blobs/{}", Digest::of(&built.layers[0].blob));
    (built, blob)
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pulls_fetch_image_once() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Arc::new(Store::new().await));
    let (built, blob) = app(&server);
    server.fault(&blob, Fault::Hold);
    let pulls: Vec<_> = (0..50)
        .map(|_| {
            let (store, name) = (Arc::clone(&store), server.name("app:1"));
            tokio::spawn(async move { store.pull(&name).await })
        })
        .collect();
    crate::wait(|| server.request_count(&blob) > 0, || "the layer was not requested".to_owned())
        .await;
    server.release();
    for pull in pulls {
        assert_eq!(pull.await.unwrap().unwrap().id, built.id());
    }
    let mut requests = server.requests();
    requests.sort();
    let all = requests.len();
    requests.dedup();
    assert_eq!((all, requests.len()), (4, 4), "manifest, configuration, two layers: {requests:?}");
    store.wait_for_cleanup(2, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_images_share_inflight_layer() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Arc::new(Store::new().await));
    let (_, blob) = app(&server);
    let other = image(&[big(1, 300_000), layer(&[("own", "x")], LayerCompression::Gzip)]);
    server.push("app", "2", &other);
    server.fault(&blob, Fault::Hold);
    let pull = |tag: &str| {
        let (store, name) = (Arc::clone(&store), server.name(&format!("app:{tag}")));
        tokio::spawn(async move { store.pull(&name).await })
    };
    let first = pull("1");
    crate::wait(|| server.request_count(&blob) > 0, || "the layer was not requested".to_owned())
        .await;
    let second = pull("2");
    let config = format!("app/blobs/{}", other.id());
    crate::wait(
        || server.request_count(&config) > 0,
        || "the second pull did not start".to_owned(),
    )
    .await;
    server.release();
    first.await.unwrap().unwrap();
    assert_eq!(second.await.unwrap().unwrap().id, other.id());
    assert_eq!(server.request_count(&blob), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn cancellation_keeps_completed_layers_and_other_waiters() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Arc::new(Store::new().await));
    let (built, blob) = app(&server);
    server.fault(&blob, Fault::Hold);
    server.fault(&blob, Fault::Hold);
    let pull = || {
        let (store, name) = (Arc::clone(&store), server.name("app:1"));
        tokio::spawn(async move { store.pull(&name).await })
    };
    let only = pull();
    let other_layer = || store.count("layers") == 1;
    crate::wait(other_layer, || "the unblocked layer was not downloaded".to_owned()).await;
    crate::wait(|| server.request_count(&blob) == 1, || "no first attempt".to_owned()).await;
    only.abort();
    // Otherwise the next pull could join the download that is about to be canceled.
    assert!(only.await.unwrap_err().is_cancelled());
    store.wait_for_cleanup(1, 1).await;

    let first = pull();
    crate::wait(|| server.request_count(&blob) == 2, || "no second attempt".to_owned()).await;
    let (joined, mut events) = tokio::sync::mpsc::unbounded_channel();
    let second = tokio::spawn({
        let (store, name) = (Arc::clone(&store), crate::reference(&server.name("app:1")));
        async move {
            let on_progress = move |event| drop(joined.send(event));
            store
                .store
                .pull(&name, &crate::amd64(), &RegistryCredentials::default(), on_progress)
                .await
        }
    });
    // A progress event shows that the second pull has joined the first.
    assert!(events.recv().await.is_some());
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    server.release();
    assert_eq!(second.await.unwrap().unwrap().id, built.id());
    assert_eq!(server.request_count(&blob), 2, "the second waiter should not restart the download");
    let completed = format!("app/blobs/{}", Digest::of(&built.layers[1].blob));
    assert_eq!(server.request_count(&completed), 1, "the completed layer should be reused");
}

#[tokio::test(flavor = "multi_thread")]
async fn layer_from_canceled_pull_survives_restart_until_pruned() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Arc::new(Store::new().await));
    let (_, blob) = app(&server);
    server.fault(&blob, Fault::Hold);
    let pull = tokio::spawn({
        let (store, name) = (Arc::clone(&store), server.name("app:1"));
        async move { store.pull(&name).await }
    });
    let other_layer = || store.count("layers") == 1;
    crate::wait(other_layer, || "the unblocked layer was not downloaded".to_owned()).await;
    pull.abort();
    assert!(pull.await.unwrap_err().is_cancelled());
    store.wait_for_cleanup(1, 1).await;
    let store = Arc::into_inner(store).unwrap().reopen().await;
    store.wait_for_cleanup(1, 1).await;
    assert!(store.store.prune(PruneOptions::default()).await.unwrap().freed > 300_000);
    store.wait_for_cleanup(0, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_does_not_wait_for_same_layer_from_another_registry() {
    if skip_without_root() {
        return;
    }
    let (slow, honest) = (Server::start().await, Server::start().await);
    let ((_, blob), _) = (app(&slow), app(&honest));
    slow.fault(&blob, Fault::Hold);
    let store = Store::new().await;
    let second = async {
        crate::wait(|| slow.request_count(&blob) > 0, || "the layer was not requested".to_owned())
            .await;
        store.pull(&honest.name("app:1")).await.unwrap();
        assert_eq!(honest.request_count(&blob), 1);
        slow.release();
    };
    tokio::join!(async { store.pull(&slow.name("app:1")).await.unwrap() }, second);
    store.wait_for_cleanup(2, 4).await;
}
