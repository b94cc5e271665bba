use std::fs;
use std::path::Path;

use super::*;

const FILE: &str = "
services:
  web:
    build: ./web
  worker: {build: ./worker}
";

fn dirs(dir: &Path) {
    for name in ["web", "base", "worker"] {
        fs::create_dir(dir.join(name)).unwrap();
        fs::write(dir.join(name).join("Dockerfile"), "FROM busybox\n").unwrap();
    }
}

#[test]
fn reports_all_missing_inputs_with_locations() {
    let dir = tempfile::tempdir().unwrap();
    dirs(dir.path());
    fs::remove_dir_all(dir.path().join("web")).unwrap();
    fs::remove_file(dir.path().join("worker/Dockerfile")).unwrap();
    let LoadedStack { source, stack } = LoadedStack::from_text(dir.path(), "compose.yml", FILE);
    let error = build::jobs(&source, &stack, &select_builds(&stack, &[], false).unwrap())
        .unwrap_err()
        .to_string();
    for words in [
        "compose.yml:4:12: services.web.build: cannot read directory",
        "services.worker.build: there is no Dockerfile in",
    ] {
        assert!(error.contains(words), "{words}: {error}");
    }
}

#[test]
fn compose_file_alone_cannot_grant_insecure_entitlement() {
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        build: Build,
    }

    let dir = tempfile::tempdir().unwrap();
    dirs(dir.path());
    let text = "services: {web: {build: {context: ./web, privileged: true, entitlements: [network.host]}}}";
    let LoadedStack { source, stack } = LoadedStack::from_text(dir.path(), "compose.yml", text);
    let entitlements = |line: &[&str]| {
        let builds = select_builds(&stack, &[], false).unwrap();
        let overrides = Line::try_parse_from(line).ok().unwrap().build.overrides;
        let mut jobs = overrides.jobs(&source, &stack, &builds).unwrap();
        jobs.swap_remove(0).spec.entitlements
    };
    assert_eq!(entitlements(&["build"]), ["network.host"]);
    let allowed = entitlements(&["build", "--allow", "security.insecure"]);
    assert_eq!(allowed, ["network.host", "security.insecure"]);
}
