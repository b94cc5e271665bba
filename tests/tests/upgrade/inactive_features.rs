//! Logins and new settings in a cluster that still has nodes of protocol version 9.

use std::path::PathBuf;

use shoal_tests::{API_FLAGS, Agent, TestCluster, binary, serial_guard, until};

use super::must;
use crate::public_api::sessions::Browser;

fn upgrade(agent: &mut Agent) {
    agent.kill("-TERM");
    agent.set_program(binary("agent"));
    agent.restart_worker();
}

#[test]
#[ignore = "make test-upgrade"]
fn logins_work_and_settings_are_refused_among_old_nodes() {
    let _turn = serial_guard();
    let old = PathBuf::from(std::env::var_os("SHOAL_UPGRADE_FROM").expect("run make test-upgrade"));
    let mut cluster =
        TestCluster::start_prepared(2, 1, API_FLAGS, |agent| agent.set_program(old.join("agent")));
    let status = cluster.managers[0].ctl(&["status"]).stdout;
    assert!(status.contains("(protocol "), "{status}");
    if !status.contains("(protocol 9)") {
        return shoal_prereq::skip("the old nodes already have these features");
    }
    let client = cluster.switch.host(9);
    let token = cluster.managers[0].create_token("ann", &["--role", "viewer"]);
    let old_cookie = Browser::log_in(&client, &cluster.managers[1], &token).unwrap();
    let block = ["cluster", "update", "--cloud-metadata", "block"];
    let notify = ["notify", "add", "ops", "http://127.0.0.1:9", "--include-output"];

    upgrade(&mut cluster.managers[1]);
    cluster.wait_until_healthy();
    let new = &cluster.managers[1];
    old_cookie.expect_rejected(new);
    let session = Browser::log_in(&client, new, &token).unwrap();
    session.expect_accepted(new);
    assert_eq!(session.log_out(new), "204");
    session.expect_rejected(new);
    new.expect_exit(1, &block);
    new.expect_exit(1, &notify);

    upgrade(&mut cluster.managers[0]);
    let new = &cluster.managers[1];
    until("the managers are upgraded", || new.ctl(&notify), |output| output.code == 0);
    assert!(new.expect_exit(1, &block).stderr.contains("ignore the setting: w1"));
    must(new, "node rm --force w1");
    new.must(&block);
    let mut late = cluster.joining(8, "late", "worker", &[]);
    late.set_program(old.join("agent"));
    late.spawn_again();
    until("the join is refused", || late.log(), |log| log.contains("blocks cloud metadata"));
}
