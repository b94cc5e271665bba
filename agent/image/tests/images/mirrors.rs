//! Mirrors: who is asked first, and what happens when they can't serve.

use shoal_image::{Digest, HostConfig, Logins, Mirror, RegistryConfig};

use crate::image_fixtures::{Built, big, image};
use crate::mock_registry::{Access, Fault, Server, user_at};
use crate::{Store, no_root, read};

/// A store that asks the mirror before the registry.
async fn store(registry: &Server, mirror: &str) -> Store {
    let mirrors = vec![mirror.parse().unwrap()];
    let mut config = RegistryConfig::default();
    let host = HostConfig { mirrors, ..HostConfig::default() };
    config.hosts.insert(registry.address.to_string(), host);
    Store::with(config).await
}

/// An image of one layer, and what that is asked for by.
fn app() -> (Built, String) {
    let built = image(&[big(4, 1 << 20)]);
    let blob = format!("app/blobs/{}", Digest::of(&built.layers[0].blob));
    (built, blob)
}

#[tokio::test]
async fn a_mirror_that_has_an_image_spares_the_registry() {
    if no_root() {
        return;
    }
    let (registry, mirror) = (Server::start().await, Server::start().await);
    let (built, _) = app();
    mirror.push("hub/app", "1", &built);
    let store = store(&registry, &mirror.name("hub")).await;
    let image = store.pull(&registry.name("app:1")).await.unwrap();
    assert_eq!((image.id, image.tags), (built.id(), vec![registry.name("app:1")]));
    assert!(registry.authorizations().is_empty(), "nothing was asked at all");
}

#[tokio::test]
async fn what_a_mirror_can_not_give_comes_from_the_registry() {
    if no_root() {
        return;
    }
    let (built, blob) = app();
    let broken = vec![Fault::Break(100_000), Fault::Status(404)];
    for (what, faults) in [
        ("it lacks the image", None),
        ("it loses a layer", Some(vec![Fault::Status(404)])),
        ("it breaks off", Some(broken)),
        ("it serves something else", Some(vec![Fault::Damage(500_000)])),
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
        assert_eq!(registry.requests().contains(&rest), what == "it breaks off", "{what}");
    }
}

#[tokio::test]
async fn a_mirror_that_is_away_is_passed_over_and_gets_no_ones_login() {
    if no_root() {
        return;
    }
    let (registry, mirror) = (Server::start().await, Server::start().await);
    let (built, _) = app();
    registry.push("app", "1", &built);
    registry.access(Access::Basic);
    let login = user_at(&registry, "pass");
    let name = registry.name("app:1");
    let first = store(&registry, &mirror.address.to_string()).await;
    first.pull_as(&name, &login).await.unwrap();
    assert!(mirror.authorizations().iter().all(|(_, shown)| shown.is_empty()));
    let address = mirror.address.to_string();
    drop(mirror);
    assert!(store(&registry, &address).await.pull_as(&name, &login).await.is_ok());
    assert!(store(&registry, &address).await.pull_as(&name, &Logins::default()).await.is_err());
}

#[tokio::test]
async fn a_mirror_may_be_asked_for_what_has_a_digest_alone() {
    if no_root() {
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
    assert_eq!(pulled.id, built.id(), "the mirror has an old one under the tag");
    assert!(mirror.requests().contains(&blob) && !registry.requests().contains(&blob));
}

#[tokio::test]
async fn a_mirror_that_wants_a_login_is_named_when_the_registry_is_away() {
    if no_root() {
        return;
    }
    let (registry, mirror) = (Server::start().await, Server::start().await);
    mirror.push("app", "1", &app().0);
    mirror.access(Access::Basic);
    let (store, name) =
        (store(&registry, &mirror.address.to_string()).await, registry.name("app:1"));
    drop(registry);
    let refused = store.pull(&name).await.unwrap_err().to_string();
    assert!(refused.contains(&format!("ctl login --cluster {}", mirror.address)), "{refused}");
}
