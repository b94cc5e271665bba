//! Tests that synced container data and acknowledged `ctl` operations survive a power loss on ext4,
//! XFS and Btrfs.

use std::fs::{self, File};

use shoal_tests::{Agent, serial_guard, skip, until};

fn on_each_file_system(test: impl Fn(&mut Agent)) {
    on_file_systems(&["ext4", "xfs", "btrfs"], test);
}

/// Runs `test` on each filesystem, with a fully synced node that has an image with seed files for
/// volumes.
#[allow(clippy::print_stderr)] // Prints the filesystem so that a failure can be attributed.
fn on_file_systems(file_systems: &[&str], test: impl Fn(&mut Agent)) {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    for &file_system in file_systems {
        eprintln!("on {file_system}");
        let mut agent = Agent::prepare();
        agent.format_data(file_system);
        agent.restart();
        agent.import_busybox();
        let seed = "mkdir -p /few/sub; echo seed >/few/sub/0; ln -s sub/0 /few/link; cp -a /few /many; \
                    for n in $(seq 99); do echo $n >/many/sub/$n; done";
        agent.must(&["run", "--name=seed", "busybox", "sh", "-c", seed]);
        agent.must(&["commit", "seed", "seeded"]);
        agent.must(&["rm", "seed"]);
        sync(&agent);
        test(&mut agent);
    }
}

fn sync(agent: &Agent) {
    rustix::fs::syncfs(File::open(agent.dir().join("data")).unwrap()).unwrap();
}

/// Returns the name and state of every container.
fn container_states(agent: &Agent) -> String {
    agent.must(&["ps", "-a", "--format", "{{.Names}} {{.State}}"])
}

/// Appends a line to files in db's writable layer and volume and syncs them, as a database would.
fn write(agent: &Agent, line: &str) {
    let write = format!("echo {line} | tee -a /own /data/kept; sync /own /data/kept");
    agent.must(&["exec", "db", "sh", "-c", &write]);
}

fn read(agent: &Agent) -> String {
    let read = || agent.ctl(&["exec", "db", "sh", "-c", "cat /own /data/kept | xargs"]);
    until("db runs", read, |output| output.code == 0).stdout
}

#[test]
fn newly_populated_volume_is_complete() {
    on_each_file_system(|agent| {
        for dir in ["few", "many"] {
            let show = format!("cd /{dir}; find . | sort; cat link sub/*");
            let whole = agent.must(&["run", "--rm", "seeded", "sh", "-c", &show]);
            let mount = format!("-v{dir}:/{dir}");
            agent.must(&["run", "-d", &mount, "seeded", "sleep", "600"]);
            agent.cut_power();
            assert_eq!(agent.must(&["run", "--rm", &mount, "busybox", "sh", "-c", &show]), whole);
        }
    });
}

#[test]
fn volume_creation_and_removal_are_durable() {
    on_each_file_system(|agent| {
        for (verb, expected) in [("create", "data\n"), ("rm", "")] {
            agent.must(&["volume", verb, "data"]);
            agent.cut_power();
            assert_eq!(agent.must(&["volume", "ls", "-q"]), expected);
        }
    });
}

#[test]
fn newly_started_container_follows_restart_policy() {
    on_each_file_system(|agent| {
        for (policy, expected) in [("--restart=always", "running"), ("--restart=no", "exited")] {
            agent.must(&["create", "--name=web", policy, "busybox", "sleep", "600"]);
            sync(agent);
            agent.must(&["start", "web"]);
            agent.cut_power();
            // Allow time for any automatic restart to happen.
            agent.must(&["run", "--rm", "busybox", "sleep", "0.5"]);
            until(expected, || container_states(agent), |listed| listed.contains(expected));
            agent.must(&["rm", "-f", "web"]);
        }
    });
}

#[test]
fn new_container_keeps_synced_data() {
    on_each_file_system(|agent| {
        let run = ["run", "-d", "--name=db", "--restart=always", "-v", "/data"];
        agent.must(&[&run[..], &["busybox", "sleep", "600"]].concat());
        write(agent, "a");
        agent.cut_power();
        assert_eq!(read(agent), "a a\n");
    });
}

#[test]
fn service_of_a_new_task_is_saved_for_a_start_without_managers() {
    on_file_systems(&["xfs"], |agent| {
        let create = "service create --name ledger --mount type=volume,target=/data \
                      --stop-grace-period 0s --no-resolve-image busybox sleep 600";
        agent.must(&create.split(' ').collect::<Vec<_>>());
        agent.power_off();
        let catalog = fs::read(agent.dir().join("data/agent/catalog")).unwrap_or_default();
        assert!(String::from_utf8_lossy(&catalog).contains("ledger"));
        agent.restart();
    });
}

#[test]
fn new_task_and_replacement_keep_synced_data() {
    on_each_file_system(|agent| {
        let create = ["service", "create", "--name=db", "--restart-delay=0s"];
        let rest = ["--stop-grace-period=1ms", "--mount=type=volume,target=/data", "busybox"];
        agent.must(&[&create[..], &rest, &["sleep", "600"]].concat());
        write(agent, "a");
        agent.cut_power();
        assert_eq!(read(agent), "a a\n");
        write(agent, "b");
        agent.cut_power();
        assert_eq!(read(agent), "a b a b\n");
    });
}

#[test]
fn unsynced_data_is_durable_once_its_container_has_stopped() {
    on_file_systems(&["ext4"], |agent| {
        let write = |agent: &Agent, path: &str| {
            agent.must(&["exec", "db", "sh", "-c", &format!("echo {path} >{path}")]);
        };
        agent.must(&["run", "-d", "--name=db", "-vdata:/data", "busybox", "sleep", "600"]);
        write(agent, "/own");
        agent.must(&["stop", "-t0", "db"]);
        agent.cut_power();
        agent.must(&["start", "db"]);
        assert_eq!(agent.must(&["exec", "db", "cat", "/own"]), "/own\n");
        write(agent, "/data/container");
        agent.must(&["rm", "-f", "db"]);
        agent.cut_power();
        let create = ["service", "create", "--name=db", "--stop-grace-period=1ms"];
        let rest = ["--mount=source=data,target=/data", "busybox", "sleep", "600"];
        agent.must(&[create, rest].concat());
        write(agent, "/data/task");
        agent.must(&["service", "rm", "db"]);
        until("the task has stopped", || agent.must(&["ps", "-q"]), String::is_empty);
        agent.cut_power();
        let read = ["run", "--rm", "-vdata:/data", "busybox", "sh", "-c", "cat /data/*"];
        assert_eq!(agent.must(&read), "/data/container\n/data/task\n");
    });
}

/// Acts between restarts, because a container exit syncs the whole filesystem and would hide a
/// missing fsync.
#[test]
fn manual_kill_and_removal_are_durable() {
    on_each_file_system(|agent| {
        for (end, expected) in [(&["rm", "-f"][..], ""), (&["kill"], "web exited\n")] {
            agent.must(&[
                "run",
                "-d",
                "--name=web",
                "--restart=unless-stopped",
                "busybox",
                "false",
            ]);
            let count = || agent.must(&["inspect", "-f", "{{.RestartCount}}", "web"]);
            until("the restart backoff has grown", count, |count| {
                count.trim().parse::<u8>().unwrap() >= 4
            });
            until(
                "the container is waiting to restart",
                || container_states(agent),
                |listed| listed == "web restarting\n",
            );
            sync(agent);
            agent.must(&[end, &["web"]].concat());
            agent.cut_power();
            assert_eq!(container_states(agent), expected);
        }
    });
}

#[test]
fn completed_job_is_not_rerun() {
    on_each_file_system(|agent| {
        agent.must(&["run", "-d", "--name=job", "--restart=on-failure", "busybox", "sleep", "1"]);
        agent.must(&["wait", "job"]);
        let state = ["inspect", "-f", "{{.State.Status}} {{.State.FinishedAt}}", "job"];
        let before = agent.must(&state);
        agent.cut_power();
        assert_eq!(agent.must(&state), before);
    });
}

#[test]
fn warns_when_full_disk_prevents_saving_state() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.limit_data("48m");
    agent.restart();
    agent.import_busybox();
    let id = agent.must(&["create", "--name=web", "--restart=unless-stopped", "busybox", "true"]);
    assert_eq!(agent.ctl(&["update", "--pids-limit=9", "web"]).stderr, "");
    // Truncate the record so that rewriting it needs new disk space.
    fs::write(agent.dir().join("data/containers").join(id.trim()), "").unwrap();
    let filler = agent.dir().join("data/filler");
    fs::write(&filler, vec![1; 48 << 20]).unwrap_err();
    for command in
        [&["stop", "web"][..], &["update", "--pids-limit=8", "web"], &["rename", "web", "db"]]
    {
        let warning = agent.expect_exit(0, command).stderr;
        assert!(warning.contains("a reboot would undo"), "{command:?}: {warning}");
    }
    fs::remove_file(filler).unwrap();
    until(
        "the warning stops once space is free",
        || agent.ctl(&["stop", "db"]).stderr,
        String::is_empty,
    );
}
