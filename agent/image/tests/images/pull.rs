//! Tests pulls from a well-behaved registry.

use shoal_image::{
    Credentials, ImageError, LayerState, PullEvent, RegistryCredentials, RegistryError,
};

use crate::image_fixtures::{INDEX, LayerCompression, image, image_for, index, layer, with_config};
use crate::mock_registry::{AuthMode, Server, credentials_for};
use crate::{Store, amd64, read, reference, skip_without_root};

#[tokio::test]
async fn pulls_gzip_zstd_and_uncompressed_layers() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let built = image(&[
        layer(&[("etc/", ""), ("etc/a", "lower"), ("etc/b", "x")], LayerCompression::Gzip),
        layer(&[("etc/a", "middle"), ("etc/.wh.b", "")], LayerCompression::Zstd),
        layer(&[("top", "plain")], LayerCompression::Plain),
    ]);
    server.push("app", "1", &built);
    let mut events = Vec::new();
    let image = store
        .store
        .pull(
            &reference(&server.name("app:1")),
            &amd64(),
            &RegistryCredentials::default(),
            |event| events.push(event),
        )
        .await
        .unwrap();
    assert_eq!((&image.id, &image.manifest_digest), (&built.id(), &built.digest()));
    assert_eq!(image.layers.len(), 3);
    assert_eq!(image.size, 5 + 1 + 6 + 5);
    assert_eq!(image.tags, [server.name("app:1")]);
    assert_eq!(image.digests, [format!("{}@{}", server.name("app"), built.digest())]);
    assert_eq!(image.config.config().as_ref().unwrap().cmd().as_ref().unwrap(), &["/bin/serve"]);
    let layers = store.layers(&image).await;
    assert_eq!(read(layers[0].join("top")), "plain");
    assert_eq!(read(layers[1].join("etc/a")), "middle");
    assert_eq!(read(layers[2].join("etc/a")), "lower");
    assert_eq!(events[0], PullEvent::Resolved(built.digest()));
    let done = events.iter().filter(|event| {
        matches!(event, PullEvent::Layer(l) if l.state == LayerState::Done && l.current == l.total)
    });
    assert_eq!(done.count(), 3, "{events:?}");
    // Manifest, configuration, three compressed layers.
    store.wait_for_cleanup(3, 5).await;
    let listed = store.store.list().await.unwrap();
    assert_eq!((listed.len(), &listed[0].id, listed[0].size), (1, &image.id, image.size));
    assert!(listed[0].created.is_some());
}

#[tokio::test]
async fn index_selects_platform_and_records_index_digest() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let amd = image_for("amd64", &[layer(&[("arch", "amd64")], LayerCompression::Gzip)]);
    let arm = image_for("arm64", &[layer(&[("arch", "arm64")], LayerCompression::Gzip)]);
    server.push("app", "amd", &amd);
    server.push("app", "arm", &arm);
    let both = index(&[("arm64", &arm), ("amd64", &amd)]);
    server.manifest("app", "both", INDEX, &both);
    let name = server.name("app:both");
    let image = store.pull(&name).await.unwrap();
    assert_eq!(image.id, amd.id());
    let pinned = format!("{}@{}", server.name("app"), shoal_image::Digest::of(&both));
    assert_eq!(image.digests, [pinned.as_str()]);
    for name in [&pinned, &format!("{}@{}", server.name("app"), amd.digest())] {
        assert_eq!(store.store.resolve(name).await.unwrap().unwrap().id, amd.id(), "{name}");
    }
    let arm64 = "linux/arm64".parse().unwrap();
    let other = store
        .store
        .pull(&reference(&name), &arm64, &RegistryCredentials::default(), |_| ())
        .await
        .unwrap();
    assert_eq!(other.id, arm.id());
    let resolved = store.store.resolve(&pinned).await.unwrap().unwrap();
    assert_eq!(
        resolved.id == amd.id(),
        cfg!(target_arch = "x86_64"),
        "the index digest, which services pin, should resolve to the native image"
    );
    let s390x = "linux/s390x".parse().unwrap();
    let error = store
        .store
        .pull(&reference(&name), &s390x, &RegistryCredentials::default(), |_| ())
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("linux/s390x") && error.contains("linux/amd64, linux/arm64"), "{error}");
    let (single, credentials) =
        (reference(&server.name("app:arm")), RegistryCredentials::default());
    let error = store.store.pull(&single, &s390x, &credentials, |_| ()).await.unwrap_err();
    assert!(matches!(error, ImageError::NoPlatform { .. }), "{error}");
}

#[tokio::test]
async fn accepts_creation_date_in_year_1() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let built = image(&[layer(&[("a", "x")], LayerCompression::Gzip)]);
    let config = String::from_utf8(built.config.clone()).unwrap();
    let config = config.replace("2024-05-06T07:08:09Z", "0001-01-01T00:00:00Z");
    server.push("app", "1", &with_config(config.into_bytes(), &built.layers));
    let image = store.pull(&server.name("app:1")).await.unwrap();
    let store = store.reopen().await;
    let listed = store.store.list().await.unwrap();
    assert_eq!((listed.len(), &listed[0].id), (1, &image.id));
    assert!(listed[0].created.unwrap() < std::time::SystemTime::UNIX_EPOCH);
}

#[tokio::test]
async fn pull_by_digest_uses_local_image_without_registry() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let built = image(&[layer(&[("a", "x")], LayerCompression::Gzip)]);
    server.push("app", "1", &built);
    let pinned = format!("{}@{}", server.name("app"), built.digest());
    let image = store.pull(&pinned).await.unwrap();
    assert_eq!((image.tags.len(), image.digests), (0, vec![pinned.clone()]));
    drop(server);
    assert_eq!(store.pull(&pinned).await.unwrap().id, built.id());
}

#[tokio::test]
async fn moved_tag_fetches_only_new_layers() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let base = layer(&[("base", "x")], LayerCompression::Gzip);
    let old = image(&[base.clone(), layer(&[("app", "1")], LayerCompression::Gzip)]);
    let new = image(&[base.clone(), layer(&[("app", "2")], LayerCompression::Gzip)]);
    server.push("app", "latest", &old);
    store.pull(&server.name("app")).await.unwrap();
    server.push("app", "latest", &new);
    let image = store.pull(&server.name("app")).await.unwrap();
    assert_eq!(image.id, new.id());
    let base_blob = format!("app/blobs/{}", shoal_image::Digest::of(&base.blob));
    assert_eq!(server.request_count(&base_blob), 1);
    assert_eq!(store.count("layers"), 3);
    let old = store.store.resolve(old.id().short()).await.unwrap().unwrap();
    assert!(old.tags.is_empty(), "{:?}", old.tags);
}

#[tokio::test]
async fn accepts_duplicate_layers_and_no_layers() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let twice = layer(&[("a", "x")], LayerCompression::Gzip);
    server.push("twice", "1", &image(&[twice.clone(), twice]));
    server.push("none", "1", &image(&[]));
    let image = store.pull(&server.name("twice:1")).await.unwrap();
    assert_eq!((image.layers.len(), store.layers(&image).await.len()), (2, 1));
    let image = store.pull(&server.name("none:1")).await.unwrap();
    assert_eq!(store.layers(&image).await, [store.path("empty")]);
}

#[tokio::test]
async fn responds_to_bearer_and_basic_challenges() {
    if skip_without_root() {
        return;
    }
    let server = Server::start().await;
    let built = image(&[layer(&[("a", "x")], LayerCompression::Gzip)]);
    server.push("app", "1", &built);
    let name = server.name("app:1");
    for access in
        [AuthMode::Token { anonymous: true }, AuthMode::Token { anonymous: false }, AuthMode::Basic]
    {
        server.set_auth(access.clone());
        let anonymous = Store::new().await.pull(&name).await;
        let is_open = access == AuthMode::Token { anonymous: true };
        assert_eq!(anonymous.is_ok(), is_open, "{access:?}");
        if let Err(error) = anonymous {
            assert!(error.to_string().contains("denies access"), "{error}");
        }
        let (right, wrong) = (credentials_for(&server, "pass"), credentials_for(&server, "wrong"));
        assert!(Store::new().await.pull_as(&name, &right).await.is_ok(), "{access:?}");
        let refused = Store::new().await.pull_as(&name, &wrong).await;
        assert_eq!(refused.is_ok(), is_open, "{access:?}");
        if let Err(error) = refused {
            assert!(error.to_string().contains("refused the user name and password"), "{error}");
        }
    }
}

#[tokio::test]
async fn tag_resolves_via_registry_or_cached_digest() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let built = [b"x", b"y"].map(|text| {
        image(&[layer(&[("a", std::str::from_utf8(text).unwrap())], LayerCompression::Gzip)])
    });
    let (name, other) = (reference(&server.name("app:1")), reference(&server.name("other:1")));
    let digest = async |name| {
        store.store.pin(name, &RegistryCredentials::default()).await.map(|pinned| pinned.digest)
    };
    for version in &built {
        server.push("app", "1", version);
        assert_eq!(digest(&name).await.unwrap(), version.digest());
    }
    assert!(digest(&other).await.unwrap_err().to_string().contains("other:1"));
    store.pull(&server.name("app:1")).await.unwrap();
    let address = server.address;
    drop(server);
    let free = || std::net::TcpStream::connect(address).is_err();
    crate::wait(free, || "the server did not stop".to_owned()).await;
    assert_eq!(digest(&name).await.unwrap(), built[1].digest());
    assert!(store.store.pin(&name, &RegistryCredentials::default()).await.unwrap().is_cached);
    assert!(digest(&other).await.is_err());

    let archive = crate::image_fixtures::tar(&[("a", "x")]);
    let options = shoal_image::ImportOptions::new(other.clone());
    let imported = store.store.import(&archive[..], options).await.unwrap();
    assert_eq!(
        digest(&other).await.unwrap(),
        imported.manifest_digest,
        "an imported image should resolve without a registry"
    );
}

#[tokio::test]
async fn credentials_are_not_sent_to_other_registries() {
    if skip_without_root() {
        return;
    }
    let (server, other) = (Server::start().await, Server::start().await);
    server.push("app", "1", &image(&[layer(&[("a", "x")], LayerCompression::Gzip)]));
    let user = credentials_for(&other, "pass");
    Store::new().await.pull_as(&server.name("app:1"), &user).await.unwrap();
    assert!(server.authorizations().iter().all(|(_, authorization)| authorization.is_empty()));
    server.set_auth(AuthMode::Basic);
    assert!(Store::new().await.pull_as(&server.name("app:1"), &user).await.is_err());
    assert!(server.authorizations().iter().all(|(_, authorization)| authorization.is_empty()));
}

#[tokio::test]
async fn identity_token_is_exchanged_for_access_token() {
    if skip_without_root() {
        return;
    }
    let server = Server::start().await;
    server.push("app", "1", &image(&[layer(&[("a", "x")], LayerCompression::Gzip)]));
    server.set_auth(AuthMode::Token { anonymous: false });
    let host = server.address.to_string();
    for (token, is_valid) in [("identity", true), ("another", false)] {
        let credentials = Credentials::IdentityToken(token.to_owned());
        let logins = RegistryCredentials::from_iter([(host.clone(), credentials)]);
        let pulled = Store::new().await.pull_as(&server.name("app:1"), &logins).await;
        assert_eq!(pulled.is_ok(), is_valid, "{token}: {pulled:?}");
    }
}

#[tokio::test]
async fn verifies_credentials_without_an_image() {
    let (server, store) = (Server::start().await, Store::new().await);
    let host = server.address.to_string();
    for access in [AuthMode::Token { anonymous: false }, AuthMode::Basic] {
        server.set_auth(access.clone());
        for (password, is_valid) in [("pass", true), ("wrong", false)] {
            let (username, password) = ("user".to_owned(), password.to_owned());
            let credentials = Credentials::Password { username, password };
            let checked = store.store.check_login(&host, credentials).await;
            assert_eq!(checked.is_ok(), is_valid, "{access:?}: {checked:?}");
            let is_refused = |error: &ImageError| {
                matches!(error, ImageError::Registry(RegistryError::LoginRefused { .. }))
            };
            assert!(checked.as_ref().err().is_none_or(is_refused), "{access:?}: {checked:?}");
        }
    }
}

#[tokio::test]
async fn refreshes_token_that_expires_during_pull() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let built = image(&[layer(&[("a", "x")], LayerCompression::Gzip)]);
    server.push("app", "1", &built);
    server.set_auth(AuthMode::Token { anonymous: true });
    let mut first = true;
    let image = store
        .store
        .pull(&reference(&server.name("app:1")), &amd64(), &RegistryCredentials::default(), |_| {
            if std::mem::take(&mut first) {
                server.expire_tokens();
            }
        })
        .await;
    assert_eq!(image.unwrap().id, built.id());
}

#[tokio::test]
async fn accepts_image_without_platform() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let config = br#"{"os":"","architecture":"","rootfs":{"type":"layers","diff_ids":[]}}"#;
    server.push("app", "1", &with_config(config.to_vec(), &[]));
    let image = store.pull(&server.name("app:1")).await.unwrap();
    assert_eq!(image.platform, amd64());
}

#[tokio::test]
async fn default_platform_accepts_other_cpu_levels_and_single_manifests() {
    if !cfg!(target_arch = "x86_64") {
        return shoal_prereq::skip("the host is not x86-64");
    }
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let layers = [layer(&[("a", "x")], LayerCompression::Gzip)];
    let with_level = |json: Vec<u8>| {
        String::from_utf8(json)
            .unwrap()
            .replace(r#""amd64""#, r#""amd64","variant":"v2""#)
            .into_bytes()
    };
    let v2 = with_config(with_level(image_for("amd64", &layers).config), &layers);
    let [i386, arm] = ["386", "arm64"].map(|architecture| image_for(architecture, &layers));
    for (tag, image) in [("v2", &v2), ("386", &i386), ("arm", &arm)] {
        server.push("app", tag, image);
        assert_eq!(store.pull(&server.name(&format!("app:{tag}"))).await.unwrap().id, image.id());
    }
    for listed in [[("arm64", &arm), ("386", &i386)], [("386", &i386), ("amd64", &v2)]] {
        server.manifest("app", "all", INDEX, &with_level(index(&listed)));
        assert_eq!(store.pull(&server.name("app:all")).await.unwrap().id, listed[1].1.id());
    }
}
