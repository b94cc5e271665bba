//! A firewall that blocks the encrypted overlay raises one alert, which ends when it is opened.

use std::time::Duration;

use shoal_tests::{TestCluster, serial_guard, skip, until};

use crate::network::path_check::block_udp;

/// A lower bound of the alert's delay. The rest fits into the polling deadline.
const MIN_ALERT_DELAY: Duration = Duration::from_secs(30);

#[test]
#[ignore = "make acceptance"]
fn blocked_tunnel_raises_one_alert() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let (manager, blocked) = (&cluster.managers[0], &cluster.workers[1]);
    manager.must(&["cluster", "update", "--encryption", "on"]);
    let check = || manager.ctl(&["network", "check", "w2"]);
    until("each path has a handshake", check, |output| {
        output.code == 0 && output.stdout.matches(" ago").count() == 4
    });

    block_udp(blocked);
    let shown = check().stdout;
    assert!(shown.contains("Open UDP port 2378 on w2"), "{shown}");
    std::thread::sleep(MIN_ALERT_DELAY);
    let status = || manager.ctl(&["status"]).stdout;
    until("one alert names the blocked node", status, |status| {
        status.matches("network_path_broken").count() == 1
            && status.contains("w2 cannot exchange container traffic with m1, w1")
    });
    let _ = blocked.host.run("nft", &["delete table ip provider"]);
    until("the alert ends", status, |status| !status.contains("network_path_broken"));
}
