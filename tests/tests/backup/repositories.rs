//! Repositories that several clusters share, that a manual backup used, or that are faulty.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use shoal_tests::{Agent, serial_guard, skip, timeout_multiplier};

use super::faults::{entries, repository, wait_for};
use super::volume_backups::{PASSWORD, assert_fails, ctl, deploy, in_volume};

fn start() -> Agent {
    let agent = Agent::start();
    agent.import_busybox();
    agent
}

/// Backs up `text` in the file `f`, and returns the snapshot's ID.
fn save(agent: &Agent, text: &str, options: &str) -> String {
    in_volume(agent, &format!("echo {text} >f"));
    ctl(agent, 0, format!("volume backup app_data {options}").trim()).stdout.trim().to_owned()
}

fn ids(agent: &Agent) -> Vec<String> {
    ctl(agent, 0, "volume snapshots -q app_data").stdout.lines().map(str::to_owned).collect()
}

/// Damages the largest pack of a restic repository. A second call repairs it.
fn flip_a_bit(repository: &str) {
    let packs = entries(format!("{repository}/data")).flat_map(entries);
    let pack = packs.max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[1000] ^= 1;
    fs::write(&pack, bytes).unwrap();
}

#[test]
#[ignore = "make acceptance"]
fn damaged_or_missing_repository_of_the_state_raises_alerts() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let repository = repository(&agent);
    let await_alert = |text| wait_for(text, || agent.ctl(&["status"]).stdout.contains(text));
    ctl(&agent, 0, &format!("backup policy set {repository}"));
    ctl(&agent, 0, "backup run");
    flip_a_bit(&format!("{repository}/_cluster"));
    ctl(&agent, 1, "backup check");
    await_alert("has damaged backups");
    fs::remove_dir_all(&repository).unwrap();
    ctl(&agent, 1, "backup run");
    await_alert("was not backed up completely");
}

#[test]
#[ignore = "make acceptance"]
fn second_cluster_neither_expires_nor_supersedes_snapshots() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let (production, spare) = (start(), start());
    let repository = repository(&production);
    for agent in [&production, &spare] {
        deploy(agent, &repository, "stop: false, keep: {last: 1}");
    }
    let original = save(&production, "production", "");
    let first = save(&spare, "drill", "");
    let second = ctl(&spare, 0, "volume backup app_data");
    assert!(
        second.stderr.contains(&format!("expired snapshots of app_data: {first}\n")),
        "{second:?}"
    );
    let second = second.stdout.trim();

    // The retention command of Shoal 0.1.
    let mut restic = Command::new("restic");
    restic.args(["--no-cache", "--repo", &format!("{repository}/app_data"), "forget"]);
    restic.args(["--host=shoal", "--group-by=host", "--keep-last=1"]);
    assert!(restic.env("RESTIC_PASSWORD", PASSWORD).status().unwrap().success());
    assert_eq!(ids(&production), [original.as_str(), second]);

    assert_fails(&production, "volume restore app_data --as check", "ambiguous");
    assert_fails(&production, &format!("backup forget app_data {second}"), "--force");
    ctl(&production, 0, &format!("backup forget -f --history app_data {second}"));
    assert!(ctl(&production, 0, "volume restore app_data --as check").stdout.contains(&original));
}

#[test]
#[ignore = "make acceptance"]
fn manual_backup_is_found_with_and_without_a_policy() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let file = "services: {db: {image: busybox, command: sleep 1000, stop_grace_period: 0s, \
                volumes: ['data:/data']}}\nvolumes: {data: {}}";
    agent.must(&["stack", "deploy", "-f", &agent.file("plain.yml", file), "app"]);
    agent.must(&["secret", "create", "manual", &agent.file("manual", "other")]);
    let elsewhere = agent.dir().join("elsewhere").display().to_string();
    fs::create_dir(&elsewhere).unwrap();
    let manual =
        save(&agent, "manual", &format!("--repository {elsewhere} --password-secret manual"));
    assert!(ctl(&agent, 0, "volume snapshots app_data").stdout.contains(&elsewhere));
    assert!(ctl(&agent, 0, "volume restore -f app_data").stdout.contains(&manual));

    deploy(&agent, &repository(&agent), "stop: false");
    let usual = save(&agent, "usual", "");
    assert_eq!(ids(&agent), [manual.clone(), usual]);
    for (snapshot, text) in [(manual.as_str(), "manual\n"), ("latest", "usual\n")] {
        ctl(&agent, 0, &format!("volume restore -f app_data {snapshot}"));
        assert_eq!(in_volume(&agent, "cat f"), text);
    }
}

#[test]
#[ignore = "make acceptance"]
fn scheduled_check_raises_an_alert_until_the_damage_is_repaired() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let repository = repository(&agent);
    deploy(&agent, &repository, "stop: false, check_schedule: '* * * * *'");
    in_volume(&agent, "head -c 100000 /dev/urandom >large");
    save(&agent, "saved", "");
    let flip = || flip_a_bit(&format!("{repository}/app_data"));
    let has_alert = || agent.ctl(&["status"]).stdout.contains("has damaged backups");
    flip();
    wait_for("the alert is raised", has_alert);
    assert!(ctl(&agent, 1, "backup check").stdout.starts_with("app_data: damaged"));
    flip();
    assert_eq!(ctl(&agent, 0, "backup check").stdout, "app_data: no damage found\n");
    wait_for("the alert is resolved", || !has_alert());
}

#[test]
#[ignore = "make acceptance"]
fn stalled_repository_fails_within_two_minutes_and_stops_nothing() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let repository = repository(&agent);
    deploy(&agent, &repository, "stop: true");
    save(&agent, "saved", "");
    // Opening a FIFO blocks, like opening a file on a network mount that hangs.
    for pack in Vec::from_iter(entries(format!("{repository}/app_data/data")).flat_map(entries)) {
        fs::remove_file(&pack).unwrap();
        assert!(Command::new("mkfifo").arg(pack).status().unwrap().success());
    }
    in_volume(&agent, "true");
    let tasks = agent.running("app");
    let silent = agent.host.listen(0);
    let keys = agent.file("s3", "AWS_ACCESS_KEY_ID=key-id\nAWS_SECRET_ACCESS_KEY=key-value");
    agent.must(&["secret", "create", "s3", &keys]);
    let backup = format!(
        "volume backup app_data --repository s3:http://{}/bucket --password-secret app_key \
         --credentials-secret s3",
        silent.local_addr().unwrap()
    );
    let start = Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| assert_fails(&agent, "volume restore app_data --as other", "no response"));
        assert_fails(&agent, &backup, "no response");
    });
    assert!(start.elapsed() < Duration::from_secs(120) * timeout_multiplier());
    assert_eq!(agent.running("app"), tasks);
}
