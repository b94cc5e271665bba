//! Images and builds with a current Docker CLI and Compose.

use shoal_tests::{Agent, DockerCli, serial_guard, skip};

use crate::docker_api::builds::check_builds;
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
    check_builds(&agent, &docker);
    let text = "name: shop\nservices: {web: {build: {context: context, args: {WORD: composed}}}}";
    let file = agent.file("compose.yaml", text);
    docker.must(&["compose", "-f", &file, "build"]);
    assert_eq!(docker.must(&["run", "--rm", "shop-web"]), "composed\nkept\n");
    docker.must(&["image", "prune", "-f"]);
    check_images(&agent, &docker);
}
