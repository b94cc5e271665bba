use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use shoal_compose::{LoadOptions, SourceFile};

use super::*;

fn stack(folder: &Path, text: &str) -> Stack {
    let options = LoadOptions {
        project_name: Some("shop"),
        default_name: "",
        working_dir: folder.to_str().unwrap(),
        environment: &BTreeMap::new(),
        profiles: &[],
    };
    let none = |_: &str| Err(std::io::ErrorKind::NotFound.into());
    let source = SourceFile::new("compose.yml", text);
    shoal_compose::load_stack(vec![source], &options, &none).unwrap()
}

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

fn folders(folder: &Path) {
    for name in ["web", "base", "worker"] {
        fs::create_dir(folder.join(name)).unwrap();
        fs::write(folder.join(name).join("Dockerfile"), "FROM busybox\n").unwrap();
    }
}

#[test]
fn services_that_are_asked_for_come_with_what_they_are_made_of() {
    let stack = stack(Path::new("/srv"), FILE);
    let names = |services: &[&str], with_dependencies| -> String {
        let services: Vec<String> = services.iter().map(|name| (*name).to_owned()).collect();
        let chosen = chosen(&stack, &services, with_dependencies).unwrap();
        chosen.iter().map(|build| build.name.as_str()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(names(&[], false), "web same base worker");
    assert_eq!(names(&["web"], false), "web base");
    assert_eq!(names(&["web"], true), "web base worker");
    assert_eq!(names(&["db"], true), "");
    assert!(chosen(&stack, &["none".to_owned()], false).is_err());
}

#[test]
fn an_image_is_built_once_and_all_who_run_it_have_its_digest() {
    let folder = tempfile::tempdir().unwrap();
    folders(folder.path());
    let mut stack = stack(folder.path(), FILE);
    let builds = chosen(&stack, &[], false).unwrap();
    let jobs = job::all(&builds, &super::Written::default(), |_| None).unwrap();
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
fn all_that_is_missing_is_told_with_its_line() {
    let folder = tempfile::tempdir().unwrap();
    folders(folder.path());
    fs::remove_dir_all(folder.path().join("web")).unwrap();
    fs::remove_file(folder.path().join("worker/Dockerfile")).unwrap();
    let stack = stack(folder.path(), FILE);
    let error =
        job::all(&chosen(&stack, &[], false).unwrap(), &super::Written::default(), |_| None)
            .unwrap_err()
            .to_string();
    for words in [
        "compose.yml:4:12: services.web.build: can't read the folder",
        "services.worker.build: there is no Dockerfile in",
    ] {
        assert!(error.contains(words), "{words}: {error}");
    }
}

#[test]
fn platforms_that_no_node_has_are_not_built_for() {
    let of = |names: &[&str]| -> Vec<Platform> {
        let one = |name: &&str| crate::cli::platform::platform(name).unwrap();
        names.iter().map(one).collect()
    };
    for (asked, used, built) in [
        (&["linux/amd64", "linux/arm64"][..], &["linux/amd64"][..], &["linux/amd64"][..]),
        (
            &["linux/amd64", "linux/arm64"],
            &["linux/arm64", "linux/amd64"],
            &["linux/amd64", "linux/arm64"],
        ),
        (&["linux/arm64"], &["linux/amd64"], &["linux/arm64"]),
        (&["linux/arm64", "linux/386"], &["linux/amd64"], &["linux/arm64", "linux/386"]),
    ] {
        let mut platforms = of(asked);
        only_for(&mut platforms, &of(used));
        assert_eq!(platforms, of(built), "{asked:?} on {used:?}");
    }
}

#[test]
fn a_file_gives_its_builds_no_rights_on_the_host_by_itself() {
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        build: Build,
    }

    let folder = tempfile::tempdir().unwrap();
    folders(folder.path());
    let text = "services: {web: {build: {context: ./web, privileged: true, entitlements: [network.host]}}}";
    let stack = stack(folder.path(), text);
    let rights = |line: &[&str]| {
        let builds = chosen(&stack, &[], false).unwrap();
        let how = Line::try_parse_from(line).ok().unwrap().build.how;
        let mut jobs = how.jobs(&stack, &builds).unwrap();
        jobs.swap_remove(0).spec.entitlements
    };
    assert_eq!(rights(&["build"]), ["network.host"]);
    let allowed = rights(&["build", "--allow", "security.insecure"]);
    assert_eq!(allowed, ["network.host", "security.insecure"]);
}
