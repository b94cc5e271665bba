//! `ctl node check` and `agent --check`. Failing checks wait for timeouts, so their tests are in
//! `host_problems`.

use std::process::Command;

use shoal_tests::{Agent, Output, TestCluster, binary, serial_guard, skip, until};

#[test]
fn check_connects_containers_on_every_node_without_an_image() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    let all = manager.ctl(&["node", "check"]);
    assert_eq!(all.stdout.matches("container  ok").count(), 2, "{all:?}");
    // The test machine may have a nearly full disk.
    assert_eq!(all.code != 0, all.stdout.contains("disk       warning"), "{all:?}");

    let own = worker.ctl(&["node", "check", "--format", "json"]).stdout;
    let own: serde_json::Value = serde_json::from_str(&own).unwrap();
    assert_eq!(own["nodes"].as_array().unwrap().len(), 1, "{own}");
    manager.expect_exit(1, &["node", "check", "unknown"]);
    let interfaces = || worker.host.run("ip", &["-o", "link", "show", "type", "veth"]);
    until("the interfaces are removed", interfaces, |list| !list.contains(": sh"));
}

#[test]
fn agent_checks_a_host_without_changing_it() {
    if skip() {
        return;
    }
    let agent = Agent::prepare();
    let state = || {
        let files = agent.host.run("find", &[agent.dir().to_str().unwrap()]);
        (files, agent.host.leftovers(), agent.host.run("cat", &["/proc/sys/net/ipv4/ip_forward"]))
    };
    let mut command = agent.command();
    let before = state();
    let checked = Output::of(command.arg("--check"));
    assert!(checked.code == 0 && checked.stdout.contains("container  ok"), "{checked:?}");
    assert_eq!(state(), before);
}

#[test]
fn unprivileged_system_container_is_refused_with_the_true_reason() {
    if skip() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    for flags in [&["--check"][..], &[]] {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "--mount"]).arg(binary("agent")).args(flags);
        command.arg("--data-dir").arg(dir.path().join("data"));
        let refused = Output::of(command.arg("--run-dir").arg(dir.path().join("run")));
        assert!(refused.code == 1 && refused.stderr.contains("unprivileged LXC"), "{refused:?}");
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
    // The package must remain removable.
    let mut removal = Command::new("unshare");
    removal.arg("--map-root-user").arg(binary("agent")).args(["--end-containers", "--data-dir"]);
    assert_eq!(Output::of(removal.arg(dir.path())).code, 0);
}
