//! One policy covers the cluster state and a project directory that a remote deployer uploaded.

use std::fs;
use std::process::Command;

use shoal_tests::{TestCluster, serial_guard, skip, until};

use super::volume_backups::{assert_fails, ctl};
use crate::access::deployer::TokenUser;

#[test]
fn one_policy_covers_a_remote_project_directory_and_keeps_its_key() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let agent = &cluster.managers[0];
    agent.import_busybox();
    let token = agent.create_token("ci", &["--role", "deployer", "--stack", "t"]);
    let ci = TokenUser { agent, token };
    let deploy = |settings: &str| {
        let text = format!(
            "services: {{db: {{image: busybox, command: sleep 600, stop_grace_period: 0s, \
             volumes: [/anonymous, {{type: bind, source: ./up, target: /d, {settings}}}]}}}}"
        );
        format!("stack deploy -c {} t", agent.file("t.yml", &text))
    };
    let repository = agent.dir().join("backups").display().to_string();
    fs::create_dir(agent.dir().join("up")).unwrap();
    let _ = agent.file("up/photo", "pixels");
    ci.must(&deploy(""));
    let status = || ctl(agent, 0, "status").stdout;
    assert!(status().contains("not covered by backups: volume t_project-up"), "{}", status());

    assert_fails(agent, &format!("backup policy set {repository}"), "does not exist");
    fs::create_dir(&repository).unwrap();
    let key = ctl(agent, 0, &format!("backup policy set {repository}")).stdout;
    until("the volume is covered", status, |status| status.contains("images and 1 volume to"));
    ci.is_denied(&deploy("x-shoal-backup: false"), &format!("backup={repository}"));
    assert_ne!(ci.run("backup key").code, 0);

    let count =
        || fs::read_dir(format!("{repository}/_cluster/snapshots")).map_or(0, Iterator::count);
    until("the first backup has saved the cluster state", count, |count| *count > 0);
    let shown = ["backup policy show --format json", "events --since 1h --until 0s"];
    let shown = shown.map(|line| ctl(agent, 0, line).stdout).concat() + &agent.log();
    assert!(!shown.contains(key.trim()));

    ctl(agent, 0, "backup policy rm --force");
    assert_eq!(ctl(agent, 0, "backup key").stdout, key);
    let password = ctl(agent, 0, "backup key --volume t_project-up").stdout;
    let mut restic = Command::new("restic");
    restic.env("RESTIC_REPOSITORY", format!("{repository}/_volumes/t_project-up"));
    restic.env("RESTIC_PASSWORD", password.trim());
    let read = restic.args(["--no-cache", "--no-lock", "dump", "latest", "/data/photo"]).output();
    assert_eq!(read.unwrap().stdout, b"pixels");

    // A derived password is not stretched. At full speed, restic chooses several times this cost.
    let key_file = fs::read_dir(format!("{repository}/_cluster/keys")).unwrap().next().unwrap();
    let scrypt: serde_json::Value =
        serde_json::from_slice(&fs::read(key_file.unwrap().path()).unwrap()).unwrap();
    let cost = scrypt["N"].as_u64().unwrap() * scrypt["p"].as_u64().unwrap();
    assert!(cost <= 1 << 16, "{scrypt}");

    let again = ctl(agent, 0, "backup policy set");
    assert!(again.stdout.is_empty() && again.stderr.contains("Keep:        all"), "{again:?}");
    let foreign = format!("{repository}/_volumes");
    fs::rename(format!("{foreign}/t_project-up"), format!("{foreign}/_cluster")).unwrap();
    assert_fails(agent, &format!("backup policy set {foreign}"), "another recovery key");
}
