//! Tests clusters whose nodes have different platforms. A node with a forged /proc/cpuinfo stands
//! for an older CPU. The acceptance tests add a real arm64 node.

#![allow(clippy::unwrap_used)]

use std::fs;

use shoal_tests::{TestCluster, serial_guard, skip, until};

#[test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "only amd64 has CPU levels")]
fn tasks_avoid_nodes_that_cannot_run_their_image() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 0);
    let context = cluster.managers[0].dir().join("context");
    fs::create_dir(&context).unwrap();
    let dockerfile =
        "FROM --platform=$BUILDPLATFORM busybox AS base\nFROM scratch\nCOPY --from=base / /\n";
    fs::write(context.join("Dockerfile"), dockerfile).unwrap();
    let deploy = |cluster: &TestCluster, platforms: &str| {
        let text = format!(
            "services:\n  web: {{command: sleep 1000, stop_grace_period: 0s, \
             deploy: {{mode: global}}, build: {{context: context, platforms: [{platforms}]}}}}\n"
        );
        let manager = &cluster.managers[0];
        let file = manager.file("app.yml", &text);
        manager.expect_exit(0, &["stack", "deploy", "-f", &file, "app"]).stderr
    };
    deploy(&cluster, "linux/amd64/v2");
    let first = cluster.managers[0].running("app");

    let mut old = cluster.joining(2, "w1", "worker", &[]);
    old.separate_files();
    let cpuinfo = old.file("cpuinfo", "flags : sse2\n");
    let mounted = old.on_node("mount").args(["--bind", &cpuinfo, "/proc/cpuinfo"]).status();
    assert!(mounted.unwrap().success());
    old.restart_worker();
    cluster.workers.push(old);
    cluster.wait_until_healthy();
    let manager = &cluster.managers[0];
    let list = || manager.must(&["service", "ls"]);
    until("the leader has looked up the running image", list, |text| text.contains("1/1"));
    let messages = deploy(&cluster, "linux/amd64/v2");
    assert!(messages.contains("app_web cannot run on node w1"), "{messages}");
    assert_eq!(manager.running("app"), first);

    let messages = deploy(&cluster, "linux/amd64/v2, linux/amd64");
    assert!(!messages.contains("cannot run"), "{messages}");
    assert_eq!(cluster.tasks_per_node(manager).len(), 2);
    manager.must(&["service", "rollback", "app_web"]);
    assert_eq!(Vec::from_iter(cluster.tasks_per_node(manager).into_keys()), ["m1"]);
}
