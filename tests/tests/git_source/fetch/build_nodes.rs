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

#[test]
#[ignore = "make acceptance"]
fn base_image_comes_from_another_manager_but_never_from_a_worker() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(2, 1);
    let (leader, server) = (&cluster.managers[0], GitServer::start(&cluster.switch));
    let repository = server.repository("shop");
    let commit = |base: &str| {
        let dockerfile = format!("FROM {base}\nRUN echo built > /page");
        let files = [("compose.yaml", &*compose("build: app")), ("app/Dockerfile", &*dockerfile)];
        repository.commit("Choose the base", &files);
    };
    // Nothing listens on this port, so no registry has the images.
    cluster.managers[1].must(&["tag", "busybox", "127.0.0.1:9/base:manager"]);
    cluster.workers[0].must(&["tag", "busybox", "127.0.0.1:9/base:worker"]);

    commit("127.0.0.1:9/base:manager");
    assert_output(deploy(leader, &repository.url, &[]), 0, "base:manager of m2");

    commit("127.0.0.1:9/base:worker");
    leader.must(&["stack", "sync", "--detach", "shop"]);
    let source = || leader.must(&["stack", "source", "inspect", "shop"]);
    until("the error names the image and the node", source, |text| {
        text.contains("cannot pull 127.0.0.1:9/base:worker") && text.contains("only the worker w1")
    });
}
