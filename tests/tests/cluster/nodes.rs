//! Multi-host tests for joining, losing and draining nodes.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Instant;

use serde_json::Value;
use shoal_tests::{Agent, Output, TestCluster, serial_guard, skip, until};

fn until_state(cluster: &TestCluster, what: &str, node: &str, state: &str) {
    let nodes = || cluster.nodes(&cluster.managers[0]);
    until(what, nodes, |nodes| nodes.get(node).is_some_and(|node| node.state == state));
}

fn until_placement(cluster: &TestCluster, what: &str, expected: &[(&str, usize)]) {
    let expected: BTreeMap<String, usize> =
        expected.iter().map(|(node, count)| ((*node).to_owned(), *count)).collect();
    until(
        what,
        || cluster.tasks_per_node(&cluster.managers[0]),
        |placement| *placement == expected,
    );
}

fn token(manager: &Agent) -> String {
    manager.must(&["cluster", "join-token", "-q"]).trim().to_owned()
}

fn container_count(agent: &Agent) -> usize {
    agent.must(&["ps", "-q"]).lines().count()
}

#[test]
fn lost_node_tasks_are_rescheduled_and_stale_ones_stopped() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    cluster.deploy(&cluster.managers[0], 6);
    assert_eq!(cluster.tasks_per_node(&cluster.managers[0]).values().sum::<usize>(), 6);
    until_placement(&cluster, "spread evenly", &[("m1", 2), ("w1", 2), ("w2", 2)]);
    cluster.switch.plug(2, false);
    let pulled = Instant::now();
    until_placement(&cluster, "the lost node's tasks are rescheduled", &[("m1", 3), ("w2", 3)]);
    println!("rescheduled after {:.1} s", pulled.elapsed().as_secs_f64());
    assert_eq!(
        container_count(&cluster.workers[0]),
        2,
        "a partitioned worker should keep its tasks running"
    );
    assert!(cluster.workers[0].ctl(&["node", "ls"]).stderr.contains("is a worker"));
    cluster.workers[0].must(&["system", "prune", "-f"]);
    cluster.switch.plug(2, true);
    until_state(&cluster, "the worker is ready again", "w1", "READY");
    until(
        "the worker stops its stale tasks",
        || container_count(&cluster.workers[0]),
        |count| *count == 0,
    );
    until_placement(&cluster, "the placement is unchanged", &[("m1", 3), ("w2", 3)]);
    cluster.managers[0].must(&["stack", "rm", "app"]);
}

#[test]
fn node_with_full_disk_is_reported_and_unschedulable() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 0);
    let mut worker = cluster.joining(2, "w1", "worker", &[]);
    worker.limit_data("64m");
    worker.restart_worker();
    worker.import_busybox();
    cluster.workers.push(worker);
    cluster.wait_until_healthy();
    let manager = &cluster.managers[0];
    manager.must(&["node", "update", "--availability=pause", "m1"]);
    let db = ["--name=db", "--init", "--mount=type=volume,target=/data", "busybox", "sleep", "600"];
    manager.must(&[&["service", "create"], &db[..]].concat());
    manager.must(&["exec", "db", "touch", "/data/kept"]);
    manager.must(&["node", "update", "--availability=active", "m1"]);
    let filler = cluster.workers[0].dir().join("data/filler");
    // Write until the disk is full.
    let _ = std::fs::write(&filler, vec![1; 64 << 20]);
    let row = || {
        let nodes = manager.must(&["node", "ls"]);
        nodes.lines().find(|line| line.contains(" w1 ")).unwrap_or_default().to_owned()
    };
    until("node ls reports the full disk", row, |row| row.contains("Ready (disk full)"));
    let known = manager.must(&["node", "inspect", "--format", "api", "w1"]);
    assert!(known.contains("free in") && known.contains("free some space"), "{known}");
    cluster.deploy(manager, 2);
    until_placement(&cluster, "all tasks run on the other node", &[("m1", 2)]);
    let _ = manager.ctl(&["exec", "db", "kill", "1"]);
    let tasks = || manager.must(&["service", "ps", "--no-trunc", "db"]);
    until("the task with volumes on w1 is pending", tasks, |tasks| {
        tasks.contains("disk full") && tasks.contains("is on w1")
    });
    std::fs::remove_file(&filler).unwrap();
    until("the disk is no longer reported full", row, |row| {
        row.contains("Ready ") && !row.contains("full")
    });
    let files = || manager.ctl(&["exec", "db", "ls", "/data"]).stdout;
    until("the task runs with its volume again", files, |files| files == "kept\n");
    manager.must(&["service", "rm", "db"]);
    manager.must(&["service", "scale", "app_web=4"]);
    until_placement(&cluster, "w1 receives tasks again", &[("m1", 2), ("w1", 2)]);
    manager.must(&["stack", "rm", "app"]);

    // Leave too few inodes to start a task.
    let data = cluster.workers[0].dir().join("data");
    let disk = rustix::fs::statvfs(&data).unwrap();
    let inodes = format!("remount,nr_inodes={}", disk.f_files - disk.f_ffree + 10);
    assert!(Command::new("mount").args(["-o", &inodes]).arg(&data).status().unwrap().success());
    until("inode exhaustion is reported as a full disk", row, |row| {
        row.contains("Ready (disk full)")
    });
}

#[test]
fn deploy_does_not_wait_for_lost_node() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let manager = &cluster.managers[0];
    cluster.deploy(manager, 4);
    until_placement(&cluster, "spread", &[("m1", 2), ("w1", 2)]);
    cluster.switch.plug(2, false);
    until_state(&cluster, "the worker is down", "w1", "DOWN");
    let begun = Instant::now();
    // Deploy an unchanged file, then changed ones.
    cluster.deploy(manager, 4);
    cluster.deploy(manager, 3);
    let file = manager.file(
        "app.yml",
        "services:\n  web:\n    image: busybox\n    command: sleep 1001\n    stop_grace_period: 0s\n    \
         deploy: {replicas: 3, update_config: {parallelism: 0, monitor: 1s}}\n",
    );
    manager.must(&["stack", "deploy", "-f", &file, "app", "--timeout", "60s"]);
    println!("three deploys took {:.1} s", begun.elapsed().as_secs_f64());
    until(
        "the loss of the worker is an event",
        || manager.must(&["events", "--since", "5m", "--until", "0s", "-f", "node=w1"]),
        |events| events.contains("state.old=ready, state.new=down"),
    );
    cluster.switch.plug(2, true);
    until_state(&cluster, "the worker is ready again", "w1", "READY");
    manager.must(&["stack", "rm", "app"]);
}

#[test]
fn tasks_survive_manager_and_worker_restarts() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    // On a busy host, a debug agent needs longer than the default of 3 seconds to start.
    cluster.managers[0].must(&["cluster", "update", "--node-down-after", "60s"]);
    cluster.deploy(&cluster.managers[0], 4);
    until_placement(&cluster, "spread", &[("m1", 2), ("w1", 2)]);
    let before = cluster.managers[0].running("app");
    cluster.managers[0].kill("-9");
    until(
        "the worker detects the lost manager",
        || cluster.workers[0].log(),
        |log| log.contains("cannot reach the manager"),
    );
    assert_eq!(container_count(&cluster.workers[0]), 2);
    cluster.managers[0].restart();
    until_state(&cluster, "the worker is back", "w1", "READY");
    // A restarted worker needs neither the join token nor the manager's address.
    cluster.workers[0].kill("-9");
    cluster.workers[0].restart_worker();
    until_state(&cluster, "again", "w1", "READY");
    until("the same tasks run", || cluster.managers[0].running("app"), |now| *now == before);
    // The node may still be listed as ready before its new session is established.
    until(
        "logs come from the worker too",
        || cluster.managers[0].ctl(&["service", "logs", "app_web"]),
        |logs| logs.code == 0 && logs.stdout.is_empty(),
    );
    cluster.managers[0].must(&["stack", "rm", "app"]);
}

#[test]
fn drain_evicts_tasks_and_pause_blocks_new_ones() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let must = |args: &[&str]| cluster.managers[0].must(args);
    must(&["node", "update", "--availability", "pause", "w2"]);
    cluster.deploy(&cluster.managers[0], 4);
    until_placement(&cluster, "no tasks run on the paused node", &[("m1", 2), ("w1", 2)]);
    must(&["node", "update", "--availability", "active", "w2"]);
    must(&["node", "update", "--availability", "drain", "w1"]);
    until_placement(&cluster, "emptied", &[("m1", 2), ("w2", 2)]);
    must(&["node", "update", "--label-add", "zone=eu", "w1"]);
    let node: Value =
        serde_json::from_str(&must(&["node", "inspect", "--format", "api", "w1"])).unwrap();
    assert_eq!(node[0]["spec"]["labels"]["zone"], "eu");
    assert!(must(&["node", "ps", "w2"]).contains("app_web"));
    must(&["node", "update", "--availability", "active", "w1"]);
    let file = cluster.managers[0].file(
        "placed.yml",
        "services:\n  web:\n    image: busybox\n    command: sleep 1000\n    stop_grace_period: 0s\n    \
         deploy: {replicas: 2, placement: {constraints: [\"node.labels.zone==eu\"]}}\n",
    );
    must(&["stack", "deploy", "-f", &file, "app", "--timeout", "60s"]);
    until_placement(&cluster, "tasks run on the labeled node", &[("w1", 2)]);
    must(&["stack", "rm", "app"]);
}

fn run_until_exit(agent: &Agent) -> Output {
    let output = agent.command().output().unwrap();
    Output {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

#[test]
fn rejected_join_reports_reason() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let old = token(&cluster.managers[0]);
    let rotated = cluster.managers[0].must(&["cluster", "join-token", "--rotate", "-q"]);
    assert_ne!(rotated.trim(), old);
    assert_eq!(rotated.trim(), token(&cluster.managers[0]));
    let words = |number: u8, name: &str, token: &str, expected: &str| {
        let address = cluster.managers[0].host.address();
        let flags = ["--name", name, "--join", address, "--token", token];
        let outcome = run_until_exit(&Agent::on(cluster.switch.host(number), &flags));
        assert!(outcome.code == 1 && outcome.stderr.contains(expected), "{expected}: {outcome:#?}");
    };
    words(3, "late", &old, "the join token is invalid or has been rotated");
    words(4, "odd", "SWMTKN-1-a-b", "invalid join token: expected a token starting with");
    let (head, tail) = rotated.trim().rsplit_once('-').unwrap();
    let foreign = format!("SHOAL-1-{}-{tail}", "0".repeat(head.len() - "SHOAL-1-".len()));
    words(5, "foreign", &foreign, "root certificate does not match the join token");
    words(6, "w1", rotated.trim(), "a node named \"w1\" is already in the cluster");
    let ids = cluster.managers[0].must(&["node", "ls", "-q"]);
    words(8, &ids[..12], rotated.trim(), "is a prefix of another node's ID");
    let unreachable =
        Agent::on(cluster.switch.host(7), &["--join", "192.0.2.99", "--token", rotated.trim()]);
    assert!(
        run_until_exit(&unreachable)
            .stderr
            .contains("cannot connect; check that this is a manager's")
    );
    // A removed node cannot reconnect.
    cluster.workers[0].kill("-INT");
    until_state(&cluster, "the worker is down", "w1", "DOWN");
    cluster.managers[0].must(&["node", "rm", "w1"]);
    cluster.workers[0].allow_error("this node was removed from the cluster");
    cluster.workers[0].restart_worker();
    until(
        "the worker logs its removal",
        || cluster.workers[0].log(),
        |log| log.contains("was removed from the cluster"),
    );
    let words = cluster.workers[0].ctl(&["node", "ls"]).stderr;
    assert!(words.contains("this node was removed") && words.contains("--token"), "{words}");
    // The worker keeps retrying but logs the removal only once.
    cluster.deploy(&cluster.managers[0], 2);
    cluster.managers[0].must(&["stack", "rm", "app"]);
    let log = cluster.workers[0].log();
    assert_eq!(log.matches("was removed from the cluster").count(), 1, "{log}");
    let last = cluster.managers[0].ctl(&["node", "rm", "--force", "m1"]);
    assert!(last.code == 1 && last.stderr.contains("is the only manager"), "{last:#?}");
}

#[test]
fn remote_logs_return_every_line() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let manager = &cluster.managers[0];
    cluster.workers[0].import_busybox();
    manager.import_busybox();
    let create = [
        "service",
        "create",
        "--name",
        "l",
        "--constraint",
        "node.role==worker",
        "--stop-grace-period",
        "0s",
    ];
    manager.must(&[&create[..], &["busybox", "sh", "-c", "seq 50000; sleep 1000"]].concat());
    until(
        "all lines are logged",
        || manager.must(&["logs", "-n", "1", "l.1"]),
        |last| last == "50000\n",
    );
    assert_eq!(manager.must(&["logs", "l.1"]).lines().count(), 50_000);
}

/// A worker's volume list is self-reported and therefore untrusted.
#[test]
fn run_like_honors_constraints_and_keeps_proxy_credentials_local() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    cluster.agents().into_iter().for_each(Agent::import_busybox);
    worker.must(&["run", "--rm", "-v", "data:/d", "busybox", "touch", "/d/at-the-worker"]);
    let settings = r#"{"proxies": {"default": {"httpProxy": "http://ann:pass@proxy"}}}"#;
    std::fs::create_dir_all(manager.docker_config()).unwrap();
    std::fs::write(manager.docker_config().join("config.json"), settings).unwrap();
    for (name, role) in [("there", "worker"), ("here", "manager")] {
        let constraint = format!("node.role=={role}");
        let create = ["service", "create", "--name", name, "--constraint", &constraint];
        let rest = ["--replicas", "0", "--mount", "src=data,dst=/d", "busybox", "sleep", "1000"];
        manager.must(&[&create[..], &rest].concat());
    }
    let words = "echo $(ls /d) $HTTP_PROXY";
    let like = |name| manager.must(&["run", "--rm", "--like", name, "sh", "-c", words]);
    let known = || manager.must(&["node", "inspect", "--format", "api", "w1"]);
    until("the worker has reported its volume", known, |shown| shown.contains("\"data\""));
    assert_eq!(like("there"), "at-the-worker\n");
    assert_eq!(like("here"), "http://ann:pass@proxy\n");
}

#[test]
fn worker_with_an_expired_certificate_returns_only_when_an_admin_readmits_it() {
    let _permit = serial_guard();
    let dirs = std::fs::read_dir("/usr/lib").unwrap().flatten();
    let mut candidates = dirs.map(|dir| dir.path().join("faketime/libfaketimeMT.so.1"));
    let library = candidates.find(|path| path.exists()).unwrap_or_default();
    if skip() || shoal_prereq::lacks("faketime", library.exists()) {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let node_ids = cluster.managers[0].must(&["node", "ls", "-q"]);

    let later = [
        ("LD_PRELOAD", library.to_str().unwrap()),
        ("FAKETIME", "+100d"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("NO_FAKE_STAT", "1"),
    ];
    for agent in cluster.workers.iter_mut().chain(&mut cluster.managers) {
        agent.kill("-KILL");
        agent.set_environment(&later);
    }
    cluster.managers[0].restart();
    cluster.workers[0].restart_worker();
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);

    until(
        "the key alone is refused",
        || worker.log(),
        |log| log.contains("no admin has readmitted"),
    );
    until(
        "the alert names the cause",
        || manager.ctl(&["alerts"]).stdout,
        |alerts| alerts.contains("certificate has expired") && alerts.contains("node reclaim w1"),
    );

    assert_eq!(manager.must(&["node", "reclaim", "w1"]).trim(), "w1 is ready");
    assert_eq!(manager.must(&["node", "ls", "-q"]), node_ids);
}
