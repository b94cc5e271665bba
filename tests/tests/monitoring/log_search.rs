//! The nodes search logs, also across a restart of the leader.

#![allow(clippy::unwrap_used)]

use std::fs;

use serde_json::Value;
use shoal_proto::v1::{LogEntry, LogOptions, LogsRequest};
use shoal_tests::api_client::connect;
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

const STACK: &str = "services:
  web:
    image: busybox
    command: sh -c 'seq 3000; exec sleep 9999'
    stop_grace_period: 0s
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
";

/// Returns the entries of a search of the stack, as an API client gets them.
fn search(manager: &Agent, batched: bool) -> Vec<LogEntry> {
    let options = LogOptions { grep: "^299".to_owned(), batched, ..LogOptions::default() };
    let request =
        LogsRequest { stack: "shop".into(), options: Some(options), ..Default::default() };
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = connect(manager).await;
        let mut stream = client.control.logs(request).await.unwrap().into_inner();
        let mut entries = Vec::new();
        while let Some(entry) = stream.message().await.unwrap() {
            entries.push(entry);
        }
        entries
    })
}

#[test]
fn search_finds_each_line_once_and_names_a_missing_node() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&mut cluster.managers[0], &mut cluster.workers[0]);
    manager.must(&["stack", "deploy", "-d", "-f", &manager.file("shop.yml", STACK), "shop"]);
    let count = || manager.ctl(&["stack", "logs", "shop"]).stdout.lines().count();
    until("all lines are logged", count, |count| *count == 6000);

    // The tail counts matching lines.
    let tail = ["--grep", "^1.5$", "--tail", "2"];
    let found = manager.must(&[&["service", "logs", "--raw", "shop_web"][..], &tail[..]].concat());
    assert_eq!(found.lines().filter(|line| ["185", "195"].contains(line)).count(), 4, "{found}");
    let json = manager.must(&["logs", "--grep", "^777$", "--format", "json", "shop_web.2"]);
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["line"], "777");
    assert!(manager.ctl(&["logs", "--grep", "(", "shop_web.2"]).stderr.contains("unclosed group"));
    let single = search(manager, false);
    assert!(single.len() == 22 && single.iter().all(|entry| entry.line.starts_with(b"299")));

    // Without the leader, a task gains more matches than the tail.
    let path = manager.dir().join("followed");
    let args = ["stack", "logs", "-f", "--raw", "-n1", "--grep", "^3000$|late", "shop"];
    let _follower = manager.start_ctl(&args, &path);
    let followed = || fs::read_to_string(&path).unwrap();
    until("the stored matches are shown", followed, |text| text == "3000\n3000\n");
    manager.kill("-9");
    let write = "printf 'late 1\\nother\\nlate 2\\n' >/proc/1/fd/1";
    worker.must(&["exec", worker.must(&["ps", "-q"]).trim(), "sh", "-c", write]);
    manager.restart();
    let text = until("the new matches are shown", followed, |text| text.contains("late 2"));
    assert_eq!(text, "3000\n3000\nlate 1\nlate 2\n");

    worker.kill("-9");
    let mut entries = search(manager, true);
    let status = entries.pop().unwrap().status.unwrap();
    assert_eq!(Vec::from_iter(status.missing_nodes.iter().map(|node| &node.name)), ["w1"]);
    assert!(entries.iter().any(|entry| entry.batch.is_some()), "{entries:?}");
    worker.restart_worker();
}
