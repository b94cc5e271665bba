//! What a registry's word is good for: it may store its blobs elsewhere, and nobody there gets this
//! node's credentials.

use shoal_image::{Digest, HostConfig, ImageError, Logins, RegistryConfig, RegistryError};

use crate::image_fixtures::{Packed, image, layer};
use crate::mock_registry::{Access, Fault, Server, user_at};
use crate::{Store, no_root};

/// A store, `user` and `pass` for a registry, and that with an image whose layer is elsewhere.
async fn app(registry: &Server, storage: &Server) -> (Store, Logins, String) {
    let built = image(&[layer(&[("a", "x")], Packed::Gzip)]);
    let blob = Digest::of(&built.layers[0].blob);
    registry.push("app", "1", &built);
    storage.push("kept", "1", &built);
    let place = format!("http://{}/v2/kept/blobs/{blob}?signature=SECRET", storage.address);
    registry.fault(&format!("app/blobs/{blob}"), Fault::Redirect(place));
    let host = HostConfig { plain_http: true, ..HostConfig::default() };
    let mut config = RegistryConfig::default();
    config.hosts.insert(registry.address.to_string(), host);
    (Store::with(config).await, user_at(registry, "pass"), format!("/v2/kept/blobs/{blob}"))
}

#[tokio::test]
async fn credentials_stay_with_the_registry_when_it_points_elsewhere() {
    if no_root() {
        return;
    }
    for access in [Access::Basic, Access::Token { anonymous: false }] {
        let (registry, storage) = (Server::start().await, Server::start().await);
        let (store, user, blob) = app(&registry, &storage).await;
        registry.access(access);
        store.pull_as(&registry.name("app:1"), &user).await.unwrap();
        assert_eq!(storage.authorizations(), [(blob, String::new())]);
    }
}

#[tokio::test]
async fn nobody_but_the_registry_can_ask_for_a_login() {
    if no_root() {
        return;
    }
    for access in [Access::Basic, Access::Token { anonymous: true }] {
        let (registry, storage) = (Server::start().await, Server::start().await);
        let (store, user, blob) = app(&registry, &storage).await;
        // It answers 401, and names itself as the service that gives tokens.
        storage.access(access);
        let error = store.pull_as(&registry.name("app:1"), &user).await.unwrap_err();
        let ImageError::Registry(RegistryError::Astray { to, .. }) = &error else {
            panic!("{error}");
        };
        assert_eq!(*to, format!("http://{}", storage.address));
        assert!(!error.to_string().contains("SECRET"), "{error}");
        assert_eq!(storage.authorizations(), [(blob, String::new())]);
        store.settles(0, 0).await;
    }
}

#[tokio::test]
async fn a_registry_that_points_in_a_circle_is_given_up() {
    if no_root() {
        return;
    }
    let server = Server::start().await;
    let built = image(&[]);
    server.push("app", "1", &built);
    let here = format!("http://{}/v2/app/manifests/1", server.address);
    for _ in 0..99 {
        server.fault("app/manifests/1", Fault::Redirect(here.clone()));
    }
    let error = Store::new().await.pull(&server.name("app:1")).await.unwrap_err().to_string();
    assert!(error.contains("points on and on"), "{error}");
    assert_eq!(server.asked("app/manifests/1"), 11);
}
