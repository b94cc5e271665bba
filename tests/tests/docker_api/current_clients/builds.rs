//! Images and builds with a current Docker CLI and Compose.

use shoal_tests::{Agent, DockerCli, Registry, serial_guard, skip, until};

use crate::docker_api::builds::{check_builds, disconnect_cancels_the_build};
use crate::docker_api::images::check_images;

#[test]
#[ignore = "make acceptance"]
fn current_cli_and_compose_build_images() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let docker = DockerCli::current(&agent.docker_socket());
    check_builds(&agent, &DockerCli::current(&agent.docker_socket()).classic());
    let text = "name: shop\nservices: {web: {build: {context: context, args: {WORD: composed}}}}";
    let file = agent.file("compose.yaml", text);
    docker.must(&["compose", "-f", &file, "build"]);
    assert_eq!(docker.must(&["run", "--rm", "shop-web"]), "composed\nkept\n");
    docker.must(&["image", "prune", "-f"]);
    check_images(&agent, &docker);
}

#[test]
#[ignore = "make acceptance"]
fn buildx_and_compose_build_with_default_settings() {
    const SERVER: &str = "203.0.113.9";
    const CASES: &str = "changed_file options diagnostics contexts outputs registry compose bake";
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let docker = DockerCli::current(&agent.docker_socket());
    let mut registry = Registry::new();
    registry.serve_with_auth(&agent.host);
    let dir = tempfile::tempdir().unwrap();
    let (site, url) = (dir.path().to_str().unwrap(), format!("http://{SERVER}"));
    let _server = agent.host.start_off_subnet(
        SERVER,
        "busybox",
        &["httpd", "-f", "-p", "203.0.113.9:80", "-h", site],
    );
    until(
        "the site responds",
        || agent.ctl(&["build", &url]),
        |built| built.stderr.contains("404"),
    );
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docker_api/current_clients/buildx.sh");
    let setup = format!("SITE={site} URL={url} REGISTRY={}; . {script}", registry.address());
    let mut failures = String::new();
    for case in CASES.split(' ') {
        let output = docker.shell(&format!("{setup}; cd $(mktemp -dp {site}); set -x; {case}"));
        if output.code != 0 {
            failures.push_str(&output.stderr);
        }
    }
    assert!(failures.is_empty(), "{failures}");
    disconnect_cancels_the_build(&agent, &docker);
}
