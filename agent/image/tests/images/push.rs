//! Tests pushes against Debian's `docker-registry`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use shoal_image::{
    Digest, Image, ImageError, ImportOptions, LayerState, PullEvent, RegistryCredentials,
    RegistryError,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::image_fixtures::{INDEX, LayerCompression, MANIFEST, big, image_for, index, layer};
use crate::mock_registry::{AuthMode, Server};
use crate::real_registry::{Registry, skip_without_registry};
use crate::{Store, read, reference, skip_without_root};

/// Imports an image with one incompressible layer.
async fn imported(store: &Store, name: &str) -> Image {
    let archive = big(9, 4 << 20).blob;
    let options = ImportOptions::new(reference(name));
    store.store.import(&archive[..], options).await.unwrap()
}

/// Pushes an image. Returns its digest in the registry and the final states of its layers.
async fn push(store: &Store, name: &str) -> Result<(Digest, BTreeSet<String>), ImageError> {
    let mut last = std::collections::BTreeMap::new();
    let on_progress = |event| {
        if let PullEvent::Layer(layer) = event {
            last.insert(layer.digest.to_string(), layer);
        }
    };
    let digest =
        store.store.push(&reference(name), &RegistryCredentials::default(), on_progress).await?;
    assert!(
        last.values()
            .all(|layer| { layer.state != LayerState::Done || layer.current == layer.total })
    );
    Ok((digest, last.into_values().map(|layer| format!("{:?}", layer.state)).collect()))
}

#[tokio::test]
async fn uploads_only_missing_blobs() {
    if skip_without_registry() {
        return;
    }
    let (registry, store) = (Registry::start(false).await, Store::new().await);
    let name = registry.name("team/app:1");
    let image = imported(&store, &name).await;
    let state_set = |states: &[&str]| states.iter().map(|&state| state.to_owned()).collect();
    let (digest, states) = push(&store, &name).await.unwrap();
    assert_eq!((&digest, states), (&image.manifest_digest, state_set(&["Done"])));
    assert_eq!(push(&store, &name).await.unwrap(), (digest.clone(), state_set(&["Exists"])));

    let elsewhere = Store::new().await;
    let pulled = elsewhere.pull(&registry.name(&format!("team/app@{digest}"))).await.unwrap();
    assert_eq!(pulled.id, image.id);
    assert_eq!(read(elsewhere.layers(&pulled).await[0].join("big")).len(), 4 << 20);

    // Blobs that exist in another repository are mounted instead of uploaded.
    let other = registry.name("other/app:1");
    imported(&store, &other).await;
    assert_eq!(push(&store, &other).await.unwrap().1, state_set(&["Mounted"]));
    assert!(Store::new().await.pull(&other).await.is_ok());
    let known = store.store.resolve(&name).await.unwrap().unwrap();
    assert_eq!(known.digests, [registry.name(&format!("team/app@{digest}"))]);
}

#[tokio::test]
async fn push_preserves_digest_when_local_layer_compression_differs() {
    if skip_without_registry() {
        return;
    }
    let (server, registry) = (Server::start().await, Registry::start(false).await);
    let forms = [("zstd", LayerCompression::Zstd), ("gzip", LayerCompression::Gzip)];
    let (store, mut digests) = (Store::new().await, Vec::new());
    for (tag, packed) in forms {
        server.push("app", tag, &image_for("amd64", &[layer(&[("file", "text")], packed)]));
        let (publisher, name) = (Store::new().await, registry.name(&format!("app:{tag}")));
        let source = server.name(&format!("app:{tag}"));
        publisher.pull(&source).await.unwrap();
        publisher.store.tag(&source, &reference(&name)).await.unwrap();
        digests.push(push(&publisher, &name).await.unwrap().0);
        store.pull(&name).await.unwrap();
    }
    assert_ne!(digests[0], digests[1]);
    let (name, promoted) = (registry.name("app:gzip"), registry.name("released:1"));
    assert_eq!(push(&store, &name).await.unwrap().0, digests[1]);
    store.store.tag(&name, &reference(&promoted)).await.unwrap();
    assert_eq!(push(&store, &promoted).await.unwrap().0, digests[1]);
}

#[tokio::test]
async fn push_ignores_unrelated_index_that_lists_the_image() {
    if skip_without_registry() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let [good, evil] = ["good", "evil"]
        .map(|who| image_for("amd64", &[layer(&[("who", who)], LayerCompression::Gzip)]));
    server.push("app", "good", &good);
    server.push("app", "evil", &evil);
    server.manifest("app", "both", INDEX, &index(&[("s390x", &evil), ("amd64", &good)]));
    // A second manifest for the same image, which is pulled first.
    let twin = [&good.manifest[..], b" "].concat();
    server.manifest("app", "twin", MANIFEST, &twin);
    for tag in ["twin", "good", "evil", "both"] {
        store.pull(&server.name(&format!("app:{tag}"))).await.unwrap();
    }
    let registry = Registry::start(false).await;
    let name = registry.name("app:1");
    store.store.tag(&server.name("app:good"), &reference(&name)).await.unwrap();
    assert_eq!(push(&store, &name).await.unwrap().0, good.digest());
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_index_entries_are_pushed_once() {
    if skip_without_registry() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let built = image_for("amd64", &[layer(&[("a", "x")], LayerCompression::Gzip)]);
    let list = index(&[("amd64", &built); 20]);
    server.push("app", "one", &built);
    server.push("copy", "one", &built);
    server.manifest("app", "all", INDEX, &list);
    server.manifest("copy", "all", INDEX, &list);
    store.pull(&server.name("app:all")).await.unwrap();
    let name = server.name("copy:all");
    store.store.tag(&server.name("app:all"), &reference(&name)).await.unwrap();
    assert_eq!(push(&store, &name).await.unwrap().0, Digest::of(&list));
    assert_eq!(server.request_count(&format!("copy/blobs/{}", built.id())), 1);
}

/// Starts a registry proxy that drops the first `cuts` connections to send more than `bytes`.
/// Returns its port.
async fn flaky_proxy(to: u16, cuts: usize, bytes: usize) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let left = Arc::new(AtomicUsize::new(cuts));
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let left = Arc::clone(&left);
            tokio::spawn(async move {
                let registry = TcpStream::connect(("127.0.0.1", to)).await.unwrap();
                let (mut from, mut back) = client.into_split();
                let (mut responses, mut upstream) = registry.into_split();
                let forward = async {
                    let (mut buffer, mut received) = (vec![0; 64 << 10], 0);
                    while let Ok(length @ 1..) = from.read(&mut buffer).await {
                        received += length;
                        let take = |left: usize| left.checked_sub(1);
                        if received > bytes
                            && left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, take).is_ok()
                        {
                            return;
                        }
                        if upstream.write_all(&buffer[..length]).await.is_err() {
                            return;
                        }
                    }
                };
                tokio::select! {
                    () = forward => {}
                    _ = tokio::io::copy(&mut responses, &mut back) => {}
                }
            });
        }
    });
    port
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_upload_resumes() {
    if skip_without_registry() {
        return;
    }
    let (registry, store) = (Registry::start(false).await, Store::new().await);
    let port = flaky_proxy(registry.port, 3, 1 << 20).await;
    let name = format!("localhost:{port}/app:1");
    let image = imported(&store, &name).await;
    push(&store, &name).await.unwrap();
    assert_eq!(Store::new().await.pull(&registry.name("app:1")).await.unwrap().id, image.id);
}

/// Starts a registry proxy that rejects uploads larger than `max_bytes` bytes with 413. Returns its
/// port.
async fn size_limited_proxy(to: u16, max_bytes: usize) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let registry = TcpStream::connect(("127.0.0.1", to)).await.unwrap();
                let (mut from, mut back) = client.into_split();
                let (mut responses, mut upstream) = registry.into_split();
                let response_task = tokio::spawn(async move {
                    let _ = tokio::io::copy(&mut responses, &mut back).await;
                    back
                });
                let mut buffer = vec![0; 64 << 10];
                while let Ok(length @ 1..) = from.read(&mut buffer).await {
                    // The first read after a response contains the start of the next request.
                    let head = String::from_utf8_lossy(&buffer[..length.min(2000)]).to_lowercase();
                    let length_of =
                        head.lines().find_map(|line| line.strip_prefix("content-length: "));
                    let is_head = head.starts_with("put /") || head.starts_with("patch /");
                    if is_head && length_of.unwrap().trim().parse::<usize>().unwrap() > max_bytes {
                        drop(upstream);
                        let mut back = response_task.await.unwrap();
                        let refusal = "HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
                        back.write_all(refusal.as_bytes()).await.unwrap();
                        let _ = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
                        return;
                    }
                    if upstream.write_all(&buffer[..length]).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    port
}

#[tokio::test(flavor = "multi_thread")]
async fn falls_back_to_chunked_upload_on_413() {
    if skip_without_registry() {
        return;
    }
    let (registry, store) = (Registry::start(false).await, Store::new().await);
    let name = format!("localhost:{}/app:1", size_limited_proxy(registry.port, 1 << 20).await);
    let image = imported(&store, &name).await;
    push(&store, &name).await.unwrap();
    assert_eq!(Store::new().await.pull(&registry.name("app:1")).await.unwrap().id, image.id);
}

#[tokio::test]
async fn push_errors_identify_the_cause() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let name = server.name("app:1");
    let error = push(&store, &name).await.unwrap_err();
    assert!(matches!(error, ImageError::NotFound(_)), "{error}");
    let image = imported(&store, &name).await;
    let pinned = format!("{}@{}", server.name("app"), image.manifest_digest);
    let error = push(&store, &pinned).await.unwrap_err();
    assert!(matches!(error, ImageError::PushDigest(_)), "{error}");
    server.set_auth(AuthMode::Basic);
    let error = push(&store, &name).await.unwrap_err();
    assert!(matches!(error, ImageError::Registry(RegistryError::Denied { .. })), "{error}");
}

#[tokio::test]
async fn plain_layer_is_compressed_unless_a_registry_digest_depends_on_it() {
    if skip_without_registry() {
        return;
    }
    let (server, registry) = (Server::start().await, Registry::start(false).await);
    let (store, name) = (Store::new().await, registry.name("app:1"));
    let plain = layer(&[("file", "text")], LayerCompression::Plain);
    store.store.import(&plain.blob[..], ImportOptions::new(reference(&name))).await.unwrap();
    let digest = push(&store, &name).await.unwrap().0;
    assert_eq!(push(&store, &name).await.unwrap(), (digest.clone(), ["Exists".to_owned()].into()));
    let other = Store::new().await;
    other.pull(&name).await.unwrap();
    let manifest = read(other.path(&format!("blobs/sha256/{}", digest.hex())));
    assert!(manifest.contains("tar+gzip"), "{manifest}");

    let (published, source) = (image_for("amd64", &[plain]), server.name("app:plain"));
    server.push("app", "plain", &published);
    store.pull(&source).await.unwrap();
    store.store.tag(&source, &reference(&name)).await.unwrap();
    assert_eq!(push(&store, &name).await.unwrap().0, published.digest());
}
