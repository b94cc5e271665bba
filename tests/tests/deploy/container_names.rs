//! Tests addressing service containers by name, on any node.

#![allow(clippy::unwrap_used)]

use std::fs;

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

const SHOP: &str = "\
services:
  web:
    image: busybox
    command: sh -c 'echo ready; sleep 1000'
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.hostname == w1]}}
  db:
    image: busybox
    container_name: postgres
    command: sh -c 'trap \"echo told\" HUP; while :; do sleep 0.1; done'
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.hostname == w2]}}
  cache:
    image: busybox
    command: sleep 1000
    restart: \"no\"
    stop_grace_period: 0s
    deploy: {replicas: 2}
";

fn deploy(agent: &Agent, stack: &str, text: &str) {
    let file = agent.file(&format!("{stack}.yml"), text);
    agent.must(&["stack", "deploy", "-f", &file, "--timeout", "60s", stack]);
}

/// Returns the ID of the task that owns the named container.
fn task(agent: &Agent, name: &str) -> Option<String> {
    let shown = agent.ctl(&["inspect", "--format", "api", name]).stdout;
    let shown: serde_json::Value = serde_json::from_str(&shown).ok()?;
    Some(shown[0]["summary"]["id"].as_str()?.to_owned())
}

#[test]
fn service_container_is_reachable_by_name_from_manager() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let agent = &cluster.managers[0];
    deploy(agent, "shop", SHOP);
    for name in ["web", "shop_web", "shop_web.1", "web.1"] {
        assert_eq!(agent.must(&["exec", name, "echo", name]), format!("{name}\n"));
    }
    assert_eq!(agent.must(&["exec", "postgres", "hostname"]).trim().len(), 12);
    assert_eq!(agent.must(&["logs", "web"]), "ready\n");
    assert!(agent.must(&["top", "postgres"]).contains("sleep"));
    assert!(agent.must(&["stats", "--no-stream", "web"]).contains("shop_web"));
    agent.expect_exit(3, &["exec", "web", "sh", "-c", "exit 3"]);

    let (here, back) = (agent.file("page", "copied"), agent.dir().join("back"));
    agent.must(&["cp", &here, "web:/page"]);
    agent.must(&["cp", "web:/page", &back.display().to_string()]);
    assert_eq!(fs::read_to_string(&back).unwrap(), "copied");

    agent.must(&["kill", "-s", "HUP", "postgres"]);
    until("the signal is delivered", || agent.must(&["logs", "postgres"]), |logs| logs == "told\n");

    // A worker resolves its own containers and refers to a manager for the rest.
    let workers = &cluster.workers;
    assert_eq!(workers[0].must(&["exec", "web", "cat", "/page"]), "copied");
    let refused = workers[0].expect_exit(1, &["exec", "postgres", "true"]);
    assert!(refused.stderr.contains("run this command on a manager"), "{refused:#?}");

    let refused = agent.expect_exit(1, &["exec", "cache", "true"]);
    let expected =
        "cache matches several containers: shop_cache.1, shop_cache.2; specify one of them";
    assert!(refused.stderr.contains(expected), "{refused:#?}");
}

#[test]
fn manual_restart_replaces_task_immediately() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let here = |name| format!("node.hostname == {name}");
    let shop = SHOP.replace(&here("w1"), "node.role == manager");
    deploy(&agent, "shop", &shop.replace(&here("w2"), "node.role == manager"));
    agent.must(&["exec", "cache.1", "touch", "/written"]);
    let before = task(&agent, "cache.1").unwrap();
    // This works even if the restart policy is "no".
    assert_eq!(agent.must(&["restart", "shop_cache.1"]), "shop_cache.1\n");
    let after = task(&agent, "cache.1").unwrap();
    assert_ne!(after, before, "the replacement task should already be running");
    agent.must(&["exec", "cache.1", "test", "-e", "/written"]);
    let stopped = agent.expect_exit(0, &["stop", "web"]);
    assert!(stopped.stderr.contains("its service will start a replacement"), "{stopped:#?}");
    until("the replacement task exists", || task(&agent, "web"), Option::is_some);
}

#[test]
fn container_name_conflict_reports_source_location() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let text = "services:\n  db:\n    image: busybox\n    command: sleep 1000\n    \
                stop_grace_period: 0s\n    container_name: postgres\n";
    deploy(&agent, "shop", text);
    let file = agent.file("blog.yml", text);
    let refused = agent.expect_exit(1, &["stack", "deploy", "-f", &file, "blog"]);
    let location = format!("{file}:6:5: services.db.container_name: service blog_db: ");
    assert!(refused.stderr.contains(&location), "{refused:#?}");
    assert!(refused.stderr.contains("already used by service shop_db"), "{refused:#?}");
    // A service that replaces the owner can take over the name immediately.
    deploy(&agent, "shop", &text.replace("  db:", "  database:"));
    let shown = agent.must(&["exec", "postgres", "echo", "there"]);
    assert_eq!(shown, "there\n");
}
