//! Multi-manager tests: joining, failover, replacement and the loss of quorum.

#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use shoal_tests::{Agent, Registry, TestCluster, serial_guard, skip, until};

/// Sets a node label through `agent` and returns whether the write succeeded, possibly after an
/// election.
pub(crate) fn write(agent: &Agent, value: &str) -> bool {
    agent.ctl(&["node", "update", "--label-add", &format!("key={value}"), "m1"]).code == 0
}

fn read(agent: &Agent) -> String {
    let text = agent.must(&["node", "inspect", "--format", "api", "m1"]);
    let nodes: serde_json::Value = serde_json::from_str(&text).unwrap();
    nodes[0]["spec"]["labels"]["key"].as_str().unwrap_or_default().to_owned()
}

#[test]
fn all_managers_accept_writes_without_stale_reads() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(3, 1);
    for round in 0..5 {
        for (number, writer) in cluster.managers.iter().enumerate() {
            let value = format!("{round}-{number}");
            assert!(write(writer, &value));
            for reader in &cluster.managers {
                assert_eq!(read(reader), value);
            }
        }
    }
    let worker = cluster.workers[0].ctl(&["node", "ls"]);
    assert!(
        worker.code == 1 && worker.stderr.contains("run this command on a manager (192.0.2."),
        "{worker:#?}"
    );
    cluster.deploy(&cluster.managers[2], 4);
    until(
        "spread",
        || cluster.tasks_per_node(&cluster.managers[1]),
        |placement| placement.len() == 4 && placement.values().all(|count| *count == 1),
    );
    // Every manager can serve logs, which arrive over the leader's sessions.
    for manager in &cluster.managers {
        manager.must(&["service", "logs", "app_web"]);
    }
    cluster.managers[1].must(&["stack", "rm", "app"]);
}

#[test]
fn fails_over_when_leader_is_killed() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 0);
    cluster.deploy(&cluster.managers[0], 6);
    let leader = cluster.leader(&cluster.managers[1]).unwrap();
    let other = (leader + 1) % 3;
    assert!(write(&cluster.managers[other], "before"));
    cluster.managers[leader].kill("-9");
    let lost = Instant::now();
    while !write(&cluster.managers[other], "after") {
        assert!(lost.elapsed() < Duration::from_secs(20), "{}", cluster.managers[other].log());
    }
    println!("written {:.2} s after the leader was killed", lost.elapsed().as_secs_f64());
    assert_eq!(read(&cluster.managers[(leader + 2) % 3]), "after");
    until(
        "the old leader's tasks are rescheduled",
        || cluster.tasks_per_node(&cluster.managers[other]),
        |placement| placement.values().sum::<usize>() == 6 && placement.len() == 2,
    );
    println!("tasks rescheduled after {:.2} s", lost.elapsed().as_secs_f64());
    cluster.managers[leader].restart();
    cluster.wait_until_healthy();
    assert_eq!(read(&cluster.managers[leader]), "after");
    cluster.managers[other].must(&["stack", "rm", "app"]);
}

#[test]
fn partitioned_leader_steps_down_and_stops_stale_tasks() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(3, 0);
    cluster.deploy(&cluster.managers[0], 6);
    let leader = cluster.leader(&cluster.managers[0]).unwrap();
    let other = (leader + 1) % 3;
    let host = u8::try_from(leader).unwrap() + 1;
    cluster.switch.plug(host, false);
    let cut = Instant::now();
    while !write(&cluster.managers[other], "after") {
        assert!(cut.elapsed() < Duration::from_secs(20), "{}", cluster.managers[other].log());
    }
    println!("written {:.2} s after the leader was cut off", cut.elapsed().as_secs_f64());
    until(
        "the old leader's tasks are rescheduled",
        || cluster.tasks_per_node(&cluster.managers[other]),
        |placement| placement.values().sum::<usize>() == 6 && placement.len() == 2,
    );
    println!("tasks rescheduled after {:.2} s", cut.elapsed().as_secs_f64());
    let alone = &cluster.managers[leader];
    assert!(!write(alone, "lost"));
    let refused = alone.ctl(&["node", "ls"]);
    assert!(
        refused.code == 1 && refused.stderr.contains("the cluster has no leader"),
        "{refused:#?}"
    );
    assert_eq!(alone.ctl(&["--stale", "node", "ls"]).code, 0);
    cluster.switch.plug(host, true);
    let healed = Instant::now();
    until(
        "the old leader stops its stale tasks",
        || alone.must(&["ps", "-q"]).lines().count(),
        |count| *count == 0,
    );
    println!("stale containers gone {:.2} s after healing", healed.elapsed().as_secs_f64());
    cluster.wait_until_healthy();
    assert_eq!(read(alone), "after");
    cluster.managers[other].must(&["stack", "rm", "app"]);
}

/// Returns a node's manager status, as reported by `agent`.
pub(crate) fn manager_status(cluster: &TestCluster, agent: &Agent, name: &str) -> String {
    cluster.nodes(agent).get(name).map(|node| node.manager.clone()).unwrap_or_default()
}

#[test]
fn promotion_and_demotion_preserve_quorum() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    let first = &cluster.managers[0];
    let only = first.ctl(&["node", "demote", "m1"]);
    assert!(only.code == 1 && only.stderr.contains("is the only manager"), "{only:#?}");
    first.must(&["node", "promote", "w1", "w2"]);
    for name in ["w1", "w2"] {
        until(
            "the promoted node is a reachable manager",
            || manager_status(&cluster, first, name),
            |status| status == "REACHABLE",
        );
    }
    until(
        "the promoted node accepts writes",
        || write(&cluster.workers[0], "promoted"),
        |done| *done,
    );
    assert_eq!(read(&cluster.workers[1]), "promoted");
    // With one of three managers down, only that manager can be removed without losing quorum.
    cluster.workers[1].kill("-9");
    until(
        "w2 is unreachable",
        || manager_status(&cluster, first, "w2"),
        |status| status == "UNREACHABLE",
    );
    let refused = first.ctl(&["node", "demote", "w1"]);
    assert!(refused.code == 1 && refused.stderr.contains("lose their quorum"), "{refused:#?}");
    let refused = first.ctl(&["node", "rm", "w2"]);
    assert!(refused.code == 1 && refused.stderr.contains("--force"), "{refused:#?}");
    first.must(&["node", "rm", "--force", "w2"]);
    until("two nodes remain", || cluster.nodes(first), |nodes| nodes.len() == 2);
    // A demoted leader transfers leadership first.
    let leads = |cluster: &TestCluster| cluster.leader(&cluster.workers[0]);
    until("m1 is the leader", || leads(&cluster), |leader| *leader == Some(0));
    // The leader may step down before it responds, in which case the client must retry.
    let demote = || cluster.workers[0].ctl(&["node", "demote", "m1"]);
    until("the demotion is accepted", demote, |output| output.code == 0);
    until(
        "w1 is the leader",
        || manager_status(&cluster, &cluster.workers[0], "w1"),
        |status| status == "LEADER",
    );
    until(
        "m1 is a worker",
        || {
            let stderr = cluster.managers[0].ctl(&["node", "ls"]).stderr;
            assert!(
                !stderr.contains("--force-new-cluster"),
                "a demotion should not suggest disaster recovery: {stderr}"
            );
            stderr
        },
        |stderr| stderr.contains("this node is a worker"),
    );
    assert!(write(&cluster.workers[0], "alone"));
    assert!(
        !cluster.managers[0].dir().join("data/raft").exists(),
        "the Raft log should be deleted"
    );
    // The node can be promoted again and catches up.
    cluster.workers[0].must(&["node", "promote", "m1"]);
    until("m1 is a manager again", || write(&cluster.managers[0], "again"), |done| *done);
    assert_eq!(read(&cluster.workers[0]), "again");
    // The role survives an agent restart.
    cluster.managers[0].kill("-TERM");
    cluster.managers[0].restart();
    assert_eq!(read(&cluster.managers[0]), "again");
}

#[test]
fn force_new_cluster_demotes_lost_managers() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 1);
    cluster.deploy(&cluster.managers[0], 4);
    assert!(write(&cluster.managers[0], "before"));
    for lost in [0, 1] {
        cluster.managers[lost].kill("-9");
    }
    let survivor = &cluster.managers[2];
    let refused = survivor.ctl(&["node", "update", "--label-add", "a=b", "m1"]);
    assert!(
        refused.code == 1
            && refused.stderr.contains("an election needs 2 of 3 managers")
            && refused.stderr.matches(": unreachable").count() == 2
            && refused.stderr.contains("--force-new-cluster"),
        "{refused:#?}"
    );
    assert!(
        survivor
            .ctl(&["--stale", "node", "inspect", "--format", "api", "m1"])
            .stdout
            .contains("before")
    );
    cluster.managers[2].kill("-TERM");
    cluster.managers[2].set_flags(&["--name", "m3", "--force-new-cluster"]);
    let begun = Instant::now();
    cluster.managers[2].restart();
    assert_eq!(read(&cluster.managers[2]), "before");
    assert!(write(&cluster.managers[2], "after"));
    println!("first write {:.2} s after --force-new-cluster", begun.elapsed().as_secs_f64());
    until(
        "the lost managers' tasks are rescheduled",
        || cluster.tasks_per_node(&cluster.managers[2]),
        |placement| placement.values().sum::<usize>() == 4 && placement.len() == 2,
    );
    // A lost manager rejoins as a worker and can be promoted again.
    cluster.managers[0].spawn_again();
    until(
        "m1 rejoins as a worker",
        || cluster.managers[0].ctl(&["node", "ls"]).stderr,
        |stderr| stderr.contains("this node is a worker"),
    );
    cluster.managers[2].must(&["node", "promote", "m1"]);
    until("m1 is a manager again", || write(&cluster.managers[0], "again"), |done| *done);
    cluster.managers[2].must(&["stack", "rm", "app"]);
}

#[test]
#[ignore = "make acceptance"]
fn old_majority_steps_down_for_recovered_cluster() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 0);
    cluster.deploy(&cluster.managers[0], 4);
    for manager in &mut cluster.managers {
        manager.kill("-9");
    }
    cluster.managers[2].set_flags(&["--name", "m3", "--force-new-cluster"]);
    cluster.managers[2].restart();
    until(
        "m3 runs all tasks",
        || cluster.tasks_per_node(&cluster.managers[2]),
        |placement| placement.len() == 1 && placement.get("m3") == Some(&4),
    );
    // The other two return while partitioned from m3 and form a quorum of the old membership.
    cluster.switch.plug(3, false);
    cluster.managers[0].spawn_again();
    cluster.managers[1].spawn_again();
    until(
        "the old managers form a second cluster",
        || cluster.tasks_per_node(&cluster.managers[0]),
        |placement| placement.values().sum::<usize>() == 4 && !placement.contains_key("m3"),
    );
    cluster.switch.plug(3, true);
    for old in &cluster.managers[..2] {
        until(
            "the old manager steps down",
            || old.ctl(&["node", "ls"]).stderr,
            |stderr| {
                stderr.contains("this node is a worker") && stderr.contains("ctl node promote")
            },
        );
        assert!(
            old.log().contains("the cluster was recovered without this manager"),
            "{}",
            old.log()
        );
    }
    let all =
        || cluster.managers.iter().map(|manager| manager.must(&["ps", "-q"]).lines().count()).sum();
    until("only the desired tasks are running", all, |count: &usize| *count == 4);
    // The demotion survives a restart, and both can be promoted again.
    for old in 0..2 {
        cluster.managers[old].kill("-9");
        cluster.managers[old].restart_worker();
    }
    assert!(cluster.managers[0].ctl(&["node", "ls"]).stderr.contains("this node is a worker"));
    until(
        "all nodes are ready",
        || cluster.nodes(&cluster.managers[2]),
        |nodes| nodes.values().all(|node| node.state == "READY"),
    );
    cluster.managers[2].must(&["node", "promote", "m1", "m2"]);
    cluster.wait_until_healthy();
    cluster.managers[0].must(&["stack", "rm", "app"]);
}

#[test]
fn locked_manager_needs_key_and_keeps_containers_running() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 0);
    let manager = &mut cluster.managers[0];
    let none = manager.ctl(&["cluster", "unlock-key"]);
    assert!(none.code == 1 && none.stderr.contains("autolock is off"), "{none:#?}");
    manager.must(&["run", "-d", "--name", "one", "busybox", "sleep", "1000"]);
    manager.must(&["cluster", "update", "--autolock"]);
    let old = manager.must(&["cluster", "unlock-key", "-q"]).trim().to_owned();
    let key = manager.must(&["cluster", "unlock-key", "--rotate", "-q"]).trim().to_owned();
    assert_ne!(old, key);
    assert!(write(manager, "locked"));
    until(
        "the key is sealed",
        || std::fs::read_to_string(manager.dir().join("data/node/raft.key")).unwrap(),
        |text| text.starts_with("sealed "),
    );
    let backup = manager.dir().join("backup");
    manager.must(&["cluster", "backup", backup.to_str().unwrap()]);
    manager.kill("-9");
    manager.restart_worker();
    assert!(manager.must(&["ps"]).contains("one"));
    let refused = manager.ctl(&["node", "ls"]);
    assert!(refused.stderr.contains("this manager is locked"), "{refused:#?}");
    let wrong = manager.ctl(&["cluster", "unlock", &old]);
    assert!(wrong.code == 1 && wrong.stderr.contains("wrong unlock key"), "{wrong:#?}");
    let odd = manager.ctl(&["cluster", "unlock", "SWMKEY-1-abc"]);
    assert!(odd.stderr.contains("invalid unlock key"), "{odd:#?}");
    manager.must(&["cluster", "unlock", &key]);
    assert_eq!(read(manager), "locked");
    // A backup of a locked cluster needs the key too.
    let host = cluster.switch.host(5);
    let sealed = Agent::on(host, &["--restore", backup.to_str().unwrap()]);
    let output = sealed.command().output().unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("the backup is encrypted"),
        "{output:?}"
    );
    drop(sealed);
    let manager = &mut cluster.managers[0];
    manager.must(&["cluster", "update", "--autolock=false"]);
    until(
        "the key is unsealed",
        || std::fs::read_to_string(manager.dir().join("data/node/raft.key")).unwrap(),
        |text| !text.starts_with("sealed "),
    );
    manager.kill("-9");
    manager.restart();
    assert_eq!(read(manager), "locked");
}

#[test]
fn root_ca_rotation_does_not_disrupt_cluster() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 1);
    cluster.deploy(&cluster.managers[0], 4);
    let before = cluster.managers[0].running("app");
    let old_token = cluster.managers[0].must(&["cluster", "join-token", "-q"]);
    // Keep the offline node's tasks from being rescheduled during the test.
    cluster.managers[0].must(&["cluster", "update", "--node-down-after", "5m"]);
    // An offline node blocks the rotation and is named in the status.
    cluster.workers[0].kill("-TERM");
    let root = cluster.managers[0].must(&["cluster", "ca", "rotate", "--detach"]);
    until(
        "all other nodes trust both root CAs",
        || cluster.managers[1].ctl(&["cluster", "ca"]).stderr,
        |stderr| stderr.contains("waiting for w1") && !stderr.contains('m'),
    );
    assert!(write(&cluster.managers[2], "meanwhile"));
    cluster.workers[0].restart_worker();
    until(
        "only the new root CA remains",
        || cluster.managers[1].ctl(&["cluster", "ca"]),
        |answer| answer.stderr.is_empty() && answer.stdout == root,
    );
    assert_eq!(cluster.managers[0].running("app"), before, "no task should have restarted");
    cluster.wait_until_healthy();
    // All nodes restart with their new certificates.
    for agent in cluster.managers.iter_mut().chain(&mut cluster.workers) {
        agent.kill("-9");
    }
    for agent in cluster.managers.iter_mut().chain(&mut cluster.workers) {
        agent.spawn_again();
    }
    cluster.wait_until_healthy();
    let new_token = cluster.managers[0].must(&["cluster", "join-token", "-q"]);
    assert_ne!(old_token, new_token);
    let mut late = cluster.joining(6, "late", "worker", &[]);
    late.restart_worker();
    cluster.workers.push(late);
    cluster.wait_until_healthy();
    let manager = cluster.managers[0].host.address().to_owned();
    let flags = ["--name", "later", "--join", &manager, "--token", old_token.trim()];
    let stale = Agent::on(cluster.switch.host(7), &flags);
    let output = stale.command().output().unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr)
            .contains("root certificate does not match the join token"),
        "{output:?}"
    );
    cluster.managers[0].must(&["stack", "rm", "app"]);
}

#[test]
fn fencing_lease_covers_slow_start_and_stop() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let agent = &cluster.managers[0];
    agent.must(&["cluster", "update", "--fencing-lease", "4s"]);
    let text = "services:
  db:
    image: busybox
    command: [sh, -c, 'trap \"sleep 6; echo saved; exit\" TERM; while :; do sleep 0.1; done']
    post_start: [{command: sleep 6}]
    stop_grace_period: 60s
    x-shoal-fencing: true
";
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", text), "app", "--timeout", "30s"]);
    agent.must(&["node", "update", "--availability", "drain", "m1"]);
    let logs = || agent.ctl(&["service", "logs", "app_db"]).stdout;
    until("the task has shut down gracefully", logs, |logs| logs.contains("saved"));
}

#[test]
fn fenced_task_replaced_before_start_never_starts() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    manager.must(&["node", "update", "--availability", "pause", "m1"]);
    manager.must(&["cluster", "update", "--fencing-lease", "4s", "--node-down-after", "2s"]);
    let mut registry = Registry::new();
    registry.serve(&worker.host);
    let image = format!("{}/db", registry.address());
    worker.import_busybox();
    worker.must(&["tag", "busybox", &image]);
    worker.must(&["push", &image]);
    worker.must(&["rmi", &image]);

    // Stall the pull until the node's lease has expired.
    registry.pause(true);
    let starts = manager.file("starts", "");
    let mount = format!("--mount=type=bind,src={starts},dst=/starts,shared-storage");
    let create = ["service", "create", "-d", "--name", "db", "--fenced", "--no-resolve-image"];
    let command = ["sh", "-c", "hostname >>/starts; sleep 1000"];
    manager.must(&[&create[..], &["--stop-grace-period=2s", &mount, &image], &command].concat());
    let tasks = || manager.must(&["service", "ps", "db"]);
    until("the task is pulling its image", tasks, |tasks| tasks.contains("Preparing"));
    cluster.switch.plug(2, false);
    manager.must(&["tag", "busybox", &image]);
    manager.must(&["node", "update", "--availability", "active", "m1"]);
    let started = || std::fs::read_to_string(&starts).unwrap().lines().count();
    until("the replacement task is running", started, |count| *count == 1);
    registry.pause(false);
    let containers = || std::fs::read_dir(worker.dir().join("run/containers")).unwrap().count();
    until("the original task is waiting for a lease", containers, |count| *count == 1);

    cluster.switch.plug(2, true);
    until("the original container is removed", containers, |count| *count == 0);
    assert_eq!(started(), 1, "{}", tasks());
    manager.must(&["service", "rm", "db"]);
}

#[test]
fn fenced_task_never_runs_twice_even_after_agent_crash() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    let must = |cluster: &TestCluster, args: &[&str]| cluster.managers[0].must(args);
    must(&cluster, &["node", "update", "--availability", "drain", "m1"]);
    let refused = cluster.managers[0].ctl(&["cluster", "update", "--fencing-lease", "1s"]);
    assert!(refused.code == 1 && refused.stderr.contains("must be between 3s"), "{refused:#?}");
    must(&cluster, &["cluster", "update", "--fencing-lease", "4s", "--node-down-after", "2s"]);
    let text = "services:\n  db:\n    image: busybox\n    command: sleep 1000\n    \
                stop_grace_period: 0s\n    x-shoal-fencing: true\n";
    let file = cluster.managers[0].file("app.yml", text);
    must(&cluster, &["stack", "deploy", "-f", &file, "app", "--timeout", "60s"]);
    let runs = |agent: &Agent| agent.must(&["ps", "-q"]).lines().count();
    let at = usize::from(runs(&cluster.workers[1]) == 1);
    let host = u8::try_from(at).unwrap() + 2;
    // During a partition, the replacement starts only after the isolated node has stopped its task.
    cluster.switch.plug(host, false);
    until(
        "the replacement is waiting for fencing",
        || must(&cluster, &["stack", "ps", "app"]),
        |text| text.contains("fencing"),
    );
    assert_eq!((runs(&cluster.workers[at]), runs(&cluster.workers[1 - at])), (1, 0));
    until(
        "the task runs on the other worker",
        || {
            let both = (runs(&cluster.workers[at]), runs(&cluster.workers[1 - at]));
            assert_ne!(both, (1, 1), "the fenced task is running on both workers");
            both
        },
        |both| *both == (0, 1),
    );
    cluster.switch.plug(host, true);
    cluster.wait_until_healthy();
    // If the agent dies, the shim enforces the lease.
    let other = 1 - at;
    cluster.workers[other].kill("-9");
    let dir = cluster.workers[other].dir().join("run/containers");
    let ended = |agent: &Agent| {
        let dirs = std::fs::read_dir(agent.dir().join("run/containers")).unwrap().flatten();
        dirs.filter(|entry| !entry.path().join("exit").exists()).count() == 0
    };
    assert!(
        !ended(&cluster.workers[other]),
        "the container in {} should still be running",
        dir.display()
    );
    until(
        "the task runs on the other worker",
        || {
            let both = (!ended(&cluster.workers[other]), runs(&cluster.workers[at]) == 1);
            assert_ne!(both, (true, true), "the fenced task is running on both workers");
            both
        },
        |both| *both == (false, true),
    );
    must(&cluster, &["stack", "rm", "app"]);
}
