//! A backup interrupts a service only briefly, whatever happens to the repository or the agent.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use shoal_tests::backup_lab::BackupLab;
use shoal_tests::bench_stats::processes;
use shoal_tests::{
    Agent, TestCluster, images_missing, serial_guard, skip, timeout_multiplier, until,
};

use super::volume_backups::{ctl, deploy, helper_of, in_volume};

const BACKUP: [&str; 3] = ["volume", "backup", "app_data"];

/// Starts an agent on tmpfs, where each pass compares all files. Also returns a repository.
fn start() -> (Agent, String) {
    let mut agent = Agent::prepare();
    agent.limit_data("300m");
    agent.restart();
    agent.import_busybox();
    let repository = agent.dir().join("backups").display().to_string();
    fs::create_dir(&repository).unwrap();
    (agent, repository)
}

fn signal(pid: &str, signal: &str) {
    assert!(Command::new("kill").args([signal, pid]).status().unwrap().success());
}

/// Returns the path and the content of a paused container's freezer file.
fn frozen_freezer(agent: &Agent) -> Option<(PathBuf, String)> {
    let groups = agent.cgroups().into_iter().flat_map(fs::read_dir).flatten().flatten();
    let files = groups
        .flat_map(|group| ["freezer.state", "cgroup.freeze"].map(|file| group.path().join(file)));
    let mut states = files.flat_map(|file| fs::read_to_string(&file).map(|state| (file, state)));
    states.find(|(_, state)| ["FROZEN", "1"].contains(&state.trim()))
}

fn is_paused(agent: &Agent) -> bool {
    frozen_freezer(agent).is_some()
}

#[test]
#[ignore = "make acceptance"]
fn paused_service_resumes_if_the_agent_hangs_or_dies() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    for (fault, limit, has_watchdog) in
        [("-STOP", "8s", true), ("-KILL", "10m", true), ("-STOP", "10m", false)]
    {
        let (mut agent, repository) = start();
        deploy(&agent, &repository, &format!("max_pause: {limit}"));
        in_volume(&agent, "seq 10000 | xargs touch");
        let (pid, tasks) = (agent.pid().to_string(), agent.running("app"));
        let mut client = Command::new(shoal_tests::binary("ctl"));
        client.env("SHOAL_HOST", format!("unix://{}", agent.socket().display()));
        let mut client = client.args(BACKUP).spawn().unwrap();
        while !is_paused(&agent) {
            assert_eq!(client.try_wait().unwrap(), None, "the backup did not pause the service");
            sleep(Duration::from_millis(2));
        }
        signal(&pid, fault);
        assert!(fault == "-KILL" || is_paused(&agent));
        if has_watchdog {
            until("the service resumes", || is_paused(&agent), |is_paused| !is_paused);
        } else {
            let group = agent.cgroups().remove(0);
            let words = ["shoal-unpause", group.file_name().unwrap().to_str().unwrap()];
            signal(&processes(&words)[0].to_string(), "-KILL");
        }
        agent.kill("-9");
        agent.restart();
        until("the service runs after a restart", || is_paused(&agent), |is_paused| !is_paused);
        client.wait().unwrap();
        until("the same task runs", || agent.running("app"), |now| *now == tasks);
    }
}

#[test]
#[ignore = "make acceptance"]
fn commands_wait_for_the_pause_of_a_backup() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let (agent, repository) = start();
    deploy(&agent, &repository, "max_pause: 5m");
    in_volume(&agent, "seq 10000 | xargs touch");
    let id = agent.must(&["ps", "-q"]).trim().to_owned();
    let during_pause = |command: &str| {
        scope(|scope| {
            let backup = scope.spawn(|| agent.must(&BACKUP));
            while !is_paused(&agent) {
                assert!(!backup.is_finished(), "the backup did not pause the service");
                sleep(Duration::from_millis(2));
            }
            ctl(&agent, 0, command).stdout
        })
    };
    assert_eq!(during_pause("exec app_db echo done"), "done\n");
    assert_eq!(during_pause("ps -q --filter status=running").trim(), id);
    during_pause(&format!("pause {id}"));
    assert!(is_paused(&agent), "the backup has ended the user's pause");
    assert!(ctl(&agent, 1, &format!("exec {id} true")).stderr.contains("paused"));
}

#[test]
#[ignore = "make acceptance"]
fn pause_does_not_use_up_the_grace_period() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let (agent, _) = start();
    let script = "trap 'echo stopping; sleep 5; exit 0' TERM; echo ready; sleep 1000 & wait";
    agent.must(&["run", "-d", "--name", "db", "busybox", "sh", "-c", script]);
    let expect_log = |line| until(line, || agent.must(&["logs", "db"]), |log| log.contains(line));
    expect_log("ready");
    ctl(&agent, 0, "pause db");
    let (freezer, frozen) = frozen_freezer(&agent).unwrap();
    ctl(&agent, 0, "unpause db");
    scope(|scope| {
        scope.spawn(|| ctl(&agent, 0, "stop -t 20 db"));
        expect_log("stopping");
        // This stands for a backup whose last pass outlasts the grace period.
        fs::write(freezer, frozen).unwrap();
    });
    assert_eq!(agent.must(&["inspect", "-f", "{{.State.ExitCode}}", "db"]), "0\n");
}

#[test]
#[ignore = "make acceptance"]
fn backup_waits_for_a_container_that_is_stopping() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let (agent, repository) = start();
    deploy(&agent, &repository, "max_pause: 5m");
    let script = "trap 'echo stopping; sleep 15; echo closed >/data/state; exit' TERM
        echo ready; sleep 1000 & wait";
    agent.must(&["run", "-d", "--name=db", "-vapp_data:/data", "busybox", "sh", "-c", script]);
    let expect_log = |line| until(line, || agent.must(&["logs", "db"]), |log| log.contains(line));
    expect_log("ready");
    scope(|scope| {
        scope.spawn(|| ctl(&agent, 0, "stop -t 60 db"));
        expect_log("stopping");
        let warnings = agent.expect_exit(0, &BACKUP).stderr;
        assert!(!warnings.contains("inconsistent"), "{warnings}");
    });
    ctl(&agent, 0, "rm db");
    ctl(&agent, 0, "volume restore --force app_data");
    assert_eq!(in_volume(&agent, "cat state"), "closed\n");
}

#[test]
#[ignore = "make acceptance"]
fn backup_is_live_and_inconsistent_if_the_pause_or_the_copy_does_not_fit() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let (agent, repository) = start();
    for (settings, fill, reason) in [
        ("max_pause: 1ms", "seq 2000 | xargs touch", "max_pause is 1ms"),
        ("stop: true", "dd if=/dev/zero of=large bs=1M count=160", "MiB of disk space"),
    ] {
        deploy(&agent, &repository, settings);
        in_volume(&agent, fill);
        let tasks = agent.running("app");
        let warning = agent.expect_exit(0, &BACKUP).stderr;
        assert!(
            [reason, "inconsistent", "dump"].iter().all(|word| warning.contains(word)),
            "{warning}"
        );
        assert_eq!(agent.running("app"), tasks);
    }

    // A small volume of the same service is still captured.
    let text = fs::read_to_string(agent.dir().join("app.yml")).unwrap();
    let text = text
        .replace("'data:/data'", "'data:/data', 'small:/small'")
        .replace("{data: {", "{data: &both {")
        .replace("stop: true}}", "}}, small: *both");
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", &text), "app"]);
    agent.must(&BACKUP);
    let listed = |name| agent.must(&["volume", "snapshots", name]);
    let small = listed("app_small");
    assert!(small.lines().count() == 2 && !small.contains("inconsistent"), "{small}");
    assert_eq!(listed("app_data").matches("inconsistent").count(), 3);

    // Its copy is kept until the disk fills.
    let copies = || fs::read_dir(agent.dir().join("data/captures")).unwrap().count();
    until("one local copy is kept", copies, |count| *count == 1);
    in_volume(&agent, "dd if=/dev/zero of=large bs=1M count=230");
    until("the local copy is deleted", copies, |count| *count == 0);
}

#[test]
#[ignore = "make acceptance"]
fn stalled_upload_keeps_no_service_stopped() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    deploy(&agent, agent.dir().to_str().unwrap(), "stop: true");
    in_volume(&agent, "echo saved >state; dd if=/dev/urandom of=large bs=1M count=100");
    let tasks = agent.running("app");
    scope(|scope| {
        let backup = scope.spawn(|| agent.expect_exit(0, &BACKUP));
        let restic = helper_of(&agent, "\0backup\0");
        let pid = restic.file_name().unwrap().to_str().unwrap();
        signal(pid, "-STOP");
        in_volume(&agent, "echo newer >state");
        assert_ne!(agent.running("app"), tasks);
        signal(pid, "-CONT");
        backup.join().unwrap();
    });
    assert!(!ctl(&agent, 0, "events --since 1h --until 0s").stdout.contains("unschedulable"));

    ctl(&agent, 0, "volume restore --force app_data");
    assert_eq!(in_volume(&agent, "cat state"), "saved\n");
}

#[test]
#[ignore = "make acceptance"]
fn database_does_not_wait_for_a_slow_repository() {
    let _turn = serial_guard();
    if skip() || images_missing(["postgres"]) {
        return;
    }
    for file_system in ["ext4", "btrfs"] {
        let lab = BackupLab::start(file_system, 16);
        lab.back_up();
        lab.limit_uplink();
        let mut committed = 0;
        let stall = lab.longest_stall(|| {
            committed = lab.commits();
            lab.back_up();
        });
        assert!(stall < Duration::from_secs(3) * timeout_multiplier(), "{stall:?}");
        lab.query("truncate log");
        ctl(&lab.agent, 0, "volume restore --force app_data");
        assert!(lab.commits() >= committed);

        // Uploading this file takes 15 seconds.
        let random = lab.agent.dir().join("data/volumes/app_data/_data/random");
        let head = Command::new("head").args(["-c15000000", "/dev/urandom"]).output().unwrap();
        fs::write(random, head.stdout).unwrap();
        lab.deploy("stop: true");
        let start_time = || lab.query("select pg_postmaster_start_time()");
        let before = start_time();
        let restarted = scope(|scope| {
            scope.spawn(|| lab.back_up());
            until("the database has restarted", start_time, |now| *now != before);
            Instant::now()
        });
        assert!(restarted.elapsed() > Duration::from_secs(5), "the upload ended first");
    }
}

#[test]
#[ignore = "make acceptance"]
fn drain_moves_a_volume_after_its_backup() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let manager = &cluster.managers[0];
    ctl(manager, 0, "volume create app_data");
    let dump = "dump: sh -c 'touch /data/started; sleep 5; echo dump'";
    deploy(manager, manager.dir().to_str().unwrap(), dump);
    scope(|scope| {
        scope.spawn(|| manager.must(&BACKUP));
        until("the dump runs", || in_volume(manager, "ls"), |all| all.contains("started"));
        let drained = ctl(manager, 0, "node drain --move-volumes m1");
        assert!(drained.stdout.contains("Moved app_data to w1"), "{drained:?}");
    });
}
