//! Retention and `latest` respect the history of a volume's data.

use std::fs;

use shoal_tests::{Agent, serial_guard, skip, until};

use super::volume_backups::{assert_fails, ctl, deploy, in_volume};

#[test]
fn backup_of_a_reset_volume_keeps_the_last_good_snapshot() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let repository = agent.dir().join("backups").display().to_string();
    fs::create_dir(&repository).unwrap();
    deploy(&agent, &repository, "stop: false, keep: {daily: 7, weekly: 4}");
    in_volume(&agent, "echo good >f");
    let good = ctl(&agent, 0, "volume backup app_data").stdout;
    ctl(&agent, 0, "volume reset --force app_data");
    let list = || agent.ctl(&["exec", "app_db", "ls", "/data"]);
    until("the volume is empty", list, |done| done.code == 0 && done.stdout.is_empty());
    ctl(&agent, 0, "volume backup app_data");

    let listed = ctl(&agent, 0, "volume snapshots app_data --format {{.Size}},{{.History}}").stdout;
    assert!(listed.starts_with("5B,replaced") && listed.ends_with("\n0B,current\n"), "{listed}");
    assert_fails(&agent, "volume restore --force app_data", good.trim());
}
