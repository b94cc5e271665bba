//! Tests that the only manager works on a full disk, and reports a log that has lost its end.

#![allow(clippy::unwrap_used)]

use std::fs;

use shoal_tests::{Agent, serial_guard, skip, until};

const HOG: &str = "services:
  hog:
    image: busybox
    command: [sh, -c, 'while :; do cat /dev/zero >>/d/big 2>/dev/null; usleep 5000; done']
    volumes: [d:/d]
    stop_grace_period: 0s
volumes: {d: {}}
";

/// Creates secrets of 100 kB until one is refused. Returns the names of the others.
fn create_secrets(agent: &Agent, prefix: &str, count: usize) -> Vec<String> {
    let file = agent.file("secret", &"s".repeat(100_000));
    let names = (0..count).map(|number| format!("{prefix}{number}"));
    names
        .take_while(|name| agent.ctl(&["secret", "create", name, &file]).stderr.is_empty())
        .collect()
}

#[test]
fn stack_that_fills_the_only_managers_disk_can_be_removed() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.limit_data("128m");
    agent.restart();
    agent.import_busybox();
    agent.must(&["stack", "deploy", "-f", &agent.file("hog.yml", HOG), "hog"]);
    until("the disk is full", || agent.must(&["node", "ls"]), |nodes| nodes.contains("disk full"));

    let mut secrets = create_secrets(&agent, "early", 100);
    assert!((1..100).contains(&secrets.len()), "{secrets:?}");
    for signal in ["-9", "-TERM"] {
        agent.kill(signal);
        agent.restart();
        assert!(agent.must(&["service", "ls"]).contains("hog_hog"));
    }

    agent.must(&["stack", "rm", "--force", "--volumes", "hog"]);
    until(
        "the disk has room",
        || agent.must(&["node", "ls"]),
        |nodes| !nodes.contains("disk full"),
    );
    secrets.extend(create_secrets(&agent, "late", 3));
    assert_eq!(secrets.last().unwrap(), "late2");

    agent.kill("-TERM");
    agent.restart();
    let listed = agent.must(&["secret", "ls", "--format", "{{.Name}}"]);
    assert!(secrets.iter().all(|name| listed.lines().any(|line| line == name)), "{listed}");

    // The log loses its end.
    agent.kill("-TERM");
    let files = fs::read_dir(agent.dir().join("data/raft/log")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    let last = paths.filter(|path| path.extension().is_some_and(|e| e == "raftlog")).max().unwrap();
    let bytes = fs::read(&last).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    fs::write(&last, &bytes[..end - 1000]).unwrap();
    agent.restart();
    until(
        "an alert names the restore",
        || agent.ctl(&["status"]).stdout,
        |status| status.contains("Raft log is shorter") && status.contains("ctl cluster restore"),
    );
}
