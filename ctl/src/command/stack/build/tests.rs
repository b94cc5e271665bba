use std::fs;
use std::path::Path;

use super::*;

const FILE: &str = "
services:
  web:
    build: ./web
  worker: {build: ./worker}
";

fn folders(folder: &Path) {
    for name in ["web", "base", "worker"] {
        fs::create_dir(folder.join(name)).unwrap();
        fs::write(folder.join(name).join("Dockerfile"), "FROM busybox\n").unwrap();
    }
}

#[test]
fn reports_all_missing_inputs_with_locations() {
    let folder = tempfile::tempdir().unwrap();
    folders(folder.path());
    fs::remove_dir_all(folder.path().join("web")).unwrap();
    fs::remove_file(folder.path().join("worker/Dockerfile")).unwrap();
    let Loaded { source, stack } = Loaded::from_text(folder.path(), "compose.yml", FILE);
    let error =
        build::jobs(&source, &stack, &chosen(&stack, &[], false).unwrap()).unwrap_err().to_string();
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

    let folder = tempfile::tempdir().unwrap();
    folders(folder.path());
    let text = "services: {web: {build: {context: ./web, privileged: true, entitlements: [network.host]}}}";
    let Loaded { source, stack } = Loaded::from_text(folder.path(), "compose.yml", text);
    let rights = |line: &[&str]| {
        let builds = chosen(&stack, &[], false).unwrap();
        let how = Line::try_parse_from(line).ok().unwrap().build.how;
        let mut jobs = how.jobs(&source, &stack, &builds).unwrap();
        jobs.swap_remove(0).spec.entitlements
    };
    assert_eq!(rights(&["build"]), ["network.host"]);
    let allowed = rights(&["build", "--allow", "security.insecure"]);
    assert_eq!(allowed, ["network.host", "security.insecure"]);
}
