//! Logs outlive their tasks, and are merged by time.

#![allow(clippy::unwrap_used)]

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

const STACK: &str = "services:
  app:
    image: busybox
    volumes: ['d:/d']
    command: sh -c 'if [ -f /d/lock ]; then echo stale lock; else touch /d/lock; echo ROOT CAUSE; fi; exit 1'
    logging: {options: {retention-size: 64k}}
    deploy:
      restart_policy: {delay: 10ms}
      placement: {constraints: [node.role == worker]}
  tick:
    image: busybox
    command: sh -c 'while :; do echo tick; sleep 0.1; done'
    stop_grace_period: 0s
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
volumes: {d: {}}
";

fn log_count(agent: &Agent) -> usize {
    std::fs::read_dir(agent.dir().join("data/logs")).unwrap().count()
}

fn assert_time_order(manager: &Agent) {
    let logs = manager.must(&["stack", "logs", "--raw", "-t", "shop"]);
    assert!(logs.lines().map(|line| line.split(' ').next()).is_sorted(), "{logs}");
}

#[test]
fn first_failure_survives_a_crash_loop_scaling_to_zero_and_an_agent_restart() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &mut cluster.workers[0]);
    manager.must(&["stack", "deploy", "-d", "-f", &manager.file("shop.yml", STACK), "shop"]);
    let app = || manager.must(&["service", "logs", "--raw", "shop_app"]);
    until("the first task is removed", app, |logs| logs.lines().count() > 6);
    assert_time_order(manager);

    manager.must(&["service", "scale", "shop_app=0", "shop_tick=0"]);
    let containers = || manager.must(&["ps", "-aq"]) + &worker.must(&["ps", "-aq"]);
    until("no task is left", containers, String::is_empty);
    until("the size limit applies", app, |logs| logs.lines().count() <= 5);
    worker.kill("-9");
    let all = || manager.ctl(&["stack", "logs", "shop"]);
    until("the missing logs are reported", all, |logs| logs.stderr.contains("w1 is unreachable"));
    worker.restart_worker();
    let logs = until("the worker is back", all, |logs| logs.code == 0).stdout;
    assert!(logs.contains("shop_tick.1 | tick") && logs.contains("shop_tick.2 | tick"), "{logs}");
    assert!(app().starts_with("ROOT CAUSE\nstale lock\n"), "{logs}");
    assert_eq!(manager.must(&["service", "logs", "-n1", "shop_app"]), "shop_app.1 | stale lock\n");
    assert_time_order(manager);

    // A rollback also removes the services that the failed deploy has added.
    manager.must(&["service", "rm", "shop_app"]);
    until(
        "the service is gone",
        || manager.must(&["service", "ls"]),
        |list| !list.contains("_app"),
    );
    assert!(all().stdout.contains("shop_app.1 | ROOT CAUSE"));

    manager.must(&["stack", "rm", "shop"]);
    until("the logs are deleted", || log_count(manager) + log_count(worker), |count| *count == 0);
}
