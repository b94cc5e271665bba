//! Tests login, pull and push against stand-ins for the large registries.

mod profiles;
mod stand_in;

use shoal_image::{
    Credentials, ImageError, LayerState, LoginSource, PullEvent, RegistryCredentials, RegistryError,
};

use crate::image_fixtures::{LayerCompression, TestImage, image, layer};
use crate::{Store, reference, skip_without_root};
use profiles::{DISTRIBUTION, GHCR, PROFILES, Profile, Scopes};
use stand_in::{IDENTITY_TOKEN, StandIn, USER};

fn password(password: &str) -> Credentials {
    Credentials::Password { username: "user".to_owned(), password: password.to_owned() }
}

fn credentials_at(host: &str, credentials: Credentials) -> RegistryCredentials {
    RegistryCredentials::from_iter([(host.to_owned(), credentials)])
}

/// Returns an image with one layer. The text distinguishes it from the images that a store has.
fn app(text: &str) -> TestImage {
    image(&[layer(&[("file", text)], LayerCompression::Gzip)])
}

/// Returns the registry's error, or panics with the name of the profile.
#[track_caller]
fn registry_error<T: std::fmt::Debug>(name: &str, result: Result<T, ImageError>) -> RegistryError {
    match result {
        Err(ImageError::Registry(error)) => error,
        other => panic!("{name}: expected a registry error, got {other:?}"),
    }
}

/// Publishes a new image in `repository`, and asserts that `store` can resolve and pull it.
async fn assert_pulls(
    store: &Store,
    registry: &StandIn,
    repository: &str,
    credentials: &RegistryCredentials,
) {
    let name = registry.name(repository);
    let built = app(&name);
    registry.publish(repository, &built);

    let pinned = store.store.pin(&reference(&name), credentials).await.unwrap();
    assert_eq!(pinned.digest, built.digest());
    assert_eq!(store.pull_as(&name, credentials).await.unwrap().id, built.id());
}

/// Tags the image `source` as `name` and pushes it. Returns the final state of its layer.
async fn push(
    store: &Store,
    source: &str,
    name: &str,
    credentials: &RegistryCredentials,
) -> Result<Option<LayerState>, ImageError> {
    store.store.tag(source, &reference(name)).await?;
    let mut state = None;
    let on_progress = |event| {
        if let PullEvent::Layer(layer) = event {
            state = Some(layer.state);
        }
    };
    store.store.push(&reference(name), credentials, on_progress).await?;
    Ok(state)
}

/// Starts a stand-in. Its name is printed to identify the row that fails.
async fn start(profile: Profile) -> StandIn {
    println!("{}", profile.name);
    StandIn::start(profile).await
}

#[tokio::test]
async fn login_accepts_only_valid_credentials() {
    let store = Store::new().await;
    for profile in PROFILES {
        let registry = start(profile).await;
        let mut pairs = vec![(password("pass"), password("wrong"))];
        if profile.has_identity_tokens {
            let token = |token: &str| Credentials::IdentityToken(token.to_owned());
            pairs.push((token(IDENTITY_TOKEN), token("wrong")));
        }

        for (valid, invalid) in pairs {
            store.store.check_login(&registry.host, valid).await.unwrap();
            let refused = store.store.check_login(&registry.host, invalid).await;
            let error = registry_error(profile.name, refused);
            assert!(matches!(error, RegistryError::LoginRefused { .. }), "{error}");
        }
    }
}

#[tokio::test]
async fn pulls_public_and_private_images() {
    if skip_without_root() {
        return;
    }
    let (store, anonymous) = (Store::new().await, RegistryCredentials::default());
    for profile in PROFILES {
        let registry = start(profile).await;
        let user = credentials_at(&registry.host, password("pass"));
        if profile.has_anonymous_pulls {
            assert_pulls(&store, &registry, "public/app", &anonymous).await;
        }
        assert_pulls(&store, &registry, "team/app", &user).await;
        if profile.has_identity_tokens {
            let token = Credentials::IdentityToken(IDENTITY_TOKEN.to_owned());
            assert_pulls(&store, &registry, "team/api", &credentials_at(&registry.host, token))
                .await;
        }

        registry.publish("team/secret", &app("secret"));
        let error = registry_error(profile.name, store.pull(&registry.name("team/secret")).await);
        assert!(matches!(error, RegistryError::Denied { .. }), "{error}");

        let missing = store.pull_as(&registry.name("team/missing"), &user).await;
        let error = registry_error(profile.name, missing);
        assert!(matches!(error, RegistryError::NotFound { .. }), "{error}");
    }
}

#[tokio::test]
async fn pull_outlives_its_token() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    // The last row repeats its placeholder scope in every challenge.
    let repeats_placeholder = Profile { names_repository: false, ..GHCR };
    let profiles = PROFILES.into_iter().chain([repeats_placeholder]);
    for profile in profiles.filter(Profile::uses_tokens) {
        let registry = start(profile).await;
        let user = credentials_at(&registry.host, password("pass"));
        for (repository, credentials) in
            [("public/app", RegistryCredentials::default()), ("team/app", user)]
        {
            let name = registry.name(repository);
            registry.publish(repository, &app(&name));
            registry.state().expires_tokens = true;
            store.pull_as(&name, &credentials).await.unwrap();
        }
    }
}

#[tokio::test]
async fn expired_login_hides_neither_the_next_login_nor_anonymous_access() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    for profile in PROFILES {
        let registry = start(profile).await;
        let logins = |passwords: &[&str]| {
            let mut all = RegistryCredentials::default();
            for (source, text) in [LoginSource::Service, LoginSource::Cluster].iter().zip(passwords)
            {
                all.push(&registry.host, *source, password(text));
            }
            all
        };
        if profile.has_anonymous_pulls {
            assert_pulls(&store, &registry, "public/app", &logins(&["expired"])).await;
        }
        let valid = logins(&["expired", "pass"]);
        assert_pulls(&store, &registry, "team/app", &valid).await;
        push(&store, &registry.name("team/app"), &registry.name("team/copy"), &valid)
            .await
            .unwrap();

        let missing = store.pull_as(&registry.name("team/missing"), &valid).await;
        let error = registry_error(profile.name, missing);
        assert!(matches!(error, RegistryError::NotFound { .. }), "{error}");

        registry.publish("team/secret", &app("secret"));
        let dead = logins(&["expired", "revoked"]);
        let refused = store.pull_as(&registry.name("team/secret"), &dead).await;
        let message = registry_error(profile.name, refused).to_string();
        let names = "tried the service's login from --with-registry-auth and the cluster's login";
        assert!(message.contains(names), "{message}");
    }
}

#[tokio::test]
async fn token_is_renewed_before_it_expires() {
    if skip_without_root() {
        return;
    }
    let registry = start(DISTRIBUTION).await;
    registry.publish("public/app", &app("app"));
    registry.state().has_short_tokens = true;
    registry.state().expires_tokens = true;
    Store::new().await.pull(&registry.name("public/app")).await.unwrap();
}

#[tokio::test]
async fn pushes_uploads_and_mounts() {
    if skip_without_root() {
        return;
    }
    let (store, consumer) = (Store::new().await, Store::new().await);
    let hides_missing_blobs =
        Profile { name: "403 for HEAD", blob_head: Some(403), ..DISTRIBUTION };
    for profile in PROFILES.into_iter().chain([hides_missing_blobs]) {
        let registry = start(profile).await;
        let user = credentials_at(&registry.host, password("pass"));
        assert_pulls(&store, &registry, "team/base", &user).await;
        let source = registry.name("team/base");
        let push_to = async |repository: &str, credentials: &RegistryCredentials| {
            push(&store, &source, &registry.name(repository), credentials).await
        };

        let refused = push_to("public/app", &RegistryCredentials::default()).await;
        let error = registry_error(profile.name, refused);
        assert!(matches!(error, RegistryError::Denied { .. }), "{error}");

        // The only source for a mount is unreadable, so the layer is uploaded.
        registry.state().forbidden.insert("team/base".to_owned());
        assert_eq!(push_to("team/app", &user).await.unwrap(), Some(LayerState::Done));
        consumer.pull_as(&registry.name("team/app"), &user).await.unwrap();

        let again = if profile.blob_head.is_none() { LayerState::Exists } else { LayerState::Done };
        assert_eq!(push_to("team/app", &user).await.unwrap(), Some(again));

        let copy = if profile.has_mounts { LayerState::Mounted } else { LayerState::Done };
        assert_eq!(push_to("team/copy", &user).await.unwrap(), Some(copy));
    }
}

/// The redirect is described in <https://github.com/containerd/containerd/issues/5503> and
/// <https://github.com/google/go-containerregistry/issues/2333>.
#[tokio::test]
async fn pulls_anonymously_through_a_redirecting_domain() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    for profile in PROFILES.into_iter().filter(|profile| profile.has_anonymous_pulls) {
        let registry = start(profile).await;
        let (vanity, built) = (&registry.vanity_host, app(&registry.host));
        let user = credentials_at(vanity, password("pass"));
        registry.publish("public/app", &built);
        registry.publish("team/app", &app("secret"));

        let pulled = store.pull_as(&format!("{vanity}/vanity/app:1"), &user).await.unwrap();
        assert_eq!(pulled.id, built.id());

        let private = store.pull_as(&format!("{vanity}/team/app:1"), &user).await;
        let login = store.store.check_login(vanity, password("pass")).await;
        for error in [registry_error(profile.name, private), registry_error(profile.name, login)] {
            assert!(matches!(error, RegistryError::UnsafeRedirect { .. }), "{error}");
        }
        assert!(!registry.state().authorizations.contains(USER));
    }
}

#[tokio::test]
async fn redirect_target_may_grant_a_useless_token_for_its_placeholder() {
    if skip_without_root() {
        return;
    }
    let registry =
        start(Profile { names_repository: false, scopes: Scopes::Narrowed, ..GHCR }).await;
    registry.publish("public/app", &app("app"));
    Store::new().await.pull(&format!("{}/public/app:1", registry.vanity_host)).await.unwrap();
}

#[tokio::test]
async fn pulls_public_image_although_the_api_root_needs_a_password() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    for challenge in [r#"Basic realm="registry""#, "Negotiate"] {
        let registry = start(Profile { challenge, ..DISTRIBUTION }).await;
        assert_pulls(&store, &registry, "public/app", &RegistryCredentials::default()).await;
    }
}
