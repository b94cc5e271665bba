//! Kills an agent while it serves a large image to another node.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

#[test]
#[ignore = "make acceptance"]
fn pull_survives_peer_crash() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    // With two managers, no worker receives a replica before its task needs the image.
    let mut cluster = TestCluster::start(2, 2);
    let manager = &cluster.managers[0];
    manager.must(&["run", "-d", "--name", "one", "busybox", "sleep", "1000"]);
    let large = "dd if=/dev/urandom of=/large bs=1M count=30";
    manager.must(&["exec", "one", "sh", "-c", large]);
    manager.must(&["commit", "one", "large:1"]);
    manager.must(&["rm", "-f", "one"]);
    let on = |agent: &Agent, node: &str| {
        let text = format!(
            "services:\n  web:\n    image: large:1\n    command: sleep 1000\n    stop_grace_period: 0s\n    \
             deploy: {{placement: {{constraints: [node.hostname=={node}]}}}}\n"
        );
        agent.file("app.yml", &text)
    };
    let file = on(manager, "w1");
    manager.must(&["stack", "deploy", "-f", &file, "app", "--timeout", "60s"]);
    let file = on(manager, "w2");
    manager.must(&["stack", "deploy", "-d", "-f", &file, "app"]);
    let tmp = cluster.workers[1].dir().join("data/images/tmp");
    let begun = || fs::read_dir(&tmp).unwrap().count();
    until("the image transfer has started", begun, |count| *count > 0);
    cluster.workers[0].kill("-9");
    let manager = &cluster.managers[0];
    let runs = |placements: &BTreeMap<String, usize>| placements.contains_key("w2");
    until("the task runs on w2", || cluster.tasks_per_node(manager), runs);
    assert_eq!(cluster.workers[1].must(&["image", "verify"]), "");
    cluster.workers[0].restart_worker();
}
