//! A new manager restores the file that `ctl cluster backup` wrote.

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use crate::cluster::managers::{manager_status, write};

/// Backs up a cluster that has no key yet, checks that the file shows no secret, and returns its key.
fn save_encrypted(manager: &Agent, file: &str) -> String {
    manager.must(&["secret", "create", "password", &manager.file("password", "hunter2")]);
    let unattended = manager.expect_exit(1, &["cluster", "backup", file]);
    assert!(unattended.stderr.contains("ctl backup key"), "{unattended:?}");
    assert!(!std::fs::exists(file).unwrap());

    let key = manager.back_up_cluster(file);
    let content = std::fs::read(file).unwrap();
    for secret in ["hunter2", "PRIVATE KEY", &key] {
        assert!(!String::from_utf8_lossy(&content).contains(secret), "{secret}");
    }
    key
}

#[test]
fn restores_backup_on_another_host() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    cluster.deploy(&cluster.managers[0], 2);
    assert!(write(&cluster.managers[0], "kept"));
    let file = cluster.managers[0].dir().join("backup");
    let file = file.to_str().unwrap().to_owned();
    let key = save_encrypted(&cluster.managers[0], &file);
    let before = cluster.managers[0].must(&["cluster", "join-token", "-q"]);
    // Replace the lost host with a new host at the same address.
    let copy = tempfile::NamedTempFile::new().unwrap();
    std::fs::copy(&file, copy.path()).unwrap();
    let garbage = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(garbage.path(), "garbage").unwrap();
    cluster.managers[0].kill("-9");
    drop(cluster.managers.remove(0));
    for (file, problem) in [(&garbage, "not a cluster backup"), (&copy, "SHOAL_RECOVERY_KEY")] {
        let flags = ["--restore", file.path().to_str().unwrap()];
        let refused = Agent::on(cluster.switch.host(1), &flags);
        let output = refused.command().output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(problem), "{output:?}");
    }
    let host = cluster.switch.host(1);
    host.announce();
    let flags = ["--name", "m2", "--restore", copy.path().to_str().unwrap()];
    let mut restored = Agent::on(host, &flags);
    restored.set_environment(&[("SHOAL_RECOVERY_KEY", &key)]);
    restored.restart();
    restored.import_busybox();
    let node = restored.must(&["node", "inspect", "--format", "api", "m1"]);
    assert!(node.contains("kept"));
    assert_eq!(
        restored.must(&["cluster", "join-token", "-q"]),
        before,
        "the root CA should be unchanged"
    );
    // The existing worker reconnects automatically and keeps its tasks.
    until(
        "the worker reconnects and all tasks are running",
        || cluster.tasks_per_node(&restored),
        |placement| placement.values().sum::<usize>() == 2 && !placement.contains_key("m1"),
    );
    restored.must(&["node", "rm", "--force", "m1"]);
    restored.must(&["stack", "rm", "app"]);

    // The flag applies at the first start after a restore, and only once.
    for role in ["worker", "manager"] {
        let promoted = restored.ctl(&["node", "promote", "w1"]);
        assert!(promoted.code == 0 && promoted.stderr.contains("two managers"), "{promoted:#?}");
        let status = || manager_status(&cluster, &restored, "w1");
        until("w1 is a reachable manager", status, |status| status == "REACHABLE");
        assert!(restored.ctl(&["status"]).stdout.contains("two managers"));

        restored.kill("-9");
        restored.set_flags(&["--name", "m2", "--force-new-cluster"]);
        restored.restart();
        let w1 = || restored.ctl(&["node", "ls", "-f", "name=w1", "--format", "{{.Role}}"]).stdout;
        // Either manager may win the election after the restart.
        let has_role = |found: &String| found.trim().replace("leader", "manager") == role;
        until(&format!("w1 is a {role}"), w1, has_role);
        if role == "worker" {
            let list = || cluster.workers[0].ctl(&["node", "ls"]).stderr;
            until("w1 steps down", list, |stderr| stderr.contains("this node is a worker"));
            let nodes = || cluster.nodes(&restored);
            until("w1 is ready", nodes, |nodes| nodes["w1"].state == "READY");
        }
    }
    assert_eq!(restored.must(&["cluster", "join-token", "-q"]), before);
    cluster.managers.push(restored);
}

/// Number of updates that pushes a slot's first task out of the task history.
const BEYOND_HISTORY: usize = 7;

#[test]
#[ignore = "make acceptance"]
fn anonymous_volumes_survive_restore_without_their_tasks() {
    volumes_outlast_a_restore(BEYOND_HISTORY);
}

#[test]
fn anonymous_volumes_survive_restore_with_only_creating_task() {
    volumes_outlast_a_restore(0);
}

fn volumes_outlast_a_restore(updates_before: usize) {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    let create = |name: &str| {
        let create = ["service", "create", "-q", "--name", name, "--stop-grace-period", "0s"];
        let rest = ["--constraint", "node.role==worker", "--mount", "dst=/data", "busybox"];
        manager.must(&[&create[..], &rest, &["sleep", "1000"]].concat());
        worker.must(&["exec", name, "sh", "-c", &format!("echo {name} >/data/file")]);
    };
    let update = |times| {
        let update = ["service", "update", "-q", "--force", "--update-monitor", "0s", "known"];
        (0..times).for_each(|_| drop(manager.must(&update)));
    };
    create("known");
    update(updates_before);
    let backup = tempfile::tempdir().unwrap();
    let file = backup.path().join("backup").display().to_string();
    let key = manager.back_up_cluster(&file);
    update(BEYOND_HISTORY);
    create("later");
    let newest = worker.must(&["ps", "-q"]);
    cluster.managers[0].kill("-9");
    drop(cluster.managers.remove(0));
    // Without a manager, the task is not replaced.
    cluster.workers[0].must(&["kill", "later"]);
    let host = cluster.switch.host(1);
    host.announce();
    let mut restored =
        Agent::on(host, &["--name", "m2", "--restore", &file, "--recovery-key", &key]);
    restored.restart();
    let worker = &cluster.workers[0];
    let is_backups = |ids: &String| ids.lines().count() == 1 && !newest.contains(ids.trim());
    until("the backup's task runs", || worker.must(&["ps", "-q"]), is_backups);
    let read = || worker.ctl(&["exec", "known", "cat", "/data/file"]).stdout;
    until("the task has its slot's volume", read, |text| text == "known\n");
    restored.must(&["service", "rm", "known"]);
    let unused = || worker.must(&["volume", "ls", "-q", "-f", "dangling=true"]);
    let kept = until("both volumes are unused", unused, |all| all.lines().count() == 2);
    let read_volume = |name: &str| {
        let mount = format!("{name}:/data");
        worker.must(&["run", "--rm", "-v", &mount, "busybox", "cat", "/data/file"])
    };
    let mut contents: Vec<String> = kept.lines().map(read_volume).collect();
    contents.sort();
    assert_eq!(contents, ["known\n", "later\n"]);
    cluster.managers.push(restored);
}
