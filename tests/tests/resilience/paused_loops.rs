//! Recovery with `--pause-control-loops`.

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

fn deploy(manager: &Agent, stack: &str, flags: &[&str]) {
    let text = "services:\n  web:\n    image: busybox\n    command: sleep 1000\n    \
                stop_grace_period: 0s\n    deploy: {mode: global}\n";
    let file = manager.file("global.yml", text);
    manager.must(&[&["stack", "deploy", "-f", &file, stack], flags].concat());
}

#[test]
fn paused_manager_removes_a_stack_and_changes_nothing_else() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    deploy(&cluster.managers[0], "faulty", &[]);
    deploy(&cluster.managers[0], "app", &[]);
    let running = cluster.managers[0].running("app");

    cluster.managers[0].kill("-TERM");
    cluster.workers[0].kill("-9");
    cluster.managers[0].set_flags(&["--name", "m1", "--pause-control-loops"]);
    cluster.managers[0].restart();
    let manager = &cluster.managers[0];
    let status = || manager.ctl(&["status"]).stdout;
    until("the pause is shown", status, |status| status.contains("control loops are paused"));

    // The removal ends only after the worker's heartbeats have timed out.
    deploy(manager, "new", &["--detach"]);
    manager.must(&["stack", "rm", "faulty"]);
    assert!(!manager.must(&["service", "ls"]).contains("faulty"));
    assert_eq!(cluster.nodes(manager)["w1"].state, "READY");
    assert_eq!(manager.running("app"), running);
    assert!(manager.running("new").is_empty());

    cluster.managers[0].kill("-TERM");
    cluster.managers[0].set_flags(&["--name", "m1"]);
    cluster.managers[0].restart();
    let manager = &cluster.managers[0];
    until("the deploy continues", || manager.running("new"), |tasks| !tasks.is_empty());
    let status = || manager.must(&["node", "inspect", "m1"]);
    until("the pause has ended", status, |node| !node.contains("control loops are paused"));
}
