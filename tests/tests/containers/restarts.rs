//! What is asked of a container while it restarts.

use std::cell::RefCell;
use std::fs;
use std::io::Read;
use std::time::Duration;

use prost::Message;
use shoal_proto::v1::{ContainerRecord, Hook};
use shoal_tests::{Agent, skip, turn, until};

use super::interrupted::{end, spawn};
use super::{start, state};

/// An agent whose container `web` is being started by its policy, for as long as `seen/held` is there.
fn with_a_held_restart() -> Agent {
    let agent = with_a_hook();
    fs::write(agent.dir().join("seen/end"), "").unwrap();
    until_held(&agent);
    agent
}

fn until_held(agent: &Agent) {
    until("it is started again", || agent.dir().join("seen/held").exists(), |is_held| *is_held);
}

/// An agent whose container `web` runs until there is `seen/end`; its next start is held.
fn with_a_hook() -> Agent {
    let mut agent = start();
    let seen = agent.dir().join("seen");
    let mount = format!("-v{}:/seen", seen.display());
    let script = "until rm /seen/end; do sleep 0.1; done";
    let create =
        ["create", "--name=web", "--restart=always", &mount, "busybox", "sh", "-c", script];
    let path = agent.dir().join("data/containers").join(agent.must(&create).trim());
    agent.must(&["start", "web"]);
    // Only the API gives a single container a hook.
    agent.end("-9");
    let mut record = ContainerRecord::decode(&*fs::read(&path).unwrap()).unwrap();
    let hold =
        "touch /seen/held; for _ in $(seq 900); do test -e /seen/held || break; sleep 0.1; done";
    let command = ["sh", "-c", hold].map(str::to_owned).to_vec();
    let spec = record.config.as_mut().unwrap().spec.as_mut().unwrap();
    spec.post_start.push(Hook { command, ..Hook::default() });
    fs::write(path, record.encode_to_vec()).unwrap();
    agent.restart();
    agent
}

#[test]
fn what_is_changed_while_a_policy_starts_a_container_holds_for_that_run() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = with_a_held_restart();
    let changes =
        [["update", "--pids-limit", "77", "web"], ["network", "disconnect", "bridge", "web"]];
    let changes = changes.map(|change| spawn(&agent, &change));
    // Nothing tells that they wait.
    std::thread::sleep(Duration::from_secs(1));
    fs::remove_file(agent.dir().join("seen/held")).unwrap();
    assert_eq!(changes.map(|mut change| change.wait().unwrap().success()), [true; 2]);
    until("it runs", || state(&agent, "web"), |state| state == "running");
    let script =
        "ls /sys/class/net; cat /sys/fs/cgroup/pids.max || cat /sys/fs/cgroup/pids/pids.max";
    assert_eq!(agent.must(&["exec", "web", "sh", "-c", script]), "lo\n77\n");
}

#[test]
fn a_start_by_policy_that_hangs_ends_with_a_stop() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = with_a_held_restart();
    let stop = spawn(&agent, &["stop", "-t", "0", "web"]);
    until("it has ended", || state(&agent, "web"), |state| state == "exited");
    end(stop);
    agent.must(&["rm", "web"]);
}

#[test]
fn a_policy_that_is_taken_away_between_two_runs_starts_no_other() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = start();
    agent.must(&["run", "-d", "--name=web", "--restart=always", "busybox", "false"]);
    let restarts = || {
        agent.must(&["inspect", "-f", "{{.RestartCount}}", "web"]).trim().parse::<u32>().unwrap()
    };
    until("it waits for long", restarts, |count| *count >= 4);
    until("it has ended", || state(&agent, "web"), |state| state == "restarting");
    agent.must(&["update", "--restart=no", "web"]);
    let before = restarts();
    until("it is over", || state(&agent, "web"), |state| state == "exited");
    assert_eq!(restarts(), before);
    agent.ends(1, &["start", "-a", "web"]);
}

#[test]
fn a_removal_without_volumes_keeps_them_while_a_restart_waits() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = start();
    let script = "trap 'echo asked' TERM; echo ready; while :; do sleep 0.1; done";
    let log = || agent.must(&["logs", "web"]);
    for kept in 1..=3 {
        agent.must(&["run", "-d", "--rm", "--name=web", "-v/data", "busybox", "sh", "-c", script]);
        until("it is ready", log, |log| log.contains("ready"));
        let restart = spawn(&agent, &["restart", "-t60", "web"]);
        until("it is asked to end", log, |log| log.contains("asked"));
        agent.must(&["rm", "-f", "web"]);
        end(restart);
        assert_eq!(agent.must(&["volume", "ls", "-q"]).lines().count(), kept);
    }
}

#[test]
fn what_was_said_of_a_container_outlasts_a_power_cut_that_empties_its_record() {
    let _turn = turn();
    if skip() {
        return;
    }
    let mut agent = start();
    let run = ["run", "-d", "--name=web", "--restart=unless-stopped", "busybox", "sleep", "600"];
    let record = agent.dir().join("data/containers").join(agent.must(&run).trim());
    agent.must(&["network", "disconnect", "bridge", "web"]);
    agent.must(&["rename", "web", "apart"]);
    agent.must(&["stop", "-t0", "apart"]);
    agent.end("-9");
    fs::write(record, "").unwrap();
    agent.restart();
    assert_eq!(state(&agent, "apart"), "exited");
    agent.must(&["start", "apart"]);
    assert_eq!(agent.must(&["exec", "apart", "ls", "/sys/class/net"]), "lo\n");
}

#[test]
fn a_later_end_goes_before_a_restart_or_stop_that_waits() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = start();
    let script = "trap 'echo asked' TERM; echo ready; while :; do sleep 0.1; done";
    let log = || agent.must(&["logs", "web"]);
    for first in ["restart", "stop"] {
        for later in [&["kill", "web"][..], &["stop", "-t0", "web"]] {
            agent.must(&["run", "-d", "--name=web", "busybox", "sh", "-c", script]);
            until("it is ready", log, |log| log.contains("ready"));
            let waiting = RefCell::new(spawn(&agent, &[first, "-t600", "web"]));
            until("it is asked to end", log, |log| log.contains("asked"));
            let later = spawn(&agent, later);
            until(
                "the first is over",
                || waiting.borrow_mut().try_wait().unwrap(),
                Option::is_some,
            );
            assert_eq!(state(&agent, "web"), "exited");
            end(waiting.into_inner());
            end(later);
            agent.must(&["rm", "web"]);
        }
    }
}

#[test]
fn a_kill_ends_a_start_by_hand_and_those_that_wait_behind_it() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = with_a_hook();
    let first = spawn(&agent, &["restart", "-t0", "web"]);
    until_held(&agent);
    let waiting = [&["restart", "-t0", "web"][..], &["start", "web"]].map(|ask| spawn(&agent, ask));
    // Nothing tells that they wait.
    std::thread::sleep(Duration::from_secs(2));
    agent.must(&["kill", "web"]);
    fs::remove_file(agent.dir().join("seen/held")).unwrap();
    assert_eq!(waiting.map(|mut start| start.wait().unwrap().success()), [false; 2]);
    end(first);
    assert_eq!(state(&agent, "web"), "exited");
    assert!(!agent.dir().join("seen/held").exists(), "it was started once more");
}

#[test]
fn the_command_of_one_that_is_killed_on_its_way_up_never_runs() {
    let _turn = turn();
    if skip() {
        return;
    }
    for ends_meanwhile in [false, true] {
        let mut agent = start();
        let seen = agent.dir().join("seen");
        let script = "test -e /big && touch /seen/ran; head -c 60000000 /dev/zero >/big";
        let mount = format!("-v{}:/seen", seen.display());
        agent.must(&["run", "--name=web", &mount, "busybox", "sh", "-c", script]);
        // A start waits for an export, which waits for its reader.
        let mut export = super::output::spawn(&agent, &["export", "web"]);
        export.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let asked = ["start", "kill"].map(|ask| {
            let client = spawn(&agent, &[ask, "web"]);
            // Nothing tells that it waits.
            std::thread::sleep(Duration::from_secs(2));
            client
        });
        if ends_meanwhile {
            agent.end("-9");
            agent.restart();
        }
        end(export);
        let answers = asked.map(|mut client| client.wait().unwrap().success());
        assert_eq!(answers, [false, !ends_meanwhile]);
        std::thread::sleep(Duration::from_secs(1));
        assert!(!seen.join("ran").exists(), "{ends_meanwhile}");
        assert_eq!(state(&agent, "web"), "exited");
    }
}

#[test]
fn no_hook_holds_up_a_stop_or_a_removal() {
    let _turn = turn();
    if skip() {
        return;
    }
    for ask in [["stop", "-t1", "web"], ["rm", "-f", "web"]] {
        let agent = with_a_held_restart();
        let asked = std::cell::RefCell::new(spawn(&agent, &ask));
        let ended = until("it returns", || asked.borrow_mut().try_wait().unwrap(), Option::is_some);
        assert!(ended.unwrap().success(), "{ask:?}");
        assert_eq!(agent.must(&["ps", "-q"]), "", "{ask:?}");
    }
}

#[test]
fn one_that_goes_with_its_end_does_so_when_its_restart_fails() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = start();
    agent.must(&["run", "-d", "--rm", "--name=web", "busybox", "sleep", "600"]);
    agent.must(&["exec", "web", "rm", "/bin/sleep"]);
    agent.ends(1, &["restart", "-t0", "web"]);
    assert_eq!(agent.must(&["ps", "-aq"]), "");
}

#[test]
fn an_image_made_between_two_runs_has_nothing_of_the_next() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = start();
    // What is read between the two takes its time.
    let script = "echo >>/a; cp /a /z; [ -e /m ] || head -c 50000000 /dev/urandom >/m";
    agent.must(&["run", "-d", "--name=web", "--restart=always", "busybox", "sh", "-c", script]);
    until("it has ended", || state(&agent, "web"), |state| state == "restarting");
    agent.must(&["commit", "web", "made"]);
    agent.must(&["run", "--rm", "made", "sh", "-c", "[ $(wc -l </z) -le $(wc -l </a) ]"]);
}
