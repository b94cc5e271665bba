//! Tests for saving and loading image archives, including archives written by other tools.

use std::io::Write;
use std::sync::Arc;

use serde_json::json;
use shoal_image::{Digest, ImageError, LoadError, Loaded, PruneOptions};
use shoal_lock::Mutex;

use crate::image_fixtures::{
    INDEX, LayerCompression, MANIFEST, TestImage, gzip, image, image_for, index, layer, tar,
};
use crate::mock_registry::Server;
use crate::{Store, read, reference, skip_without_root};

/// A shared in-memory writer whose contents can be read through a clone.
#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

async fn save(store: &Store, names: &[&str]) -> Vec<u8> {
    let buffer = Buffer::default();
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    store.store.save(&names, buffer.clone()).await.unwrap();
    std::mem::take(&mut *buffer.0.lock())
}

async fn load(store: &Store, archive: &[u8]) -> Result<Vec<Loaded>, ImageError> {
    store.store.load(archive).await
}

fn two_images() -> [TestImage; 2] {
    let base = layer(&[("etc/", ""), ("etc/base", "x")], LayerCompression::Gzip);
    [
        image(&[base.clone(), layer(&[("one", "1")], LayerCompression::Zstd)]),
        image(&[base, layer(&[("two", "2")], LayerCompression::Plain)]),
    ]
}

#[tokio::test]
async fn save_and_load_round_trips() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let [first, second] = two_images();
    server.push("one", "1", &first);
    server.push("two", "1", &second);
    for (from, to) in [("one:1", "app:1"), ("two:1", "app:2"), ("one:1", "other")] {
        store.pull(&server.name(from)).await.unwrap();
        store.store.tag(&server.name(from), &reference(to)).await.unwrap();
    }
    // A repository name saves all its tags; a tagged name saves only that tag.
    let archive = save(&store, &["app"]).await;
    assert_eq!(archive, save(&store, &["app:2", "app:1"]).await, "the archives differ");
    for archive in [gzip(&archive), zstd::encode_all(&archive[..], 1).unwrap(), archive] {
        let other = Store::new().await;
        let mut loaded = load(&other, &archive).await.unwrap();
        loaded.sort_by_key(|image| image.names.clone());
        let want = [("app:1", &first), ("app:2", &second)].map(|(name, built)| Loaded {
            id: built.id(),
            names: vec![name.to_owned()],
            taken_from: [].into(),
        });
        assert_eq!(loaded, want);
        let found = other.store.resolve("app:1").await.unwrap().unwrap();
        assert_eq!(found.manifest_digest, first.digest(), "the manifest digest changed");
        assert_eq!(read(other.layers(&found).await[0].join("one")), "1");
        other.wait_for_cleanup(3, 7).await;
        assert_eq!(other.store.verify(None).await.unwrap(), []);
        assert_eq!(save(&other, &["app"]).await, save(&store, &["app"]).await);
    }
    let nameless = load(&Store::new().await, &save(&store, &[first.id().short()]).await).await;
    assert_eq!(
        nameless.unwrap(),
        [Loaded { id: first.id(), names: vec![], taken_from: [].into() }]
    );
}

#[tokio::test]
async fn layer_with_different_compression_is_reused_and_saved() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let form = |packed| image(&[layer(&[("a", "x")], packed)]);
    let (gzip, zstd) = (form(LayerCompression::Gzip), form(LayerCompression::Zstd));
    server.push("one", "1", &gzip);
    server.push("two", "1", &zstd);
    store.pull(&server.name("one:1")).await.unwrap();
    store.pull(&server.name("two:1")).await.unwrap();
    assert_eq!(server.request_count(&format!("two/blobs/{}", Digest::of(&zstd.layers[0].blob))), 0);
    let other = Store::new().await;
    load(&other, &save(&store, &[&server.name("two:1")]).await).await.unwrap();
    other.wait_for_cleanup(1, 3).await;
}

/// Builds a tar archive of regular files and symlinks.
fn archive(files: &[(&str, &[u8])], links: &[(&str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    for (path, target) in links {
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        builder.append_link(&mut header, path, target).unwrap();
    }
    for (path, bytes) in files {
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(bytes.len() as u64);
        builder.append_data(&mut header, path, *bytes).unwrap();
    }
    builder.into_inner().unwrap()
}

#[tokio::test]
async fn loads_legacy_docker_archives_and_oci_layouts() {
    if skip_without_root() {
        return;
    }
    let plain = |files: &[(&str, &str)]| layer(files, LayerCompression::Plain);
    let built = image(&[plain(&[("a", "x")]), plain(&[("b", "y")])]);
    let list = json!([{
        "Config": "c.json",
        "RepoTags": ["old/app:1", "localhost:5000/app:2"],
        "Layers": ["1/layer.tar", "2/layer.tar"],
    }]);
    let old = archive(
        &[
            // A later entry replaces an earlier entry with the same name (tar(1), "--update").
            ("c.json", b"{}"),
            ("c.json", &built.config),
            ("0/layer.tar", &built.layers[0].blob),
            ("2/layer.tar", &built.layers[1].blob),
            ("manifest.json", list.to_string().as_bytes()),
        ],
        &[("1/layer.tar", "../0/layer.tar")],
    );
    let store = Store::new().await;
    let loaded = load(&store, &old).await.unwrap();
    let names = vec!["old/app:1".to_owned(), "localhost:5000/app:2".to_owned()];
    assert_eq!(loaded, [Loaded { id: built.id(), names, taken_from: [].into() }]);

    // A multi-platform index that includes blobs only for the host's platform.
    let (own, arm) =
        (image(&[layer(&[("a", "x")], LayerCompression::Gzip)]), image_for("s390x", &[]));
    let both = index(&[("amd64", &own), ("s390x", &arm)]);
    let blob = |bytes: &[u8]| format!("blobs/sha256/{}", Digest::of(bytes).hex());
    let entry = |name: &str| {
        json!({"manifests": [{
            "mediaType": INDEX, "digest": Digest::of(&both).as_str(), "size": both.len(),
            "annotations": {"org.opencontainers.image.ref.name": name},
        }]})
    };
    for (name, want) in [("quay.io/a/b:3", vec!["quay.io/a/b:3".to_owned()]), ("latest", vec![])] {
        let top = entry(name).to_string();
        let files = [&both, &own.manifest, &own.config, &own.layers[0].blob];
        let paths = files.map(|bytes| blob(bytes));
        let mut all: Vec<(&str, &[u8])> = vec![("index.json", top.as_bytes())];
        all.extend(paths.iter().map(String::as_str).zip(files.map(Vec::as_slice)));
        let loaded = load(&store, &archive(&all, &[])).await.unwrap();
        assert_eq!(loaded, [Loaded { id: own.id(), names: want, taken_from: [].into() }]);
    }
}

#[tokio::test]
async fn invalid_archive_is_rejected_without_leftovers() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let built = image(&[layer(&[("a", "x")], LayerCompression::Gzip)]);
    let blob_path = |digest: &Digest| format!("blobs/sha256/{}", digest.hex());
    let top = json!({"manifests": [{"mediaType": MANIFEST, "digest": built.digest().as_str(), "size": 1}]});
    let top = top.to_string();
    let (manifest, config) = (blob_path(&built.digest()), blob_path(&built.id()));
    let blob = blob_path(&Digest::of(&built.layers[0].blob));
    let other = layer(&[("a", "z")], LayerCompression::Gzip).blob;
    let with = |config_bytes: &[u8], layer: &[u8]| {
        let files: [(&str, &[u8]); 4] = [
            ("index.json", top.as_bytes()),
            (&manifest, &built.manifest),
            (&config, config_bytes),
            (&blob, layer),
        ];
        archive(&files, &[])
    };
    let whole = with(&built.config, &built.layers[0].blob);
    let long: Vec<String> = (10..30).map(|n| format!("{n}{}", "x".repeat(1_000_000))).collect();
    let long: Vec<(&str, &[u8])> = long.iter().map(|name| (name.as_str(), &b""[..])).collect();
    for (bytes, word) in [
        (tar(&[("bin/", "")]), "ctl image import"),
        (with(b"{}", b""), "digest"),
        (with(&built.config, &other), "digest"),
        (archive(&[("index.json", top.as_bytes())], &[]), "referenced file blobs/sha256"),
        (whole[..whole.len() / 2].to_vec(), "ends in the middle"),
        (b"x".repeat(2000), "checksum"),
        (archive(&long, &[]), "very long names"),
    ] {
        let error = load(&store, &bytes).await.unwrap_err();
        assert!(
            matches!(error, ImageError::Load(LoadError::NoImages)) == (word == "ctl image import")
        );
        assert!(error.to_string().contains(word), "{word}: {error}");
        store.wait_for_cleanup(0, 0).await;
    }
    load(&store, &whole).await.unwrap();
}

#[tokio::test]
async fn repeated_config_references_count_toward_size_limit() {
    if skip_without_root() {
        return;
    }
    let list = json!(vec![json!({"Config": "c", "Layers": []}); 400]).to_string();
    let files = [("c", &vec![b' '; 4_000_000][..]), ("manifest.json", list.as_bytes())];
    let refused = load(&Store::new().await, &archive(&files, &[])).await;
    assert!(matches!(refused, Err(ImageError::Load(LoadError::Documents))), "{refused:?}");
}

#[tokio::test]
async fn prune_removes_unused_images() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let built: Vec<TestImage> =
        ["1", "2", "3"].map(|text| image(&[layer(&[("a", text)], LayerCompression::Gzip)])).into();
    for image in &built {
        server.push("app", "1", image);
        store.pull(&server.name("app:1")).await.unwrap();
    }
    let first = store.store.resolve(built[0].id().as_str()).await.unwrap().unwrap();
    store.store.prepare_snapshot("c", &first).await.unwrap();
    let details = store.store.details(first.id.as_str()).await.unwrap().unwrap();
    assert!(
        details.layers[0].on_disk > details.layers[0].size,
        "disk usage should include the layer's archive"
    );
    // By default, only dangling images that no container uses are pruned.
    let pruned = store.store.prune(PruneOptions::default()).await.unwrap();
    assert_eq!(pruned.removed.deleted, [built[1].id()]);
    assert!(pruned.freed > 0);
    let none = PruneOptions { all: true, labels: vec!["a".into()], ..PruneOptions::default() };
    assert!(store.store.prune(none).await.unwrap().removed.deleted.is_empty());
    let all = PruneOptions { all: true, ..PruneOptions::default() };
    assert_eq!(store.store.prune(all).await.unwrap().removed.deleted, [built[2].id()]);
    store.wait_for_cleanup(1, 3).await;
}

#[tokio::test]
async fn multi_platform_image_survives_save_and_load() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let images = ["amd64", "arm64"]
        .map(|name| (name, image_for(name, &[layer(&[("a", name)], LayerCompression::Gzip)])));
    let mut sources = Vec::new();
    for (name, image) in &images {
        server.push("app", name, image);
        sources.push(reference(&server.name(&format!("app:{name}"))));
    }
    let (name, anonymous) = (reference("both:1"), Default::default());
    let single = store.store.create_index(&name, &sources[..1], &anonymous).await;
    assert!(matches!(single, Err(ImageError::IndexPlatforms(_))), "{single:?}");
    let digest = store.store.create_index(&name, &sources, &anonymous).await.unwrap();

    let other = Store::new().await;
    load(&other, &save(&store, &["both:1"]).await).await.unwrap();
    assert_eq!(other.store.pin(&name, &anonymous).await.unwrap().digest, digest);
    for (name, image) in &images {
        let platform = format!("linux/{name}").parse().unwrap();
        assert_eq!(other.store.variant_of("both:1", &platform), Some(image.id()));
    }
}

#[tokio::test]
async fn attestation_does_not_hide_the_other_platforms() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let images = ["amd64", "arm64", "unknown"]
        .map(|name| (name, image_for(name, &[layer(&[("a", name)], LayerCompression::Gzip)])));
    let listed = images.each_ref().map(|(name, image)| (*name, image));
    server.manifest("app", "all", INDEX, &index(&listed));
    let (name, anonymous) = (server.name("app:all"), Default::default());
    for (architecture, image) in &images[..2] {
        server.push("app", architecture, image);
        let platform = format!("linux/{architecture}").parse().unwrap();
        store.store.pull(&reference(&name), &platform, &anonymous, |_| ()).await.unwrap();
    }

    let other = Store::new().await;
    load(&other, &save(&store, &[&name]).await).await.unwrap();
    let digest = other.store.pin(&reference(&name), &anonymous).await.unwrap().digest;
    let found = other.store.inspect_digest(&reference(&name), &digest, &anonymous).await;
    assert_eq!(found.unwrap().platforms.len(), 2);
}

#[tokio::test]
async fn empty_index_falls_back_to_docker_manifest() {
    if skip_without_root() {
        return;
    }
    let (store, built) = (Store::new().await, image(&[]));
    for list in ["null", "[]"] {
        let archive = tar(&[
            ("index.json", &format!(r#"{{"schemaVersion":2,"manifests":{list}}}"#)),
            ("manifest.json", r#"[{"Config":"c","RepoTags":["a:1"],"Layers":[]}]"#),
            ("c", std::str::from_utf8(&built.config).unwrap()),
        ]);
        assert_eq!(load(&store, &archive).await.unwrap()[0].id, built.id());
    }
}
