//! Helpers for a stack `t`, whose project directory is `/srv/t` on nodes with separate files.

use std::fs;

use serde_json::Value;
use shoal_tests::{Agent, Output, until};

/// Runs a `ctl` command line that has no quoted arguments, and expects success.
pub(crate) fn ctl(agent: &Agent, line: &str) -> Output {
    agent.expect_exit(0, &Vec::from_iter(line.split_whitespace()))
}

/// Runs a `ctl` command line and expects it to fail with all of `words`.
pub(crate) fn refused(agent: &Agent, line: &str, words: &[&str]) {
    assert_mentions(&agent.expect_exit(1, &Vec::from_iter(line.split_whitespace())), words);
}

pub(crate) fn assert_mentions(output: &Output, words: &[&str]) {
    for word in words {
        assert!(output.stderr.contains(word), "expected {word:?} in {output:#?}");
    }
}

pub(crate) const DEPLOY: &str = "stack deploy -f /srv/t/compose.yml --monitor 0s --timeout 60s t";

/// Writes a file in the node's project directory.
pub(crate) fn write_file(agent: &Agent, name: &str, text: &str) {
    let path = agent.host_path("/srv/t").join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Writes a compose file with a sleeping service for each `(name, replicas, mounts)`.
pub(crate) fn compose(agent: &Agent, services: &[(&str, u32, &str)], volumes: &str) {
    let mut text = format!("volumes: {{{volumes}}}\nservices:\n");
    for (name, replicas, mounts) in services {
        text += &format!(
            "  {name}:
    image: busybox
    command: sleep 1000
    network_mode: none
    stop_grace_period: 0s
    volumes: [{mounts}]
    deploy: {{replicas: {replicas}, update_config: {{parallelism: 0, monitor: 0s}}}}
"
        );
    }
    write_file(agent, "compose.yml", &text);
}

/// Writes `text` to a file in a task's container.
pub(crate) fn write(agent: &Agent, task: &str, path: &str, text: &str) {
    agent.must(&["exec", task, "sh", "-c", &format!("printf {text} >{path}")]);
}

/// Waits until a task runs and has `text` in a file. A missing file counts as empty.
pub(crate) fn expect(agent: &Agent, task: &str, path: &str, text: &str) {
    let read = || {
        let output = agent.ctl(&["exec", task, "sh", "-c", &format!("cat {path}; true")]);
        if output.code == 0 { Ok(output.stdout) } else { Err(agent.ctl(&["stack", "ps", "t"])) }
    };
    let _ = until(&format!("{task} has {text:?} in {path}"), read, |read| {
        read.as_ref().is_ok_and(|read| read == text)
    });
}

/// Waits until the service has a pending task whose reason has all of `words`.
pub(crate) fn expect_pending(agent: &Agent, service: &str, words: &[&str]) {
    let statuses = || {
        let listed = agent.must(&["service", "ps", "--format", "api", service]);
        let tasks: Vec<Value> = serde_json::from_str(&listed).unwrap();
        Vec::from_iter(tasks.iter().map(|task| task["status"].to_string()))
    };
    until(&format!("{service} waits for {words:?}"), statuses, |statuses| {
        let mut pending = statuses.iter().filter(|status| status.contains("TASK_STATE_PENDING"));
        pending.any(|status| words.iter().all(|word| status.contains(word)))
    });
}

/// Waits until `volume ls --all-nodes` has the line `NAME NODE STATUS USERS`.
pub(crate) fn expect_listed(agent: &Agent, line: &str) {
    let format = "{{.Name}} {{.Node}} {{.Status}} {{.Users}}";
    let list = || agent.must(&["volume", "ls", "--all-nodes", "--format", format]);
    until(line, list, |listed| listed.lines().any(|row| row.trim() == line));
}

/// Waits until `node` has a status such as `Down`.
pub(crate) fn expect_node(agent: &Agent, node: &str, status: &str) {
    let line = format!("{node} {status}");
    let list = || agent.ctl(&["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]).stdout;
    until(&line, list, |listed| listed.lines().any(|row| row == line));
}

/// Waits until the leader knows that exactly `count` volumes have data.
pub(crate) fn expect_written(agent: &Agent, count: usize) {
    let written = || {
        let listed = agent.must(&["volume", "ls", "--all-nodes", "--format", "api"]);
        let records: Vec<Value> = serde_json::from_str(&listed).unwrap();
        records.iter().filter(|record| record["empty"] != true).count()
    };
    until("the node has reported the writes", written, |found| *found == count);
}
