//! What a container has synced, and what `ctl` has answered, outlasts a power cut on each of the usual file systems.

use std::fs::{self, File};

use shoal_tests::{Agent, skip, turn, until};

/// Does it on a node that has an image with files for a volume, and nothing left to write.
#[allow(clippy::print_stderr)] // a failure shows where it was
fn on_each_file_system(test: impl Fn(&mut Agent)) {
    let _turn = turn();
    if skip() {
        return;
    }
    for file_system in ["ext4", "xfs", "btrfs"] {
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

/// Names and states.
fn listed(agent: &Agent) -> String {
    agent.must(&["ps", "-a", "--format", "{{.Names}} {{.State}}"])
}

/// Adds a line to a file of db's own and to one in its volume, as a database would.
fn write(agent: &Agent, line: &str) {
    let write = format!("echo {line} | tee -a /own /data/kept; sync /own /data/kept");
    agent.must(&["exec", "db", "sh", "-c", &write]);
}

fn read(agent: &Agent) -> String {
    let read = || agent.ctl(&["exec", "db", "sh", "-c", "cat /own /data/kept | xargs"]);
    until("db runs", read, |output| output.code == 0).stdout
}

#[test]
fn a_volume_that_was_just_filled_is_whole() {
    on_each_file_system(|agent| {
        for folder in ["few", "many"] {
            let show = format!("cd /{folder}; find . | sort; cat link sub/*");
            let whole = agent.must(&["run", "--rm", "seeded", "sh", "-c", &show]);
            let mount = format!("-v{folder}:/{folder}");
            agent.must(&["run", "-d", &mount, "seeded", "sleep", "600"]);
            agent.cut_power();
            assert_eq!(agent.must(&["run", "--rm", &mount, "busybox", "sh", "-c", &show]), whole);
        }
    });
}

#[test]
fn volumes_stay_made_and_removed() {
    on_each_file_system(|agent| {
        for (verb, left) in [("create", "data\n"), ("rm", "")] {
            agent.must(&["volume", verb, "data"]);
            agent.cut_power();
            assert_eq!(agent.must(&["volume", "ls", "-q"]), left);
        }
    });
}

#[test]
fn what_was_just_started_runs_again_by_its_policy_alone() {
    on_each_file_system(|agent| {
        for (policy, left) in [("--restart=always", "running"), ("--restart=no", "exited")] {
            agent.must(&["create", "--name=web", policy, "busybox", "sleep", "600"]);
            sync(agent);
            agent.must(&["start", "web"]);
            agent.cut_power();
            // Whatever was begun would have come up by now.
            agent.must(&["run", "--rm", "busybox", "sleep", "0.5"]);
            until(left, || listed(agent), |listed| listed.contains(left));
            agent.must(&["rm", "-f", "web"]);
        }
    });
}

#[test]
fn a_new_container_finds_what_it_has_synced() {
    on_each_file_system(|agent| {
        let run = ["run", "-d", "--name=db", "--restart=always", "-v", "/data"];
        agent.must(&[&run[..], &["busybox", "sleep", "600"]].concat());
        write(agent, "a");
        agent.cut_power();
        assert_eq!(read(agent), "a a\n");
    });
}

#[test]
fn a_new_task_and_its_heir_find_what_they_have_synced() {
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

/// Between two runs: the end of a run has the whole disk written.
#[test]
fn what_was_ended_by_hand_stays_so() {
    on_each_file_system(|agent| {
        for (end, left) in [(&["rm", "-f"][..], ""), (&["kill"], "web exited\n")] {
            agent.must(&[
                "run",
                "-d",
                "--name=web",
                "--restart=unless-stopped",
                "busybox",
                "false",
            ]);
            let count = || agent.must(&["inspect", "-f", "{{.RestartCount}}", "web"]);
            until("its waits are long", count, |count| count.trim().parse::<u8>().unwrap() >= 4);
            until("it waits", || listed(agent), |listed| listed == "web restarting\n");
            sync(agent);
            agent.must(&[end, &["web"]].concat());
            agent.cut_power();
            assert_eq!(listed(agent), left);
        }
    });
}

#[test]
fn a_job_that_is_done_does_not_run_again() {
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
fn what_the_disk_has_no_room_for_is_warned_of() {
    let _turn = turn();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.limit_data("48m");
    agent.restart();
    agent.import_busybox();
    let id = agent.must(&["create", "--name=web", "--restart=unless-stopped", "busybox", "true"]);
    assert_eq!(agent.ctl(&["update", "--pids-limit=9", "web"]).stderr, "");
    // As one that has no room to grow.
    fs::write(agent.dir().join("data/containers").join(id.trim()), "").unwrap();
    let filler = agent.dir().join("data/filler");
    fs::write(&filler, vec![1; 48 << 20]).unwrap_err();
    for said in
        [&["stop", "web"][..], &["update", "--pids-limit=8", "web"], &["rename", "web", "db"]]
    {
        let warning = agent.ends(0, said).stderr;
        assert!(warning.contains("a reboot would undo"), "{said:?}: {warning}");
    }
    fs::remove_file(filler).unwrap();
    until("there is room", || agent.ctl(&["stop", "db"]).stderr, String::is_empty);
}
