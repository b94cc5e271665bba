//! Injects faults into three- and five-manager clusters while clients write and read. No
//! acknowledged write may be lost, and the history must be linearizable.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use shoal_tests::linearizability::check;
use shoal_tests::linearizability_client::{Writers, longest_gap};
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

fn writers(cluster: &TestCluster) -> Writers {
    let sockets = cluster.managers.iter().map(Agent::socket).collect();
    Writers::start(sockets, "m1")
}

/// Waits until `count` more writes have been acknowledged.
fn wait_for_writes(writers: &Writers, count: usize, what: &str) {
    let before = writers.count();
    let began = Instant::now();
    // The timeout applies to each write, so only a stall fails the test.
    let mut seen = before;
    while seen < before + count {
        seen = until(what, || writers.count(), |now| *now > seen);
    }
    println!("{what}: {count} writes after {:.2} s", began.elapsed().as_secs_f64());
}

fn finish(writers: Writers, cluster: &TestCluster) {
    let history = writers.stop();
    check(&history).unwrap();
    let last = history
        .iter()
        .filter(|operation| operation.is_write && operation.completed.is_some())
        .count();
    println!("{last} writes, longest gap {:.2} s", longest_gap(&history));
    cluster.wait_until_healthy();
    // Poll until all managers agree, since an abandoned write may still commit between two reads.
    let register = |agent: &Agent| {
        let node = agent.must(&["node", "inspect", "--format", "api", "m1"]);
        let node: serde_json::Value = serde_json::from_str(&node).unwrap();
        node[0]["spec"]["labels"]["register"].clone()
    };
    let registers = || cluster.managers.iter().map(register).collect::<Vec<_>>();
    until("all managers return the same value", registers, |all| {
        all.iter().all(|value| *value == all[0])
    });
}

fn host(manager: usize) -> u8 {
    u8::try_from(manager).unwrap() + 1
}

fn leader(cluster: &TestCluster) -> usize {
    let known = || cluster.managers.iter().find_map(|agent| cluster.leader(agent));
    until("a leader is elected", known, Option::is_some);
    known().unwrap()
}

#[test]
fn acknowledged_writes_survive_leader_and_quorum_loss() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 0);
    let writers = writers(&cluster);
    wait_for_writes(&writers, 50, "the cluster is healthy");
    let lost = leader(&cluster);
    cluster.managers[lost].kill("-9");
    wait_for_writes(&writers, 20, "the leader was killed");
    cluster.managers[lost].spawn_again();
    wait_for_writes(&writers, 50, "the manager has restarted");
    let cut = leader(&cluster);
    cluster.switch.plug(host(cut), false);
    wait_for_writes(&writers, 20, "the leader was partitioned");
    cluster.switch.plug(host(cut), true);
    wait_for_writes(&writers, 50, "the partition has healed");
    // No write is acknowledged without a quorum.
    let survivor = leader(&cluster);
    for other in (0..3).filter(|other| *other != survivor) {
        cluster.managers[other].kill("-9");
    }
    until(
        "the remaining manager steps down",
        || cluster.managers[survivor].ctl(&["node", "ls"]).stderr,
        |stderr| stderr.contains("the cluster has no leader"),
    );
    let before = writers.count();
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(writers.count(), before, "a write was acknowledged without a quorum");
    for other in (0..3).filter(|other| *other != survivor) {
        cluster.managers[other].spawn_again();
    }
    wait_for_writes(&writers, 50, "quorum is restored");
    finish(writers, &cluster);
}

#[test]
#[ignore = "make acceptance"]
fn five_managers_survive_rolling_restart_and_two_failures() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(5, 0);
    let writers = writers(&cluster);
    for manager in 0..5 {
        cluster.managers[manager].kill("-TERM");
        wait_for_writes(&writers, 20, "a manager has stopped");
        cluster.managers[manager].spawn_again();
        wait_for_writes(&writers, 20, "the manager has restarted");
        cluster.wait_until_healthy();
    }
    let first = leader(&cluster);
    let second = (first + 1) % 5;
    cluster.managers[first].kill("-9");
    cluster.switch.plug(host(second), false);
    wait_for_writes(&writers, 20, "the leader and one follower are down");
    cluster.managers[first].spawn_again();
    cluster.switch.plug(host(second), true);
    wait_for_writes(&writers, 50, "both managers are back");
    finish(writers, &cluster);
}

/// Returns a manager's Raft log files, oldest first.
fn logs(agent: &Agent) -> Vec<PathBuf> {
    let dir = agent.dir().join("data/raft/log");
    let mut files: Vec<PathBuf> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|ending| ending == "raftlog"))
        .collect();
    files.sort();
    files
}

#[test]
fn no_writes_lost_on_full_slow_or_torn_disk() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 0);
    for manager in &cluster.managers {
        manager.allow_error("the raft log cannot be written");
        manager.allow_error("Raft log unwritable");
    }
    let writers = writers(&cluster);
    wait_for_writes(&writers, 50, "the cluster is healthy");
    // Full disk on the leader: another manager takes over and the nodes reconnect to it.
    let full = leader(&cluster);
    let no_space = "inject=pwrite64,fallocate,ftruncate:error=ENOSPC";
    let mut tracer = inject_faults(&cluster.managers[full], no_space);
    until(
        "the leader logs the write failure",
        || cluster.managers[full].log(),
        |log| log.contains("the raft log cannot be written"),
    );
    wait_for_writes(&writers, 50, "the leader's disk is full");
    let other = (full + 1) % 3;
    until(
        "other managers show the disk failure",
        || cluster.managers[other].ctl(&["node", "ls"]).stdout,
        |nodes| nodes.contains("Ready (Raft log unwritable)"),
    );
    until(
        "a new leader is elected and all nodes are ready",
        || cluster.nodes(&cluster.managers[other]),
        |nodes| {
            nodes.values().any(|node| node.manager == "LEADER")
                && nodes.values().all(|node| node.state == "READY")
        },
    );
    tracer.kill().unwrap();
    tracer.wait().unwrap();
    cluster.wait_until_healthy();
    // Torn write on a killed follower.
    let torn = (leader(&cluster) + 1) % 3;
    cluster.managers[torn].kill("-9");
    let log = logs(&cluster.managers[torn]).pop().unwrap();
    let mut file = File::options().append(true).open(log).unwrap();
    file.write_all(&[0xaa; 50]).unwrap();
    cluster.managers[torn].spawn_again();
    wait_for_writes(&writers, 50, "a log ends with a torn write");
    cluster.wait_until_healthy();
    // Slow disk on the leader: every sync takes half a second.
    let slow = leader(&cluster);
    let mut tracer =
        inject_faults(&cluster.managers[slow], "inject=fsync,fdatasync:delay_exit=500000");
    wait_for_writes(&writers, 20, "the leader's disk is slow");
    tracer.kill().unwrap();
    tracer.wait().unwrap();
    // Killing strace detaches it and leaves the agent running.
    wait_for_writes(&writers, 50, "the disk is fast again");
    finish(writers, &cluster);
}

/// Injects system call faults into the agent until the returned strace process exits.
pub(crate) fn inject_faults(agent: &Agent, injection: &str) -> Child {
    let mut command = Command::new("strace");
    command.args(["-f", "-qq", "-o", "/dev/null", "-p", &agent.pid().to_string()]);
    command.args(["-e", "trace=fsync,fdatasync,pwrite64,fallocate,ftruncate", "-e", injection]);
    let tracer = command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let status = format!("/proc/{}/status", agent.pid());
    until(
        "strace is attached",
        || fs::read_to_string(&status).unwrap(),
        |text| !text.contains("TracerPid:\t0\n"),
    );
    tracer
}

#[test]
fn clock_jumps_have_no_effect() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let clock = tempfile::NamedTempFile::new().unwrap();
    let dirs = fs::read_dir("/usr/lib").unwrap().flatten();
    let mut candidates = dirs.map(|dir| dir.path().join("faketime/libfaketime.so.1"));
    let library = candidates.find(|path| path.exists()).unwrap_or_default();
    if shoal_prereq::lacks("faketime", library.exists()) {
        return;
    }
    fs::write(clock.path(), "+0").unwrap();
    let mut cluster = TestCluster::start(3, 1);
    cluster.deploy(&cluster.managers[0], 4);
    // On a busy host, the agent restarts below can exceed the default node timeout. The clock jumps
    // are far longer than 30 seconds.
    cluster.managers[0].must(&["cluster", "update", "--node-down-after", "30s"]);
    let skewed = leader(&cluster);
    cluster.managers[skewed].kill("-TERM");
    let path = clock.path().to_str().unwrap().to_owned();
    cluster.managers[skewed].set_environment(&[
        ("LD_PRELOAD", library.to_str().unwrap()),
        ("FAKETIME_TIMESTAMP_FILE", &path),
        ("FAKETIME_NO_CACHE", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ]);
    cluster.managers[skewed].restart();
    cluster.wait_until_healthy();
    let writers = writers(&cluster);
    // Try to move leadership to the manager with the faked clock.
    for other in (0..3).filter(|other| *other != skewed) {
        if leader(&cluster) == other {
            cluster.managers[other].kill("-TERM");
            wait_for_writes(&writers, 10, "a new leader is elected");
            cluster.managers[other].spawn_again();
            cluster.wait_until_healthy();
        }
    }
    let before = cluster.managers[skewed].running("app");
    for jump in ["+30m", "-45m", "+0"] {
        fs::write(clock.path(), jump).unwrap();
        wait_for_writes(&writers, 100, "a clock jumps");
    }
    cluster.wait_until_healthy();
    assert_eq!(cluster.managers[skewed].running("app"), before, "tasks should be unaffected");
    finish(writers, &cluster);
    cluster.managers[skewed].must(&["stack", "rm", "app"]);
}
