//! A new recovery key locks the old one out, while earlier backups stay restorable until they expire.

use std::fs;
use std::process::Command;

use shoal_tests::{Agent, Output, serial_guard, skip, until};

use super::volume_backups::{assert_fails, ctl, in_volume};

const STACK: &str = "services: {db: {image: busybox, command: sleep 1000, stop_grace_period: 0s, \
    volumes: ['data:/data']}}\nvolumes: {data: {}}";

/// Returns the IDs of the snapshots in a repository.
fn snapshots(repository: &str) -> Vec<String> {
    let files = fs::read_dir(format!("{repository}/snapshots")).into_iter().flatten();
    files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
}

/// Returns the repository that the volume is backed up to, and its password.
pub(super) fn volume_repository(agent: &Agent, volume: &str) -> (String, String) {
    let shown = ctl(agent, 0, &format!("backup key --volume {volume}"));
    let location = shown.stderr.lines().find_map(|line| line.strip_prefix("Repository: "));
    (location.unwrap().to_owned(), shown.stdout.trim().to_owned())
}

/// Returns the output of `restic cat masterkey`.
fn master_key(repository: &str, password: &str) -> Output {
    let mut restic = Command::new("restic");
    restic.env("RESTIC_REPOSITORY", repository).env("RESTIC_PASSWORD", password);
    Output::of(restic.args(["--no-cache", "--no-lock", "cat", "masterkey"]))
}

/// Waits until the volume's `repository` and the cluster state next to it have a snapshot.
fn await_first_backup(repository: &str) {
    let state = repository.replace("_volumes/app_data", "_cluster");
    until("the first backup is complete", || snapshots(&state), |ids| !ids.is_empty());
}

#[test]
fn new_key_opens_all_backups_and_the_old_key_no_later_one() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", STACK), "app"]);
    in_volume(&agent, "echo before >file");
    let location = agent.dir().join("backups").display().to_string();
    fs::create_dir(&location).unwrap();

    let set = format!("backup policy set {location} --schedule @yearly --keep last=2");
    let old_key = agent.file("old-key", &ctl(&agent, 0, &set).stdout);
    let (old_repository, old_password) = volume_repository(&agent, "app_data");
    await_first_backup(&old_repository);
    let status = || agent.ctl(&["status"]).stdout;
    until("the run has ended", status, |status| status.contains("last complete backup"));
    let before_rotation = agent.host.run("date", &["-u", "+%FT%TZ"]);

    in_volume(&agent, "echo after >file");
    let new_key = ctl(&agent, 0, "backup policy set --rotate-key").stdout;
    let (repository, password) = volume_repository(&agent, "app_data");
    await_first_backup(&repository);
    assert_ne!(master_key(&repository, &old_password).code, 0);
    assert_ne!(
        master_key(&repository, &password).stdout,
        master_key(&old_repository, &old_password).stdout
    );
    assert_fails(&agent, &format!("backup policy set --recovery-key-file {old_key}"), "replaced");

    // An empty host needs only the new key, even for a backup of the old one.
    let spare = Agent::start();
    let key_file = spare.file("key", &new_key);
    let at = before_rotation.trim();
    ctl(&spare, 0, &format!("cluster restore {location} --recovery-key-file {key_file} --at {at}"));
    assert_eq!(ctl(&spare, 0, "backup key").stdout, new_key);
    drop(spare);

    let earlier = snapshots(&old_repository).remove(0);
    ctl(&agent, 0, &format!("volume restore app_data {earlier} --force"));
    assert_eq!(in_volume(&agent, "cat file").trim(), "before");

    // A volume's snapshot expires one run after the backup that names it.
    ctl(&agent, 0, "backup run");
    ctl(&agent, 0, "backup run");
    assert!(snapshots(&old_repository).is_empty());
    assert!(snapshots(&format!("{location}/_cluster")).is_empty());
    assert!(!agent.ctl(&["alerts"]).stdout.contains("backup_"));
}
