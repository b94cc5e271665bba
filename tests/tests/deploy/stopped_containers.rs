//! A manually stopped container of a stack stays stopped through cluster operations and faults.

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use crate::docker_api::stack_containers::{SHOP, await_starts, docker, state};

const OTHERS: &str = r#"
  sidecar: {image: busybox, command: sleep 600, stop_grace_period: 0s, network_mode: "service:db"}
  crasher: {image: busybox, command: "false", restart: always}
"#;

fn await_stopped(manager: &Agent, service: &str) {
    let tasks = || manager.ctl(&["service", "ps", "-f", "desired-state=running", service]).stdout;
    until("the task is reported as stopped", tasks, |tasks| tasks.contains("Stopped"));
}

#[test]
#[ignore = "make acceptance"]
fn stack_containers_restart_pause_and_stay_stopped_after_a_reboot() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    let file = agent.file("compose.yml", &format!("{SHOP}{OTHERS}"));
    agent.must(&["stack", "deploy", "--detach", "-f", &file, "shop"]);
    let tasks = || agent.must(&["service", "ps", "shop_crasher"]);
    until("the restart is delayed", tasks, |tasks| tasks.contains(" failures"));
    docker(&agent, "stop shop-crasher-1");
    await_stopped(&agent, "shop_crasher");

    await_starts(&agent, 1);
    let id = docker(&agent, "ps -q -f name=mydb");
    let netns = |name| agent.ctl(&["exec", name, "readlink", "/proc/1/ns/net"]).stdout;
    until("the sidecar runs", || netns("sidecar"), |own| !own.is_empty());
    agent.must(&["restart", "db"]);
    await_starts(&agent, 2);
    until("the sidecar has followed", || netns("sidecar"), |own| *own == netns("db"));

    docker(&agent, "pause mydb");
    agent.kill("-9");
    agent.restart();
    assert_eq!(state(&agent, "mydb"), "paused");
    docker(&agent, "commit mydb copy");
    assert_eq!(state(&agent, "mydb"), "paused");
    docker(&agent, "unpause mydb");
    assert_eq!(state(&agent, "mydb"), "running");
    docker(&agent, "stop mydb");
    docker(&agent, "system prune -af --volumes");
    agent.reboot();
    await_stopped(&agent, "shop_db");
    assert_eq!(state(&agent, "mydb"), "exited");

    // The backup replaces the task, but a script can still start the ID that it has stopped.
    agent.must(&["secret", "create", "restic", &agent.file("password", "secret")]);
    std::fs::create_dir(agent.dir().join("backups")).unwrap();
    let repository = format!("--repository={}", agent.dir().join("backups").display());
    agent.must(&[
        "volume",
        "backup",
        "shop_data",
        "--stop",
        &repository,
        "--password-secret=restic",
    ]);
    await_stopped(&agent, "shop_db");
    docker(&agent, &format!("start {id}"));
    await_starts(&agent, 3);
    until("the sidecar runs", || state(&agent, "shop-sidecar-1"), |state| state == "running");
}

#[test]
#[ignore = "make acceptance"]
fn stopped_container_moves_with_its_volume_and_starts_without_managers() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    cluster.agents().iter().for_each(|agent| agent.import_busybox());
    let (manager, worker) = (&mut cluster.managers[0], &cluster.workers[0]);
    manager.must(&["node", "update", "--availability", "pause", "w1"]);
    manager.must(&["stack", "deploy", "-f", &manager.file("compose.yml", SHOP), "shop"]);
    manager.must(&["node", "update", "--availability", "active", "w1"]);
    await_starts(manager, 1);
    manager.must(&["stop", "mydb"]);
    await_stopped(manager, "shop_db");

    manager.must(&["volume", "move", "shop_data", "--to", "w1"]);
    until("the container has moved", || state(worker, "mydb"), |state| state == "exited");
    until("the old node has released the name", || state(manager, "mydb"), String::is_empty);

    manager.kill("-9");
    docker(worker, "start mydb");
    await_starts(worker, 2);
    docker(worker, "stop mydb");
    manager.restart();
    await_stopped(manager, "shop_db");
    manager.must(&["stack", "start", "shop"]);
    await_starts(worker, 3);
}
