//! The cluster's record outranks a repository that was forged or emptied.

use std::fs;
use std::process::Command;

use shoal_tests::{Agent, serial_guard, skip};

use super::faults::{repository, wait_for};
use super::volume_backups::{PASSWORD, ctl, deploy, in_volume};

fn restic(location: &str, password: &str, args: &[&str]) -> String {
    let mut restic = Command::new("restic");
    restic.args(["--no-cache", "--repo", location]).args(args).env("RESTIC_PASSWORD", password);
    let output = restic.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Adds a snapshot with other data, the date `time` and the tags of the repository's last snapshot.
fn forge(agent: &Agent, location: &str, password: &str, time: &str) {
    let listed: serde_json::Value =
        serde_json::from_str(&restic(location, password, &["snapshots", "--json"])).unwrap();
    let tags = listed.as_array().unwrap().last().unwrap()["tags"].as_array().unwrap();
    let tags = Vec::from_iter(tags.iter().map(|tag| tag.as_str().unwrap())).join(",");

    // restic names the path /data after the input's file name.
    let mut restic = Command::new("restic");
    restic.args(["--no-cache", "--repo", location, "backup", "--stdin", "--stdin-filename=data"]);
    restic.args(["--tag", &tags, "--time", time]).env("RESTIC_PASSWORD", password);
    let output = restic.stdin(fs::File::open(agent.file("forged", "forged")).unwrap()).output();
    assert!(output.as_ref().unwrap().status.success(), "{output:?}");
}

fn has_alert(agent: &Agent, text: &str) -> bool {
    agent.ctl(&["status"]).stdout.contains(text)
}

#[test]
fn forged_snapshot_is_skipped_and_an_emptied_repository_raises_an_alert() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let parent = repository(&agent);
    let location = format!("{parent}/app_data");
    deploy(&agent, &parent, "stop: false, keep: {last: 2}");
    in_volume(&agent, "echo real >f");
    ctl(&agent, 0, "volume backup app_data");

    forge(&agent, &location, PASSWORD, "2100-05-01 00:00:00");
    ctl(&agent, 0, "volume backup app_data");
    let listed = ctl(&agent, 0, "volume snapshots app_data --format {{.History}}").stdout;
    assert_eq!(listed, "current\ncurrent\nfuture\n");
    let restored = ctl(&agent, 0, "volume restore --force app_data");
    assert!(restored.stderr.contains("skipping the future snapshot"), "{restored:?}");
    assert_eq!(in_volume(&agent, "cat f"), "real\n");
    wait_for("the forgery raises an alert", || has_alert(&agent, "has not recorded"));

    fs::remove_dir_all(&location).unwrap();
    ctl(&agent, 0, "volume backup app_data");
    wait_for("the loss raises an alert", || has_alert(&agent, "has lost backups"));
    assert!(ctl(&agent, 1, "backup check").stdout.contains("emptied or replaced"));
    ctl(&agent, 0, "backup check --acknowledge-loss app_data");
    wait_for("the alert is resolved", || !has_alert(&agent, "has lost backups"));
}

#[test]
#[ignore = "make acceptance"]
fn backups_of_the_cluster_state_are_recorded_too() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    let parent = repository(&agent);
    let location = format!("{parent}/_cluster");
    let key = ctl(&agent, 0, &format!("backup policy set {parent} --keep last=1")).stdout;
    ctl(&agent, 0, "backup run");
    let recovery_key: shoal_proto::volume::recovery_key::RecoveryKey = key.trim().parse().unwrap();
    forge(&agent, &location, &recovery_key.password("_cluster"), "2100-05-01 00:00:00");

    // The forgery has the ID of the real backup, and no state that could be read.
    let spare = Agent::start();
    let key = spare.file("key", &key);
    ctl(&spare, 0, &format!("cluster restore {parent} --recovery-key-file {key}"));
    assert_eq!(ctl(&agent, 0, "backup check").stdout, "_cluster: no damage found\n");

    fs::remove_dir_all(&location).unwrap();
    assert!(ctl(&agent, 1, "backup check").stdout.contains("emptied or replaced"));
    ctl(&agent, 0, "backup run");
    wait_for("the loss raises an alert", || has_alert(&agent, "has lost backups"));
}
