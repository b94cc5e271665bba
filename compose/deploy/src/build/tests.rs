use std::collections::BTreeMap;

use super::*;
use crate::load;
use crate::tests::MemoryProject;

const FILE: &str = "
services:
  web:
    build: {context: ./web, additional_contexts: {base: service:base}}
    depends_on: [worker]
  same:
    image: shop-web
    build: {context: ./web, additional_contexts: {base: service:base}}
  base: {build: ./base}
  worker: {image: 'worker:1', build: ./worker}
  other: {image: 'shop-base:latest'}
  db: {image: db}
";

#[test]
fn selection_includes_base_images() {
    let stack = load(&MemoryProject::new(FILE), None).unwrap();
    let names = |services: &[&str], with_dependencies| -> String {
        let services: Vec<String> = services.iter().map(|name| (*name).to_owned()).collect();
        let chosen = select_builds(&stack, &services, with_dependencies).unwrap();
        chosen.iter().map(|build| build.name.as_str()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(names(&[], false), "web same base worker");
    assert_eq!(names(&["web"], false), "web base");
    assert_eq!(names(&["web"], true), "web base worker");
    assert_eq!(names(&["db"], true), "");
    assert!(select_builds(&stack, &["none".to_owned()], false).is_err());
}

#[test]
fn shared_image_is_built_once_and_pinned_everywhere() {
    let source = MemoryProject::new(FILE);
    let mut stack = load(&source, None).unwrap();
    let builds = select_builds(&stack, &[], false).unwrap();
    let jobs = jobs(&source, &stack, &builds).unwrap();
    let names: Vec<&str> = jobs.iter().map(|job| job.name.as_str()).collect();
    assert_eq!(names, ["web", "base", "worker"]);
    assert_eq!(jobs[0].needs, BTreeMap::from([("base".to_owned(), 1)]));
    let tags: Vec<String> = jobs.iter().map(|job| job.spec.tags[0].clone()).collect();
    let done = |digest: &str| BuildDone { digest: digest.to_owned(), ..BuildDone::default() };
    pin(&mut stack, &tags, &["a", "b", "c"].map(done));
    let image = |service: &str| image_of(&stack, service).unwrap();
    assert_eq!(
        ["web", "same", "base", "other", "worker", "db"].map(image),
        [
            "shop-web:latest@a",
            "shop-web:latest@a",
            "shop-base:latest@b",
            "shop-base:latest@b",
            "worker:1@c",
            "db"
        ]
    );
}

#[test]
fn skips_platforms_without_nodes() {
    let of = |names: &[&str]| -> Vec<Platform> {
        let parse = |name: &&str| {
            Platform::from(name.parse::<shoal_proto::spec::platform::Platform>().unwrap())
        };
        names.iter().map(parse).collect()
    };
    for (requested, used, built) in [
        (&["linux/amd64", "linux/arm64"][..], &["linux/amd64"][..], &["linux/amd64"][..]),
        (
            &["linux/amd64", "linux/arm64"],
            &["linux/arm64", "linux/amd64"],
            &["linux/amd64", "linux/arm64"],
        ),
        (&["linux/arm64"], &["linux/amd64"], &["linux/arm64"]),
        (&["linux/arm64", "linux/386"], &["linux/amd64"], &["linux/arm64", "linux/386"]),
    ] {
        let mut platforms = of(requested);
        retain_used_platforms(&mut platforms, &of(used));
        assert_eq!(platforms, of(built), "{requested:?} on {used:?}");
    }
}

#[tokio::test]
async fn a_job_starts_after_its_base_and_receives_its_digest() {
    let source = MemoryProject::new(FILE);
    let stack = load(&source, None).unwrap();
    let mut jobs = jobs(&source, &stack, &select_builds(&stack, &[], false).unwrap()).unwrap();
    let start = |_, twins: Vec<Job<String>>, _| async move {
        let digest = twins[0].contexts.get("base").unwrap_or(&twins[0].name).clone();
        Ok::<_, ()>(vec![BuildDone { digest, ..BuildDone::default() }])
    };
    let results = run(&jobs, NonZeroUsize::MIN, start, |_, _| {}).await.unwrap();
    let digests: Vec<_> = results.iter().map(|done| done.digest.as_str()).collect();
    assert_eq!(digests, ["shop-base:latest@base", "base", "worker"]);

    jobs[1].needs.insert("web".to_owned(), 0);
    let error = run(&jobs, NonZeroUsize::MAX, start, |_, _| {}).await.unwrap_err();
    assert!(matches!(error, BuildError::Cycle { names } if names == ["web", "base"]));
}

#[tokio::test]
async fn identical_sections_share_one_build() {
    let source = MemoryProject::new(
        "
services:
  web: {build: .}
  debug: {build: {context: ., args: [DEBUG=1]}}
  worker: {build: {context: ., tags: ['extra:1']}}
  other: {build: ./other}
  tests: {build: {context: ., additional_contexts: {base: service:worker}}}
",
    );
    let stack = load(&source, None).unwrap();
    let mut jobs = jobs(&source, &stack, &select_builds(&stack, &[], false).unwrap()).unwrap();
    jobs.iter_mut().for_each(|job| job.spec.stack = "shop".to_owned());

    let mut builds = Vec::new();
    let start = |_, twins: Vec<Job<String>>, _| {
        let mut job = twins[0].clone();
        twins[1..].iter().for_each(|twin| job.add_names(&twin.spec));
        let digest = job.contexts.get("base").unwrap_or(&job.name).clone();
        builds.push(job.spec);
        async move { Ok::<_, ()>(vec![BuildDone { digest, ..BuildDone::default() }; twins.len()]) }
    };
    let results = run(&jobs, NonZeroUsize::MIN, start, |_, _| {}).await.unwrap();

    let digests = Vec::from_iter(results.iter().map(|done| done.digest.as_str()));
    assert_eq!(digests, ["web", "debug", "web", "other", "shop-worker:latest@web"]);
    assert_eq!(builds.len(), 4);
    assert_eq!(builds[0].tags, ["shop-web:latest", "shop-worker:latest", "extra:1"]);
    assert_eq!(builds[0].service_tags, ["shop-worker:latest"]);
    assert!(builds.iter().all(|build| build.batch != 0 && build.batch == builds[0].batch));
}
