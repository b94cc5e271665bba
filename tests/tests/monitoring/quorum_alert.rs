//! A manager that has lost quorum reports that by itself.

use shoal_tests::{HttpReceiver, TestCluster, serial_guard, skip, until};

#[test]
#[ignore = "make acceptance"]
fn manager_without_quorum_reports_the_loss_and_the_recovery() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(2, 0);
    let hook = HttpReceiver::default();
    hook.listen(&cluster.managers[0].host, 9000);
    cluster.managers[0].must(&["notify", "add", "ops", "http://127.0.0.1:9000/hook"]);
    let expect_once = |text: &str| {
        let count = || hook.requests("/hook").iter().filter(|r| r.body.contains(text)).count();
        until(text, count, |count| *count == 1);
    };

    cluster.managers[1].kill("-9");
    expect_once("CRITICAL: node m1 has lost quorum");
    let status = cluster.managers[0].expect_exit(1, &["status"]).stdout;
    assert!(status.contains("1/2 reachable, no leader") && status.contains("quorum_lost"));
    cluster.managers[1].restart();
    expect_once("RESOLVED: node m1 has lost quorum");
}
