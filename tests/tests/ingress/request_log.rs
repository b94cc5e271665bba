//! Requests are a log of their service, on the node at which they have entered.

#![allow(clippy::unwrap_used)]

use std::fs;

use serde_json::Value;
use shoal_tests::{Agent, TestCluster, serial_guard, until};

use super::{Curl, cannot_run, deploy};

const STACK: &str = "services:
  web:
    <<: *app
    deploy: {placement: {constraints: [node.role == manager]}}
    x-shoal-ingress:
      - {host: shop.lan, port: 8000, tls: none, access_log: true}
      - {host: shop.lan, path: /slow, port: 8000, tls: none, response_timeout: 1ms}
";

/// Sends a request to `node` until its response has `expected`, and returns the request's ID.
fn request(node: &Agent, path: &str, expected: &str) -> String {
    let curl = Curl { from: &node.host, to: &node.host, ca: "/dev/null" };
    let response = curl.expect(&format!("shop.lan{path}"), expected).to_lowercase();
    response.split_once("x-request-id: ").unwrap().1[..32].to_owned()
}

/// Waits for the request with the ID `id`.
fn find(manager: &Agent, filter: &[&str], id: &str) -> Value {
    let args = [&["stack", "logs", "--format", "json", "--grep", id, "shop"][..], filter].concat();
    let found = until(id, || manager.ctl(&args).stdout, |found| found.contains(id));
    serde_json::from_str(found.lines().find(|line| line.contains(id)).unwrap()).unwrap()
}

#[test]
fn request_at_a_node_without_tasks_is_found_after_restarts() {
    let _turn = serial_guard();
    if cannot_run() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&mut cluster.managers[0], &mut cluster.workers[0]);
    manager.import_packed("python");
    deploy(manager, "shop", STACK);
    let task = manager.must(&["service", "ps", "-q", "shop_web"]);

    // The application echoes the ID that it has received.
    let served = request(worker, "/cart?token=secret", "port 8000");
    let logged = find(manager, &["--requests"], &served);
    assert_eq!(logged["path"], "/cart");
    let access_log = || fs::read_to_string(worker.dir().join("data/ingress-access.log")).unwrap();
    until("the access log has the ID", access_log, |log| log.contains(&served));

    let path = manager.dir().join("followed");
    let follower = manager.start_ctl(&["stack", "logs", "-f", "--requests", "shop"], &path);
    let followed = || fs::read_to_string(&path).unwrap();
    until("the stored request is shown", followed, |text| text.contains(&served));

    // The proxy keeps what it logs while its agent is stopped.
    worker.kill("-9");
    let failed = request(worker, "/slow", "HTTP/1.1 504");
    manager.kill("-9");
    manager.restart();
    worker.restart_worker();
    let logged = find(manager, &["--status", "5xx"], &failed);
    assert!(logged["task_id"].as_str().unwrap().starts_with(task.trim()), "{logged} {task}");
    assert_eq!([&logged["slot"], &logged["stack_revision"]], [1, 1], "{logged}");
    find(manager, &["--requests"], &served);
    let text = manager.must(&["service", "logs", "--status", "504", "-n1", "shop_web"]);
    assert!(text.starts_with("shop_web.1 | ") && text.contains(&failed), "{text}");

    let text = until("the new request is shown", followed, |text| text.contains(&failed));
    assert_eq!([&served, &failed].map(|id| text.matches(id.as_str()).count()), [1, 1], "{text}");
    drop(follower);

    manager.must(&["stack", "rm", "shop"]);
    let stored = || fs::read_dir(worker.dir().join("data/requests")).unwrap().count();
    until("the removed service's requests are deleted", stored, |count| *count == 0);
}
