//! Tests for requests that arrive while a container is restarting.

use std::cell::RefCell;
use std::fs;
use std::io::Read;
use std::time::Duration;

use prost::Message;
use shoal_proto::v1::{ContainerRecord, Hook};
use shoal_tests::{Agent, serial_guard, skip, until};

use super::interrupted::{kill_client, spawn};
use super::{start, state};

/// Returns an agent whose container `web` is blocked in an automatic restart until `seen/held` is
/// removed.
fn agent_with_blocked_restart() -> Agent {
    let agent = agent_with_blocking_hook();
    fs::write(agent.dir().join("seen/end"), "").unwrap();
    until_blocked(&agent);
    agent
}

fn until_blocked(agent: &Agent) {
    until(
        "the restart is blocked in the hook",
        || agent.dir().join("seen/held").exists(),
        |is_held| *is_held,
    );
}

/// Returns an agent whose container `web` runs until `seen/end` exists. A post-start hook blocks
/// its next start.
fn agent_with_blocking_hook() -> Agent {
    let mut agent = start();
    let seen = agent.dir().join("seen");
    let mount = format!("-v{}:/seen", seen.display());
    let script = "until rm /seen/end; do sleep 0.1; done";
    let create =
        ["create", "--name=web", "--restart=always", &mount, "busybox", "sh", "-c", script];
    let path = agent.dir().join("data/containers").join(agent.must(&create).trim());
    agent.must(&["start", "web"]);
    // The CLI cannot set hooks on a standalone container, so edit its record.
    agent.kill("-9");
    let mut record = ContainerRecord::decode(&*fs::read(&path).unwrap()).unwrap();
    let hold =
        "touch /seen/held; for _ in $(seq 900); do test -e /seen/held || break; sleep 0.1; done";
    let command = ["sh", "-c", hold].map(str::to_owned).to_vec();
    let spec = record.config.as_mut().unwrap().spec.as_mut().unwrap();
    spec.post_start.push(Hook { command, ..Hook::default() });
    fs::write(path, record.encode_to_vec()).unwrap();
    agent.restart();
    agent
}

#[test]
fn changes_during_automatic_restart_apply_to_new_run() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = agent_with_blocked_restart();
    let changes =
        [["update", "--pids-limit", "77", "web"], ["network", "disconnect", "bridge", "web"]];
    let changes = changes.map(|change| spawn(&agent, &change));
    // Sleep because queued requests cannot be observed.
    std::thread::sleep(Duration::from_secs(1));
    fs::remove_file(agent.dir().join("seen/held")).unwrap();
    assert_eq!(changes.map(|mut change| change.wait().unwrap().success()), [true; 2]);
    until("the container is running", || state(&agent, "web"), |state| state == "running");
    let script =
        "ls /sys/class/net; cat /sys/fs/cgroup/pids.max || cat /sys/fs/cgroup/pids/pids.max";
    assert_eq!(agent.must(&["exec", "web", "sh", "-c", script]), "lo\n77\n");
}

#[test]
fn stop_aborts_hung_automatic_restart() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = agent_with_blocked_restart();
    let stop = spawn(&agent, &["stop", "-t", "0", "web"]);
    until("the container has exited", || state(&agent, "web"), |state| state == "exited");
    kill_client(stop);
    agent.must(&["rm", "web"]);
}

#[test]
fn removing_restart_policy_cancels_pending_restart() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    agent.must(&["run", "-d", "--name=web", "--restart=always", "busybox", "false"]);
    let restarts = || {
        agent.must(&["inspect", "-f", "{{.RestartCount}}", "web"]).trim().parse::<u32>().unwrap()
    };
    until("the restart backoff has grown", restarts, |count| *count >= 4);
    until("the container has exited", || state(&agent, "web"), |state| state == "restarting");
    agent.must(&["update", "--restart=no", "web"]);
    let before = restarts();
    until("the pending restart is cancelled", || state(&agent, "web"), |state| state == "exited");
    assert_eq!(restarts(), before);
    agent.expect_exit(1, &["start", "-a", "web"]);
}

#[test]
fn rm_during_restart_keeps_volumes() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let script = "trap 'echo asked' TERM; echo ready; while :; do sleep 0.1; done";
    let log = || agent.must(&["logs", "web"]);
    for kept in 1..=3 {
        agent.must(&["run", "-d", "--rm", "--name=web", "-v/data", "busybox", "sh", "-c", script]);
        until("the container is ready", log, |log| log.contains("ready"));
        let restart = spawn(&agent, &["restart", "-t60", "web"]);
        until("the container receives SIGTERM", log, |log| log.contains("asked"));
        agent.must(&["rm", "-f", "web"]);
        kill_client(restart);
        assert_eq!(agent.must(&["volume", "ls", "-q"]).lines().count(), kept);
    }
}

#[test]
fn user_changes_survive_record_truncated_by_power_loss() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let run = ["run", "-d", "--name=web", "--restart=unless-stopped", "busybox", "sleep", "600"];
    let record = agent.dir().join("data/containers").join(agent.must(&run).trim());
    agent.must(&["network", "disconnect", "bridge", "web"]);
    agent.must(&["rename", "web", "apart"]);
    agent.must(&["stop", "-t0", "apart"]);
    agent.kill("-9");
    fs::write(record, "").unwrap();
    agent.restart();
    assert_eq!(state(&agent, "apart"), "exited");
    agent.must(&["start", "apart"]);
    assert_eq!(agent.must(&["exec", "apart", "ls", "/sys/class/net"]), "lo\n");
}

#[test]
fn kill_or_shorter_stop_preempts_pending_stop_or_restart() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let script = "trap 'echo asked' TERM; echo ready; while :; do sleep 0.1; done";
    let log = || agent.must(&["logs", "web"]);
    for first in ["restart", "stop"] {
        for later in [&["kill", "web"][..], &["stop", "-t0", "web"]] {
            agent.must(&["run", "-d", "--name=web", "busybox", "sh", "-c", script]);
            until("the container is ready", log, |log| log.contains("ready"));
            let waiting = RefCell::new(spawn(&agent, &[first, "-t600", "web"]));
            until("the container receives SIGTERM", log, |log| log.contains("asked"));
            let later = spawn(&agent, later);
            until(
                "the first request returns",
                || waiting.borrow_mut().try_wait().unwrap(),
                Option::is_some,
            );
            assert_eq!(state(&agent, "web"), "exited");
            kill_client(waiting.into_inner());
            kill_client(later);
            agent.must(&["rm", "web"]);
        }
    }
}

#[test]
fn kill_aborts_manual_start_and_queued_starts() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = agent_with_blocking_hook();
    let first = spawn(&agent, &["restart", "-t0", "web"]);
    until_blocked(&agent);
    let waiting =
        [&["restart", "-t0", "web"][..], &["start", "web"]].map(|request| spawn(&agent, request));
    // Sleep because queued requests cannot be observed.
    std::thread::sleep(Duration::from_secs(2));
    agent.must(&["kill", "web"]);
    fs::remove_file(agent.dir().join("seen/held")).unwrap();
    assert_eq!(waiting.map(|mut start| start.wait().unwrap().success()), [false; 2]);
    kill_client(first);
    assert_eq!(state(&agent, "web"), "exited");
    assert!(!agent.dir().join("seen/held").exists(), "a queued start ran after the kill");
}

#[test]
fn container_killed_while_starting_never_runs_command() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    for ends_meanwhile in [false, true] {
        let mut agent = start();
        let seen = agent.dir().join("seen");
        let script = "test -e /big && touch /seen/ran; head -c 60000000 /dev/zero >/big";
        let mount = format!("-v{}:/seen", seen.display());
        agent.must(&["run", "--name=web", &mount, "busybox", "sh", "-c", script]);
        // An export with a stalled reader blocks the start.
        let mut export = super::output::spawn(&agent, &["export", "web"]);
        export.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let pending = ["start", "kill"].map(|request| {
            let client = spawn(&agent, &[request, "web"]);
            // Sleep because queued requests cannot be observed.
            std::thread::sleep(Duration::from_secs(2));
            client
        });
        if ends_meanwhile {
            agent.kill("-9");
            agent.restart();
        }
        kill_client(export);
        let results = pending.map(|mut client| client.wait().unwrap().success());
        assert_eq!(results, [false, !ends_meanwhile]);
        std::thread::sleep(Duration::from_secs(1));
        assert!(!seen.join("ran").exists(), "{ends_meanwhile}");
        assert_eq!(state(&agent, "web"), "exited");
    }
}

#[test]
fn hook_does_not_block_stop_or_removal() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    for request in [["stop", "-t1", "web"], ["rm", "-f", "web"]] {
        let agent = agent_with_blocked_restart();
        let pending = std::cell::RefCell::new(spawn(&agent, &request));
        let ended = until(
            "the request returns",
            || pending.borrow_mut().try_wait().unwrap(),
            Option::is_some,
        );
        assert!(ended.unwrap().success(), "{request:?}");
        assert_eq!(agent.must(&["ps", "-q"]), "", "{request:?}");
    }
}

#[test]
fn auto_remove_applies_only_when_restart_fails() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    agent.must(&["run", "-d", "--rm", "--name=web", "busybox", "sleep", "600"]);
    // The volatile layer can be mounted again, and keeps its changes.
    agent.must(&["exec", "web", "sh", "-c", "grep -q volatile /proc/mounts && echo > /kept"]);
    agent.must(&["restart", "-t0", "web"]);
    agent.must(&["exec", "web", "rm", "/kept", "/bin/sleep"]);
    agent.expect_exit(1, &["restart", "-t0", "web"]);
    assert_eq!(agent.must(&["ps", "-aq"]), "");
}

#[test]
fn commit_between_restarts_excludes_next_run() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    // The large file /m delays the commit between reading /a and /z.
    let script = "echo >>/a; cp /a /z; [ -e /m ] || head -c 50000000 /dev/urandom >/m";
    agent.must(&["run", "-d", "--name=web", "--restart=always", "busybox", "sh", "-c", script]);
    until("the container has exited", || state(&agent, "web"), |state| state == "restarting");
    agent.must(&["commit", "web", "made"]);
    agent.must(&["run", "--rm", "made", "sh", "-c", "[ $(wc -l </z) -le $(wc -l </a) ]"]);
}
