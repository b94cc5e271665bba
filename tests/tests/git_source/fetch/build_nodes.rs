//! Builds on a node that a constraint selects.

use shoal_tests::{serial_guard, skip};

use super::*;

#[test]
fn worker_builds_with_its_cache_and_the_image_reaches_the_task() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, server) = (&cluster.managers[0], GitServer::start(&cluster.switch));
    manager.must(&["node", "update", "--label-add=builder=true", "w1"]);
    let repository = server.repository("shop");
    let keys = "build: app, deploy: {placement: {constraints: [node.role==manager]}}";
    let dockerfile = "FROM busybox\nRUN head -c 8 /dev/urandom | base64 > /random\nCOPY page /";
    repository.commit(
        "Start",
        &[("compose.yaml", &compose(keys)), ("app/Dockerfile", dockerfile), ("app/page", "one")],
    );

    let flags = ["--build-constraint", "node.labels.builder==true"];
    assert_output(deploy(manager, &repository.url, &flags), 0, "shop-web:latest on w1");
    let random = in_task(manager, "cat /random");

    repository.commit("Edit the page", &[("app/page", "two")]);
    assert_output(sync(manager), 0, "shop-web:latest on w1");
    assert_eq!(in_task(manager, "cat /random /page"), format!("{random}two"));

    manager.must(&["node", "update", "--label-rm=builder", "w1"]);
    repository.commit("Edit it again", &[("app/page", "three")]);
    manager.must(&["stack", "sync", "--detach", "shop"]);
    let source = || manager.must(&["stack", "source", "inspect", "shop"]);
    until("the sync waits for a node", source, |text| text.contains("meets the build constraints"));
}
