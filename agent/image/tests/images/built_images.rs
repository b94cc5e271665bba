//! Tests for distributing locally built images to registries and other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_image::build::{
    BuildError, BuildRequest, Builder, Command, Context, Output, Runner, Running,
};
use shoal_image::{
    ImageStore, LayerProgress, LayerState, Platform, PullEvent, RegistryCredentials,
};
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_step::State;
use shoal_proto::v1::{self, BuildDone, BuildSpec};
use tokio::sync::mpsc;

use crate::image_fixtures::{INDEX, LayerCompression, big, image_for, index, layer};
use crate::mock_registry::Server;
use crate::real_registry::{Registry, skip_without_registry};
use crate::{Store, read, reference, skip_without_root};

/// A stub runner for builds that have no `RUN` steps.
struct StubRunner;

impl Runner for StubRunner {
    fn new_id(&self) -> std::io::Result<String> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    fn supports_platform(&self, _platform: &Platform) -> bool {
        false
    }

    fn is_isolated(&self, _: std::net::IpAddr) -> bool {
        false
    }

    fn mount_points(&self) -> &'static [&'static str] {
        &[]
    }

    fn run(&self, _command: Command, _output: mpsc::Sender<Output>) -> Running {
        unreachable!("these builds have no RUN steps")
    }
}

fn spec(name: &str, architectures: &[&str]) -> BuildSpec {
    let platforms = architectures.iter().map(|&architecture| v1::Platform {
        architecture: architecture.to_owned(),
        os: "linux".to_owned(),
        ..v1::Platform::default()
    });
    BuildSpec {
        dockerfile: Some(
            "FROM scratch\nARG TARGETARCH\nCOPY <<file /dir/\n$TARGETARCH\nfile\n".into(),
        ),
        tags: vec![name.to_owned()],
        platforms: platforms.collect(),
        ..BuildSpec::default()
    }
}

async fn build(store: &Store, name: &str, architectures: &[&str]) -> BuildDone {
    build_spec(store, spec(name, architectures)).await.0
}

/// Builds `spec` and returns the result with the number of cached steps.
async fn build_spec(store: &Store, spec: BuildSpec) -> (BuildDone, usize) {
    let (done, cached_steps) = build_with_contexts(&store.store, spec, BTreeMap::new()).await;
    (done.unwrap(), cached_steps)
}

/// Builds `spec` with the given contexts and returns the result with the number of cached steps.
pub(crate) async fn build_with_contexts(
    store: &ImageStore,
    spec: BuildSpec,
    contexts: BTreeMap<String, Context>,
) -> (Result<BuildDone, BuildError>, usize) {
    let ssh = BTreeMap::new();
    let request = BuildRequest {
        spec,
        contexts,
        credentials: RegistryCredentials::default(),
        ssh,
        client: None,
    };
    let (sender, mut events) = mpsc::channel::<v1::BuildProgress>(1);
    let listen = async {
        let mut cached_steps = 0;
        while let Some(progress) = events.recv().await {
            if let Some(Progress::Step(step)) = progress.progress {
                cached_steps += usize::from(step.state() == State::Cached);
            }
        }
        cached_steps
    };
    let builder = Builder::new(store.clone()).await.unwrap();
    tokio::join!(builder.build(Arc::new(StubRunner), request, sender), listen)
}

#[tokio::test]
async fn built_image_is_identical_via_registry_and_peer() {
    if skip_without_root() || skip_without_registry() {
        return;
    }
    let (registry, store) = (Registry::start(false).await, Store::new().await);
    let name = registry.name("app:1");
    let built = build(&store, &name, &["amd64"]).await;
    // Peers request the blobs in the manifest by digest.
    let image = store.store.resolve(&name).await.unwrap().unwrap();
    let blob = store.store.open_blob(&image.layers[0]).await.unwrap();
    assert!(blob.is_some_and(|blob| blob.size() > 0));
    let logins = RegistryCredentials::default();
    let digest = store.store.push(&reference(&name), &logins, |_| ()).await.unwrap();
    let other = Store::new().await;
    let pulled = other.pull(&registry.name(&format!("app@{digest}"))).await.unwrap();
    assert_eq!(pulled.id.to_string(), built.id);
    assert_eq!(read(other.layers(&pulled).await[0].join("dir/file")), "amd64\n");
    // The pushed layer is compressed, although the peer received it uncompressed.
    let manifest = read(store.path(&format!("blobs/{}", digest.to_string().replace(':', "/"))));
    assert!(manifest.contains("tar+gzip"), "{manifest}");
    assert!(store.store.verify(None).await.unwrap().is_empty());
    let again = store.store.push(&reference(&name), &logins, |_| ()).await.unwrap();
    assert_eq!(again, digest);
}

#[tokio::test]
async fn multi_platform_push_includes_every_platform() {
    if skip_without_root() || skip_without_registry() {
        return;
    }
    let (registry, store) = (Registry::start(false).await, Store::new().await);
    let name = registry.name("app:1");
    build(&store, &name, &["amd64", "arm64"]).await;
    store.store.prune(shoal_image::PruneOptions::default()).await.unwrap();
    store.store.push(&reference(&name), &RegistryCredentials::default(), |_| ()).await.unwrap();
    let other = Store::new().await;
    for architecture in ["amd64", "arm64"] {
        let platform = Platform::new("linux", architecture, None);
        let (name, logins) = (reference(&name), RegistryCredentials::default());
        let image = other.store.pull(&name, &platform, &logins, |_| ()).await.unwrap();
        assert_eq!(read(other.layers(&image).await[0].join("dir/file")).trim(), architecture);
    }
}

#[tokio::test]
async fn from_instruction_cannot_retag_local_images() {
    if skip_without_root() {
        return;
    }
    let (server, store) = (Server::start().await, Store::new().await);
    let [good, evil] = ["good", "evil"]
        .map(|who| image_for("amd64", &[layer(&[("who", who)], LayerCompression::Gzip)]));
    server.push("db", "1", &good);
    server.push("other", "1", &evil);
    let name = server.name("db:1");
    store.pull(&name).await.unwrap();
    store.pull(&server.name("other:1")).await.unwrap();
    let from = async |base: String| {
        let spec = BuildSpec { dockerfile: Some(format!("FROM {base}\n")), ..BuildSpec::default() };
        build_with_contexts(&store.store, spec, BTreeMap::new()).await.0
    };
    // The tag must not move, whether or not this build succeeds.
    let _ = from(format!("{name}@{}", evil.digest())).await;
    assert_eq!(store.store.resolve(&name).await.unwrap().unwrap().id, good.id());
    from(good.id().to_string()).await.unwrap();

    let arm = image_for("arm64", &[layer(&[("who", "arm")], LayerCompression::Gzip)]);
    server.push("db", "arm", &arm);
    server.manifest("db", "1", INDEX, &index(&[("amd64", &good), ("arm64", &arm)]));
    from(format!("--platform=linux/arm64 {name}")).await.unwrap();
    assert_eq!(store.store.resolve(&name).await.unwrap().unwrap().id, good.id());

    // Pulling a base image for a foreign platform must not create a new tag either.
    server.manifest("db", "2", INDEX, &index(&[("amd64", &good), ("arm64", &arm)]));
    from(format!("--platform=linux/arm64 {}", server.name("db:2"))).await.unwrap();
    let tagged = store.store.resolve(&server.name("db:2")).await.unwrap();
    assert_eq!(tagged.is_some(), cfg!(target_arch = "aarch64"));

    // The tag of a locally built image must not move either.
    let own = server.name("db:arm");
    let (dockerfile, tags) = (Some(format!("FROM {name}\nLABEL own=1\n")), vec![own.clone()]);
    let spec = BuildSpec { dockerfile, tags, ..BuildSpec::default() };
    build_with_contexts(&store.store, spec, BTreeMap::new()).await.0.unwrap();
    let built_id = store.store.resolve(&own).await.unwrap().unwrap().id;
    from(format!("--platform=linux/arm64 {own}")).await.unwrap();
    assert_eq!(store.store.resolve(&own).await.unwrap().unwrap().id, built_id);
    server.push("db", "arm", &evil);
    let spec =
        BuildSpec { dockerfile: Some(format!("FROM {own}\n")), pull: true, ..BuildSpec::default() };
    build_with_contexts(&store.store, spec, BTreeMap::new()).await.0.unwrap();
    assert_eq!(store.store.resolve(&own).await.unwrap().unwrap().id, built_id);
}

#[tokio::test]
async fn digest_is_stable_after_pushing_image_with_shared_layers() {
    if skip_without_root() || skip_without_registry() {
        return;
    }
    let (registry, store) = (Registry::start(false).await, Store::new().await);
    let first = build(&store, "app:1", &["amd64"]).await;
    let (other, logins) = (registry.name("other:1"), RegistryCredentials::default());
    build(&store, &other, &["amd64"]).await;
    store.store.push(&reference(&other), &logins, |_| ()).await.unwrap();
    assert_eq!(build(&store, "app:1", &["amd64"]).await.digest, first.digest);
    let pinned = store.store.pin(&reference("app:1"), &logins).await.unwrap();
    assert_eq!(pinned.digest.as_str(), first.digest);
}

#[tokio::test]
async fn remote_cache_applies_only_to_builds_with_cache_from() {
    if skip_without_root() || skip_without_registry() {
        return;
    }
    let (registry, store) = (Registry::start(false).await, Store::new().await);
    let cache = vec![format!("type=registry,ref={}", registry.name("cache:1"))];
    let own = || spec("app:1", &["amd64"]);
    build_spec(&store, BuildSpec { cache_to: cache.clone(), ..own() }).await;
    let other = Store::new().await;
    let with_cache_from = || BuildSpec { cache_from: cache.clone(), ..own() };
    assert_eq!(build_spec(&other, with_cache_from()).await.1, 1);
    assert_eq!(
        build_spec(&other, own()).await.1,
        0,
        "a build without cache_from must not trust the remote cache"
    );
    assert_eq!(build_spec(&other, own()).await.1, 1);
}

#[tokio::test]
async fn push_reports_compression_and_upload_progress() {
    if skip_without_root() || skip_without_registry() {
        return;
    }
    let (registry, store) = (Registry::start(false).await, Store::new().await);
    let name = registry.name("app:1");
    let context = Context::Archive(Box::new(std::io::Cursor::new(big(3, 24 << 20).blob)));
    let spec = BuildSpec {
        dockerfile: Some("FROM scratch\nCOPY big /\n".into()),
        tags: vec![name.clone()],
        ..BuildSpec::default()
    };
    build_with_contexts(&store.store, spec, [(String::new(), context)].into()).await.0.unwrap();
    let mut events = Vec::new();
    let on_event = |event| {
        if let PullEvent::Layer(layer) = event {
            events.push(layer);
        }
    };
    store.store.push(&reference(&name), &RegistryCredentials::default(), on_event).await.unwrap();
    let is_packing = |event: &LayerProgress| {
        event.state == LayerState::Packing && event.total > 24 << 20 && event.current <= event.total
    };
    assert!(events.iter().any(|event| is_packing(event) && event.current > 0), "{events:?}");
    let last = events.last().unwrap();
    assert_eq!((last.state, last.current), (LayerState::Done, last.total));
    assert!(
        last.total < 24 << 20 && events.iter().all(|event| event.digest == last.digest),
        "{events:?}"
    );
}

#[tokio::test]
async fn run_limits_mount_count_and_secret_copies() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    for (kind, times, expected) in
        [("secret,id=key", 9, "more than 8 times"), ("tmpfs,target=/a", 257, "256 mounts")]
    {
        let mounts = format!("--mount=type={kind} ").repeat(times);
        let dockerfile = Some(format!("FROM scratch\nRUN {mounts} true\n"));
        let spec = BuildSpec { dockerfile, ..BuildSpec::default() };
        let error = build_with_contexts(&store.store, spec, BTreeMap::new())
            .await
            .0
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}
