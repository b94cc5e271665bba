//! A backup or restore that fails or is interrupted leaves the service on exactly one current copy.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use shoal_tests::{Agent, TestCluster, binary, serial_guard, skip, timeout_multiplier, until};

use super::volume_backups::{PASSWORD, assert_fails, ctl, deploy, helper_of, in_volume};

pub(super) fn repository(agent: &Agent) -> String {
    let dir = agent.dir().join("backups");
    fs::create_dir(&dir).unwrap();
    dir.display().to_string()
}

pub(super) fn entries(dir: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Polls for longer than [`until`], because the condition needs several runs of restic.
pub(super) fn wait_for(what: &str, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(150) * timeout_multiplier();
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        std::thread::sleep(Duration::from_secs(1));
    }
}

pub(super) fn signal(process: &Path, signal: &str) {
    Command::new("kill").arg(signal).arg(process.file_name().unwrap()).status().unwrap();
}

#[test]
#[ignore = "make acceptance"]
fn failures_leave_the_service_running_on_its_data() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.limit_data("200m");
    agent.restart();
    agent.import_busybox();
    let repository = repository(&agent);
    deploy(&agent, &repository, "stop: true");
    in_volume(&agent, "head -c 30000000 /dev/urandom >large");
    ctl(&agent, 0, "volume backup app_data");
    in_volume(&agent, "echo current >state");
    let running = || agent.running("app");
    let tasks = until("the task is running", running, |tasks| tasks.len() == 1);
    let restore = "volume restore -f app_data";

    agent.must(&["secret", "create", "wrong", &agent.file("wrong", "wrong")]);
    agent.must(&[
        "secret",
        "create",
        "s3",
        &agent.file("s3", "AWS_ACCESS_KEY_ID=key-id\nAWS_SECRET_ACCESS_KEY=key-value"),
    ]);
    let wrong = format!("--repository {repository} --password-secret wrong");
    let unreachable = "--repository s3:http://127.0.0.1:1/bucket --password-secret app_key --credentials-secret s3";
    for command in ["volume backup app_data", restore] {
        assert_fails(&agent, &format!("{command} {wrong}"), "wrong password");
        assert_fails(&agent, &format!("{command} {unreachable}"), "127.0.0.1:1");
    }
    assert_fails(&agent, &format!("{restore} 0123456789"), "0 snapshots match");

    // Otherwise, the restore would make room by deleting the local copy that the backup has left.
    ctl(&agent, 0, "system prune -f");
    let filler = agent.dir().join("data/filler");
    let disk = rustix::fs::statvfs(agent.dir().join("data")).unwrap();
    fs::write(&filler, vec![1; (disk.f_bavail * disk.f_frsize) as usize - (25 << 20)]).unwrap();
    assert_fails(&agent, restore, "no space left");
    fs::remove_file(filler).unwrap();

    let packs = entries(format!("{repository}/app_data/data")).flat_map(entries);
    let largest = packs.max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&largest).unwrap();
    bytes[1000] ^= 1;
    fs::write(largest, bytes).unwrap();
    assert_fails(&agent, restore, "ciphertext verification failed");

    assert_eq!((running(), in_volume(&agent, "cat state")), (tasks, "current\n".to_owned()));
    until(
        "temporary files are deleted",
        || entries(agent.dir().join("data/backup")).count(),
        |count| *count == 0,
    );
}

#[test]
#[ignore = "make acceptance"]
fn scheduled_backup_removes_stale_locks_and_old_snapshots() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let repository = repository(&agent);
    deploy(&agent, &repository, "stop: false");
    in_volume(&agent, "echo first >state");
    let first = ctl(&agent, 0, "volume backup app_data").stdout;

    let mut restic = Command::new("restic");
    restic.args(["--no-cache", "--repo", &format!("{repository}/app_data"), "backup", "--stdin"]);
    let mut restic = restic.env("RESTIC_PASSWORD", PASSWORD).stdin(Stdio::piped()).spawn().unwrap();
    // A lock has a longer name while it is being written.
    let locks = || {
        entries(format!("{repository}/app_data/locks"))
            .filter(|lock| lock.file_name().unwrap().len() == 64)
            .count()
    };
    until("the repository is locked", locks, |count| *count == 1);
    restic.kill().unwrap();
    restic.wait().unwrap();

    deploy(&agent, &repository, "stop: false, schedule: '* * * * *', keep: {last: 1}");
    wait_for("the first snapshot is deleted", || {
        let mut snapshots = entries(format!("{repository}/app_data/snapshots"));
        !snapshots.any(|path| path.to_string_lossy().contains(first.trim()))
    });
    assert_ne!(ctl(&agent, 0, "volume snapshots -q app_data").stdout, "");
}

#[test]
#[ignore = "make acceptance"]
fn restore_survives_the_loss_of_restic_the_target_the_leader_or_the_source() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::with_separate_files(1, 2);
    let (manager, workers) = (&mut cluster.managers[0], &mut cluster.workers);
    ctl(manager, 0, "node update --availability pause m1");
    deploy(manager, &repository(manager), "stop: true");
    in_volume(manager, "echo saved >state");
    ctl(manager, 0, "volume backup app_data");
    let current = |manager: &Agent| {
        let list = || {
            manager
                .ctl(&["volume", "ls", "--all-nodes", "--format", "{{.Status}} {{.Node}}"])
                .stdout
        };
        let listed =
            until("one copy is current", list, |text| text.matches("current").count() == 1);
        usize::from(listed.contains("current w2"))
    };
    for victim in ["restic", "target", "leader", "source"] {
        in_volume(manager, "echo newer >state");
        let source = current(manager);
        let target = 1 - source;
        let mut client = Command::new(binary("ctl"));
        client.env("SHOAL_HOST", format!("unix://{}", manager.socket().display()));
        client.args(["volume", "restore", "-f", "app_data", "--node", ["w1", "w2"][target]]);
        let mut client = client.spawn().unwrap();
        let restic = helper_of(&workers[target], "--verify");
        signal(&restic, "-STOP");
        assert!(!fs::read_to_string(restic.join("cmdline")).unwrap().contains(PASSWORD));
        let sees = |path: &str| restic.join("root").join(path).exists();
        assert!(sees("data") && !["etc/passwd", "var", "bin/sh"].into_iter().any(sees));
        match victim {
            "restic" => signal(&restic, "-KILL"),
            "target" => {
                workers[target].kill("-9");
                until("restic exits with its agent", || sees("data"), |runs| !runs);
                workers[target].restart_worker();
            }
            "leader" => {
                manager.kill("-9");
                signal(&restic, "-CONT");
                manager.restart();
            }
            _ => {
                workers[source].kill("-9");
                signal(&restic, "-CONT");
            }
        }
        let is_restored = client.wait().unwrap().success();
        // An agent that is away for too long causes the restore to be abandoned.
        assert_ne!(victim, if is_restored { "restic" } else { "source" });
        let expected = if is_restored { (target, "saved\n") } else { (source, "newer\n") };
        assert_eq!((current(manager), &*in_volume(manager, "cat state")), expected, "{victim}");
    }
}
