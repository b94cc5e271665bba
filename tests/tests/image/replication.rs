//! Tests services whose images the nodes cannot pull from a registry.

#![allow(clippy::unwrap_used)]

use std::fs;

use serde_json::json;
use shoal_tests::{Agent, Registry, TestCluster, serial_guard, skip, until};

/// Deploys a sleeping service with additional `keys`, and returns the messages.
fn deploy(agent: &Agent, keys: &str, flags: &[&str]) -> String {
    let text =
        format!("services:\n  web: {{command: sleep 1000, stop_grace_period: 0s, {keys}}}\n");
    let file = agent.file("app.yml", &text);
    agent.expect_exit(0, &[&["stack", "deploy", "-f", &file, "app"], flags].concat()).stderr
}

/// Creates a build context and returns its path.
fn context(agent: &Agent) -> String {
    let dir = agent.dir().join("context");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("Dockerfile"), "FROM busybox\nCOPY Dockerfile /\n").unwrap();
    dir.display().to_string()
}

#[test]
fn built_image_survives_its_node() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let builder = &cluster.managers[0];
    deploy(
        builder,
        &format!("image: built, build: {}, deploy: {{replicas: 0}}", context(builder)),
        &[],
    );
    let id = builder.must(&["images", "-q", "built"]);
    let wait_for_copy = |agent: &Agent| {
        until(
            "the image is replicated",
            || agent.ctl(&["images", "-q", "built"]).stdout,
            |own| *own == id,
        );
    };
    wait_for_copy(&cluster.workers[0]);

    let mut late = cluster.joining(3, "m2", "manager", &[]);
    late.restart_worker();
    wait_for_copy(&late);
    cluster.managers.push(late);
    cluster.wait_until_healthy();
    cluster.managers[0].must(&["node", "promote", "w1"]);
    cluster.managers.append(&mut cluster.workers);
    cluster.wait_until_healthy();
    cluster.managers[0].kill("-9");

    let late = &cluster.managers[1];
    until(
        "the builder is down",
        || cluster.nodes(late),
        |nodes| nodes.get("m1").is_some_and(|node| node.state == "DOWN"),
    );
    let keys = "image: built, deploy: {replicas: 1, placement: {constraints: [node.hostname==m2]}}";
    let messages = deploy(late, keys, &["--timeout", "60s"]);
    assert!(
        messages.contains("deployed from another node") && !messages.contains("docker.io"),
        "{messages}"
    );
    cluster.managers[0].restart();
}

#[test]
fn private_image_and_image_of_a_worker_run_on_all_nodes() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    let run_everywhere = |image: &str| {
        deploy(
            manager,
            &format!("image: '{image}', deploy: {{mode: global}}"),
            &["--timeout", "60s"],
        );
        assert_eq!(cluster.tasks_per_node(manager).len(), 3);
        manager.must(&["stack", "rm", "app"]);
    };

    let mut registry = Registry::new();
    registry.serve_with_auth(&manager.host);
    let layer = registry.scratch().join("busybox.tar");
    fs::copy(manager.dir().join("busybox.tar"), &layer).unwrap();
    let _digest = registry.put("private", "1", &[layer], &json!({}));
    manager.must(&["login", "-u", "ann", "-p", "pass", registry.address()]);
    run_everywhere(&format!("{}/private:1", registry.address()));

    // Nothing listens on this port, so resolving the name fails without a DNS timeout.
    let image = "localhost:1/w:1";
    worker.must(&["build", "-q", "-t", image, &context(worker)]);
    let messages = || deploy(manager, &format!("image: '{image}', deploy: {{replicas: 0}}"), &[]);
    let warning =
        until("the builder is named", messages, |text| text.contains("built on node \"w1\""));
    manager.must(&["stack", "rm", "app"]);
    let remedy = warning.split('"').find(|part| part.starts_with("ctl pull")).unwrap();
    for command in remedy.split(" && ") {
        manager.must(&command.split(' ').skip(1).collect::<Vec<_>>());
    }
    run_everywhere(image);
}
