//! Tests for creating and moving images without a registry: commit, save and load.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;

use serde_json::Value;
use shoal_tests::{Agent, serial_guard, skip, until};

#[test]
fn task_stays_paused_during_concurrent_commits() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    // The counters in /a and /z never differ by more than 1.
    let script = "head -c 20000000 /dev/urandom >/big; mkdir /m; cd /m; touch $(seq 300); i=0; \
        while :; do i=$((i+1)); for f in /a /z; do echo $i >$f.new; mv $f.new $f; done; done";
    let create = ["service", "create", "-q", "--name", "count", "--stop-grace-period", "0s"];
    agent.must(&[&create[..], &["busybox", "sh", "-c", script]].concat());
    until(
        "the counter is running",
        || agent.ctl(&["exec", "count", "cat", "/z"]).code,
        |code| *code == 0,
    );
    std::thread::scope(|scope| {
        let first = scope.spawn(|| agent.must(&["commit", "count", "first"]));
        let is_paused = || agent.must(&["ps"]).contains("Paused") || first.is_finished();
        until("the first commit has started", is_paused, |has_begun| *has_begun);
        agent.must(&["commit", "count", "second"]);
    });
    let counts = agent.must(&["run", "--rm", "second", "cat", "/a", "/z"]);
    let counts: Vec<u64> = counts.lines().map(|line| line.parse().unwrap()).collect();
    assert!(counts[0].abs_diff(counts[1]) <= 1, "{counts:?}");
}

#[test]
fn committed_image_runs_on_another_host() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let (agent, other) = (Agent::start(), Agent::start());
    agent.import_busybox();
    agent.must(&["run", "-d", "--name", "web", "-e", "A=1", "busybox", "sleep", "1000"]);
    agent.must(&["exec", "web", "sh", "-c", "mkdir /new; echo hi >/new/f; rm -r /tmp"]);
    agent.must(&["exec", "web", "sh", "-c", "rm /etc/mtab; echo own >/etc/mtab"]);
    assert!(agent.must(&["diff", "web"]).contains("A /etc/mtab\n"));
    let id = agent.must(&["commit", "-m", "why", "-c", "ENV B=$A", "web", "web:2"]);
    // The image must be durable once commit returns, because the container may be removed next.
    let index = fs::read_to_string(agent.dir().join("data/images/index.json")).unwrap();
    assert!(index.contains(id.trim()), "{index}");
    assert!(agent.must(&["exec", "web", "echo", "goes on"]).contains("goes on"));
    let history = agent.must(&["history", "web:2"]);
    assert!(history.lines().nth(1).unwrap().ends_with("why"), "{history}");

    let archive = agent.dir().join("web.tar").display().to_string();
    agent.must(&["save", "-o", &archive, "web"]);
    other.import_busybox();
    other.must(&["tag", "busybox", "web:2"]);
    let loaded = other.expect_exit(0, &["load", "-i", &archive]);
    assert_eq!(loaded.stdout, "Loaded image: web:2\n");
    assert!(
        loaded.stderr.starts_with("warning: web:2 previously referred to image "),
        "{loaded:?}"
    );
    assert_eq!(other.expect_exit(0, &["load", "-i", &archive]).stderr, "");
    let details: Value = serde_json::from_str(&other.must(&["image", "inspect", "web:2"])).unwrap();
    assert_eq!(details[0]["Id"], id.trim());
    let ran = other.must(&["run", "--rm", "web:2", "sh", "-c", "cat /new/f; echo $A$B; ls /"]);
    assert!(ran.starts_with("hi\n11\n") && !ran.contains("tmp"), "{ran}");

    assert_eq!(other.must(&["run", "--rm", "web:2", "cat", "/etc/mtab"]), "own\n");

    // Errors refer to containers by name. A running container does not need its image's tag.
    agent.must(&["rmi", "busybox", "-f"]);
    other.must(&["create", "--name", "user", "web:2"]);
    let refused = other.expect_exit(1, &["rmi", "web:2"]).stderr;
    assert!(refused.contains("container user"), "{refused}");
    other.must(&["rm", "user"]);
    assert!(other.must(&["system", "prune", "-af"]).contains("untagged: web:2"));
    assert_eq!(other.must(&["images", "-q"]), "");
    assert_eq!(agent.must(&["image", "verify"]), "");
}

#[test]
fn agent_crash_during_commit_does_not_leave_container_paused() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    agent.must(&["run", "-d", "--name", "web", "busybox", "sleep", "1000"]);
    let large = "dd if=/dev/urandom of=/large bs=1M count=100";
    agent.must(&["exec", "web", "sh", "-c", large]);
    let begun = || fs::read_dir(agent.dir().join("data/images/tmp")).unwrap().count();
    std::thread::scope(|scope| {
        scope.spawn(|| agent.ctl(&["commit", "web", "half"]));
        until("the commit is in progress", begun, |count| *count > 0);
        let pid = agent.pid().to_string();
        assert!(Command::new("kill").args(["-9", &pid]).status().unwrap().success());
    });
    agent.kill("-9");
    agent.restart();
    assert_eq!(agent.must(&["exec", "web", "echo", "goes on"]), "goes on\n");
    assert!(!agent.must(&["images"]).contains("half"));
    agent.must(&["commit", "web", "whole"]);
}
