//! Tests for registry mirror precedence and fallback.

use shoal_image::{Digest, HostConfig, Mirror, RegistryConfig, RegistryCredentials};

use crate::image_fixtures::{TestImage, big, image};
use crate::mock_registry::{AuthMode, Fault, Server, credentials_for};
use crate::{Store, read, skip_without_root};

/// Creates a store that tries `mirror` before `registry`.
async fn store(registry: &Server, mirror: &str) -> Store {
    let mirrors = vec![mirror.parse().unwrap()];
    let mut config = RegistryConfig::default();
    let host = HostConfig { mirrors, ..HostConfig::default() };
    config.hosts.insert(registry.address.to_string(), host);
    Store::with(config).await
}

/// Returns a single-layer image and the request path of its layer blob.
fn app() -> (TestImage, String) {
    let built = image(&[big(4, 1 << 20)]);
    let blob = format!("app/blobs/{}", Digest::of(&built.layers[0].blob));
    (built, blob)
}

#[tokio::test]
async fn mirror_hit_does_not_contact_registry() {
    if skip_without_root() {
        return;
    }
    let (registry, mirror) = (Server::start().await, Server::start().await);
    let (built, _) = app();
    mirror.push("hub/app", "1", &built);
    let store = store(&registry, &mirror.name("hub")).await;
    let image = store.pull(&registry.name("app:1")).await.unwrap();
    assert_eq!((image.id, image.tags), (built.id(), vec![registry.name("app:1")]));
    assert!(registry.authorizations().is_empty(), "the registry should receive no requests");
}

#[tokio::test]
async fn falls_back_to_registry_when_mirror_fails() {
    if skip_without_root() {
        return;
    }
    let (built, blob) = app();
    let broken = vec![Fault::Disconnect(100_000), Fault::Status(404)];
    for (what, faults) in [
        ("missing image", None),
        ("missing layer", Some(vec![Fault::Status(404)])),
        ("interrupted transfer", Some(broken)),
        ("corrupt layer", Some(vec![Fault::Corrupt(500_000)])),
    ] {
        let (registry, mirror) = (Server::start().await, Server::start().await);
        registry.push("app", "1", &built);
        if let Some(faults) = faults {
            mirror.push("app", "1", &built);
            faults.into_iter().for_each(|fault| mirror.fault(&blob, fault));
        }
        let store = store(&registry, &mirror.address.to_string()).await;
        let image = store.pull(&registry.name("app:1")).await.expect(what);
        assert_eq!(read(store.layers(&image).await[0].join("big")).len(), 1 << 20, "{what}");
        let rest = format!("{blob} 100000-");
        assert_eq!(registry.requests().contains(&rest), what == "interrupted transfer", "{what}");
    }
}

#[tokio::test]
async fn mirror_gets_no_registry_credentials_and_is_skipped_when_down() {
    if skip_without_root() {
        return;
    }
    let (registry, mirror) = (Server::start().await, Server::start().await);
    let (built, _) = app();
    registry.push("app", "1", &built);
    registry.set_auth(AuthMode::Basic);
    let login = credentials_for(&registry, "pass");
    let name = registry.name("app:1");
    let first = store(&registry, &mirror.address.to_string()).await;
    first.pull_as(&name, &login).await.unwrap();
    assert!(mirror.authorizations().iter().all(|(_, shown)| shown.is_empty()));
    let address = mirror.address.to_string();
    drop(mirror);
    assert!(store(&registry, &address).await.pull_as(&name, &login).await.is_ok());
    assert!(
        store(&registry, &address)
            .await
            .pull_as(&name, &RegistryCredentials::default())
            .await
            .is_err()
    );
}

#[tokio::test]
async fn digest_only_mirror_does_not_resolve_tags() {
    if skip_without_root() {
        return;
    }
    let (registry, mirror) = (Server::start().await, Server::start().await);
    let (built, blob) = app();
    registry.push("app", "1", &built);
    mirror.push("app", "1", &image(&[big(5, 1 << 10)]));
    mirror.push("app", "new", &built);
    let mut config = RegistryConfig::default();
    let own = mirror.address.to_string().parse::<Mirror>().unwrap().without_tags();
    let host = HostConfig { mirrors: vec![own], ..HostConfig::default() };
    config.hosts.insert(registry.address.to_string(), host);
    let pulled = Store::with(config).await.pull(&registry.name("app:1")).await.unwrap();
    assert_eq!(pulled.id, built.id(), "the mirror's stale tag should be ignored");
    assert!(mirror.requests().contains(&blob) && !registry.requests().contains(&blob));
}

#[tokio::test]
async fn error_suggests_mirror_login_when_registry_is_down() {
    if skip_without_root() {
        return;
    }
    let (registry, mirror) = (Server::start().await, Server::start().await);
    mirror.push("app", "1", &app().0);
    mirror.set_auth(AuthMode::Basic);
    let (store, name) =
        (store(&registry, &mirror.address.to_string()).await, registry.name("app:1"));
    drop(registry);
    let refused = store.pull(&name).await.unwrap_err().to_string();
    assert!(refused.contains(&format!("ctl login --cluster {}", mirror.address)), "{refused}");
}
