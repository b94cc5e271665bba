//! Tests `ctl network check`.

#![allow(clippy::unwrap_used)]

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

/// Waits until the FROM, TO, STATUS and MTU columns are as expected. Returns the whole output.
fn wait_for_paths(manager: &Agent, code: i32, expected: [&str; 2]) -> String {
    let columns = |line: &str| {
        let cells: Vec<&str> = line.split_whitespace().collect();
        [0, 1, 2, 4].map(|index| cells.get(index).copied().unwrap_or_default()).join(" ")
    };
    let output = until(
        "the check shows the expected paths",
        || manager.ctl(&["network", "check"]),
        |output| {
            output.code == code && output.stdout.lines().skip(1).take(2).map(columns).eq(expected)
        },
    );
    output.stdout
}

/// Drops inbound UDP, as a cloud provider's firewall does by default.
pub(crate) fn block_udp(agent: &Agent) {
    let chain =
        "chain inbound { type filter hook prerouting priority -500; meta l4proto udp drop; }";
    let _ = agent.host.run("nft", &[&format!("table ip provider {{ {chain}; }}")]);
}

#[test]
fn check_measures_paths_and_names_the_blocked_port() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let manager = &cluster.managers[0];
    manager.must(&["cluster", "update", "--encryption", "off"]);
    cluster.switch.limit_path_mtu([1, 2], 1400);
    wait_for_paths(manager, 0, ["m1 w1 ok 1350", "w1 m1 ok 1350"]);
    block_udp(&cluster.workers[0]);
    let shown = wait_for_paths(manager, 1, ["m1 w1 blocked -", "w1 m1 ok -"]);
    assert!(shown.contains("Open UDP port 2377 on w1"), "{shown}");
}
