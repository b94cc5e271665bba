//! Tests registry redirects. A registry may redirect to external blob storage, which must never
//! receive the node's credentials.

use shoal_image::{
    Digest, HostConfig, ImageError, RegistryConfig, RegistryCredentials, RegistryError,
};

use crate::image_fixtures::{LayerCompression, image, layer};
use crate::mock_registry::{AuthMode, Fault, Server, credentials_for};
use crate::{Store, skip_without_root};

/// Publishes an image whose layer redirects to `storage`. Returns a store, credentials for
/// `registry` and the layer's path on `storage`.
async fn app(registry: &Server, storage: &Server) -> (Store, RegistryCredentials, String) {
    let built = image(&[layer(&[("a", "x")], LayerCompression::Gzip)]);
    let blob = Digest::of(&built.layers[0].blob);
    registry.push("app", "1", &built);
    storage.push("kept", "1", &built);
    let location = format!("http://{}/v2/kept/blobs/{blob}?signature=SECRET", storage.address);
    registry.fault(&format!("app/blobs/{blob}"), Fault::Redirect(location));
    let host = HostConfig { plain_http: true, ..HostConfig::default() };
    let mut config = RegistryConfig::default();
    config.hosts.insert(registry.address.to_string(), host);
    (Store::with(config).await, credentials_for(registry, "pass"), format!("/v2/kept/blobs/{blob}"))
}

#[tokio::test]
async fn credentials_are_not_forwarded_on_redirect() {
    if skip_without_root() {
        return;
    }
    for access in [AuthMode::Basic, AuthMode::Token { anonymous: false }] {
        let (registry, storage) = (Server::start().await, Server::start().await);
        let (store, user, blob) = app(&registry, &storage).await;
        registry.set_auth(access);
        store.pull_as(&registry.name("app:1"), &user).await.unwrap();
        assert_eq!(storage.authorizations(), [(blob, String::new())]);
    }
}

#[tokio::test]
async fn redirect_target_that_needs_a_login_gets_no_credentials() {
    if skip_without_root() {
        return;
    }
    for access in [AuthMode::Basic, AuthMode::Token { anonymous: false }] {
        let (registry, storage) = (Server::start().await, Server::start().await);
        let (store, user, blob) = app(&registry, &storage).await;
        // The storage server responds with 401 and names itself as the token service.
        storage.set_auth(access);
        let error = store.pull_as(&registry.name("app:1"), &user).await.unwrap_err();
        let ImageError::Registry(RegistryError::UnsafeRedirect { to, .. }) = &error else {
            panic!("{error}");
        };
        assert_eq!(*to, format!("http://{}", storage.address));
        assert!(!error.to_string().contains("SECRET"), "{error}");
        let received = storage.authorizations();
        assert_eq!(received[0].0, blob);
        assert!(received.iter().all(|(_, header)| header.is_empty()), "{received:?}");
        store.wait_for_cleanup(0, 0).await;
    }
}

#[tokio::test]
async fn redirect_loop_fails() {
    if skip_without_root() {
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
    assert!(error.contains("redirects too many times"), "{error}");
    assert_eq!(server.request_count("app/manifests/1"), 11);
}
