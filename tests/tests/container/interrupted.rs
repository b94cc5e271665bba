//! Tests for operations interrupted by a client disconnect or an agent crash.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use prost::Message;
use shoal_proto::v1::{ContainerRecord, ContainerStateInfo};
use shoal_tests::{Agent, binary, serial_guard, skip, until};

use super::{inspect, start, state};

pub(super) fn spawn(agent: &Agent, args: &[&str]) -> Child {
    let mut command = Command::new(binary("ctl"));
    command.args(["--host", &format!("unix://{}", agent.socket().display())]).args(args);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

pub(super) fn kill_client(mut client: Child) {
    client.kill().unwrap();
    client.wait().unwrap();
}

#[test]
fn client_disconnect_leaves_no_partial_operation() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let script = "trap 'echo asked; sleep 1; exit 0' TERM; while :; do sleep 0.1; done";
    agent.must(&["run", "-d", "--name", "web", "busybox", "sh", "-c", script]);
    let pid = || inspect(&agent, "web")["summary"]["state"]["pid"].clone();
    let before = pid();
    let restart = spawn(&agent, &["restart", "web"]);
    let logs = || agent.ctl(&["logs", "web"]).stdout;
    until("the container receives the stop signal", logs, |log| log.contains("asked"));
    kill_client(restart);
    let runs = || (state(&agent, "web"), pid());
    until("the container has restarted", runs, |(state, pid)| state == "running" && *pid != before);
    agent.must(&["rm", "-f", "web"]);

    // An interrupted import must not create a partial image. The archive lacks only its end marker.
    let mut entries = tar::Builder::new(Vec::new());
    for number in 0..8000 {
        let mut header = tar::Header::new_gnu();
        header.set_size(0);
        header.set_mode(0o644);
        entries.append_data(&mut header, format!("file-{number}"), std::io::empty()).unwrap();
    }
    let entries = entries.into_inner().unwrap();
    let mut import = spawn(&agent, &["image", "import", "-", "part"]);
    let mut stdin = import.stdin.take().unwrap();
    stdin.write_all(&entries[..8000 * 512]).unwrap();
    kill_client(import);
    drop(stdin);
    agent.import_hello();
    let images = agent.must(&["image", "ls"]);
    assert!(images.contains("hello") && !images.contains("part"), "{images}");
}

/// Rewrites the container's record as if the agent had crashed before recording the start.
fn erase_recorded_start(agent: &Agent, id: &str) {
    let path = agent.dir().join("data/containers").join(id);
    let mut record = ContainerRecord::decode(&*fs::read(&path).unwrap()).unwrap();
    record.state = Some(ContainerStateInfo::default());
    record.restarting = true;
    fs::write(path, record.encode_to_vec()).unwrap();
}

#[test]
fn recovers_container_whose_start_was_not_recorded() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let seen = agent.dir().join("seen");
    fs::create_dir(&seen).unwrap();
    let mount = format!("{}:/seen", seen.display());
    let script = "until test -e /seen/end; do sleep 0.1; done; exit 7";
    let run = |name: &str, command: &[&str]| {
        let args = ["run", "-d", "--name", name, "-v", &mount, "busybox"];
        agent.must(&[&args[..], command].concat()).trim().to_owned()
    };
    let (long, short) = (run("long", &["sleep", "1000"]), run("short", &["sh", "-c", script]));
    let pid = inspect(&agent, "long")["summary"]["state"]["pid"].clone();
    agent.kill("-9");
    erase_recorded_start(&agent, &long);
    erase_recorded_start(&agent, &short);
    fs::write(seen.join("end"), "").unwrap();
    let exit = agent.dir().join("run/containers").join(&short).join("exit");
    until("the short-lived container has exited", || exit.exists(), |ended| *ended);
    agent.restart();
    assert_eq!(state(&agent, "long"), "running");
    assert_eq!(
        inspect(&agent, "long")["summary"]["state"]["pid"],
        pid,
        "the container should not have restarted"
    );
    assert_eq!(agent.must(&["wait", "short"]), "7\n");
}

/// Startup cleanup must not mistake new containers for leftovers of the previous agent.
#[test]
fn containers_created_during_agent_startup_survive() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    for round in 0..4 {
        agent.kill("-9");
        agent.spawn_again();
        let name = format!("c{round}");
        let run_container = || {
            agent.ctl(&["run", "-d", "-v", "/data", "--name", &name, "busybox", "sleep", "1000"])
        };
        until("the agent responds", run_container, |output| output.code == 0);
    }
    std::thread::sleep(std::time::Duration::from_secs(1));
    for round in 0..4 {
        assert_eq!(state(&agent, &format!("c{round}")), "running");
    }
}

/// Kills the agent while it is removing a container.
#[test]
fn removal_completes_after_agent_restart() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let script = "trap '' TERM; sleep 1000";
    let run = ["run", "-d", "--restart", "always", "--name", "web", "busybox", "sh", "-c", script];
    for _ in 0..4 {
        agent.must(&run);
        let client = spawn(&agent, &["rm", "-f", "web"]);
        let record = || inspect_text(&agent);
        until("the removal has begun", record, |text| !text.contains("\"running\""));
        agent.kill("-9");
        kill_client(client);
        agent.restart();
        let left = || agent.must(&["ps", "-aq"]);
        until("the container is removed", left, |left| left.is_empty());
    }
}

/// Returns the inspect output for `web`, whether or not the container exists.
fn inspect_text(agent: &Agent) -> String {
    agent.ctl(&["inspect", "web"]).stdout
}

fn signal(signal: &str, pid: &str) {
    assert!(Command::new("kill").args([signal, pid]).status().unwrap().success());
}

/// Returns the PID of the shim, which is the parent of the container's init process.
fn shim_of(pid: &serde_json::Value) -> String {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix("PPid:\t")).unwrap().to_owned()
}

fn shim(agent: &Agent, name: &str) -> String {
    shim_of(&inspect(agent, name)["summary"]["state"]["pid"])
}

#[test]
fn agent_starts_despite_hung_shims() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    for name in ["one", "two", "well"] {
        agent.must(&["run", "-d", "--name", name, "busybox", "sleep", "1000"]);
    }
    let hanging = ["one", "two"].map(|name| shim(&agent, name));
    hanging.iter().for_each(|shim| signal("-STOP", shim));
    agent.kill("-9");
    let begun = Instant::now();
    agent.restart();
    assert!(begun.elapsed() < Duration::from_secs(20), "{:?}", begun.elapsed());
    assert_eq!(agent.must(&["exec", "well", "echo", "up"]), "up\n");
    signal("-CONT", &hanging[0]);
    assert_eq!(agent.must(&["exec", "one", "echo", "up"]), "up\n");
    agent.must(&["rm", "-f", "two"]);
    // The shim may not have been reaped yet, but a zombie has an empty command line.
    let left = fs::read(format!("/proc/{}/cmdline", hanging[1])).unwrap_or_default();
    assert_eq!(String::from_utf8_lossy(&left), "", "the hung shim should have been killed");
}

/// Killing a shim also kills its container.
#[test]
fn unrecorded_exit_counts_as_failure() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let run = ["run", "-d", "--name", "again", "--restart", "on-failure", "busybox"];
    agent.must(&[&run[..], &["sleep", "1000"]].concat());
    agent.must(&["run", "-d", "--name", "once", "busybox", "sleep", "1000"]);
    let text = "services:\n  web:\n    image: busybox\n    command: sleep 1000\n    deploy:\n      \
                restart_policy: {condition: none}\n";
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", text), "app"]);
    for name in ["again", "once", "app_web.1"] {
        signal("-KILL", &shim(&agent, name));
    }
    let ended = || ["once", "app_web.1"].map(|name| state(&agent, name));
    until("the containers have exited", ended, |states| {
        states.iter().all(|state| state == "exited")
    });
    for name in ["once", "app_web.1"] {
        assert_eq!(inspect(&agent, name)["summary"]["state"]["exitCode"], 255, "{name}");
    }
    let restarts = || inspect(&agent, "again")["summary"]["state"]["restartCount"].clone();
    until("the container has restarted", restarts, |count| *count == 1);
}

/// The log follower is lagging when the container exits and is removed with its log.
#[test]
fn follower_receives_full_log_of_removed_container() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    const LINES: usize = 60_000;
    let agent = start();
    let text = "a line among many".repeat(4);
    let line =
        format!("echo ready; until [ -e /go ]; do sleep 0.1; done; yes '{text}' | head -n {LINES}");
    let limits = ["--log-opt", "max-size=1m", "--log-opt", "max-file=1"];
    let run = ["run", "-d", "--rm", "--name", "brief"];
    agent.must(&[&run[..], &limits, &["busybox", "sh", "-c", &line]].concat());
    let mut follower = Command::new(binary("ctl"))
        .args(["--host", &format!("unix://{}", agent.socket().display()), "logs", "-f", "brief"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(follower.stdout.take().unwrap()).lines();
    assert_eq!(output.next().unwrap().unwrap(), "ready");
    signal("-STOP", &follower.id().to_string());
    agent.must(&["exec", "brief", "touch", "/go"]);
    until("the container is removed", || agent.must(&["ps", "-aq"]), String::is_empty);
    signal("-CONT", &follower.id().to_string());
    assert_eq!(output.map(Result::unwrap).count(), LINES);
    assert!(follower.wait().unwrap().success());
}

#[test]
fn slow_reader_receives_full_log_of_removed_stack() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    const LINES: usize = 3000;
    let agent = start();
    let text = format!(
        "services: {{web: {{image: busybox, stop_grace_period: 0s, \
         command: [sh, -c, 'yes {} | head -n {LINES}; touch /done; sleep 1000'], \
         healthcheck: {{test: test -e /done, interval: 1s, retries: 100}}, \
         logging: {{options: {{max-size: 1m, max-file: '30'}}}}}}}}",
        "x".repeat(4000)
    );
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", &text), "app"]);
    let mut reader = Command::new(binary("ctl"))
        .args(["--host", &format!("unix://{}", agent.socket().display())])
        .args(["stack", "logs", "app"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(reader.stdout.take().unwrap()).lines();
    output.next().unwrap().unwrap();
    agent.must(&["stack", "rm", "app"]);
    // Logs are evicted every second.
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(1 + output.map(Result::unwrap).count(), LINES);
    assert!(reader.wait().unwrap().success());
    let logs = || fs::read_dir(agent.dir().join("data/logs")).unwrap().count();
    until("the log is deleted", logs, |count| *count == 0);
}

#[test]
fn following_unreadable_log_fails() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let id = agent.must(&["run", "-d", "--name", "box", "busybox", "sleep", "1000"]);
    let log = agent.dir().join("data/logs").join(id.trim()).join("log");
    // A directory can be opened but not read.
    fs::remove_file(&log).unwrap();
    fs::create_dir(&log).unwrap();
    let refused = agent.expect_exit(1, &["logs", "-f", "box"]);
    assert!(refused.stderr.contains("cannot read the log"), "{refused:#?}");
}

#[test]
fn orphaned_log_cleanup_keeps_volumes() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let id = agent.must(&["create", "-v", "/data", "busybox", "true"]);
    agent.must(&["rm", id.trim()]);
    let kept = agent.must(&["volume", "ls", "-q"]);
    assert_eq!(kept.lines().count(), 1);
    agent.kill("-9");
    // Simulate a log that was kept because a client was still reading it.
    let log = agent.dir().join("data/logs").join(id.trim());
    fs::create_dir_all(&log).unwrap();
    agent.restart();
    assert!(!log.exists());
    assert_eq!(agent.must(&["volume", "ls", "-q"]), kept);
}

#[test]
fn removing_container_aborts_incoming_copy() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let share = agent.dir().join("share");
    let mount = format!("{}:/h", share.display());
    agent.must(&["run", "-d", "--name", "box", "-v", &mount, "busybox", "sleep", "1000"]);
    let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(4 << 20);
    header.set_mode(0o644);
    archive.append_data(&mut header, "late", &vec![b'x'; 4 << 20][..]).unwrap();
    let archive = archive.into_inner().unwrap();
    let (first, rest) = archive.split_at(2 << 20);
    let mut copy = spawn(&agent, &["cp", "-", "box:/h"]);
    copy.stdin.as_ref().unwrap().write_all(first).unwrap();
    let files = || fs::read_dir(&share).unwrap().count();
    until("the copy has started", files, |count| *count == 1);
    agent.must(&["rm", "-f", "box"]);
    // The client may already have exited.
    let _ = copy.stdin.take().unwrap().write_all(rest);
    assert!(!copy.wait().unwrap().success());
    assert_eq!(files(), 0);
}

#[test]
fn agent_restart_preserves_signaled_and_stopped_states() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    // PID 1 ignores a signal that it has no handler for.
    agent.must(&["run", "-d", "--name", "deaf", "--stop-timeout", "0", "busybox", "sleep", "1000"]);
    agent.must(&["kill", "-s", "TERM", "deaf"]);
    let needed = agent.file("needed", "");
    let mount = format!("type=bind,src={needed},dst=/needed");
    agent.must(&[
        "run",
        "-d",
        "--name",
        "stopped",
        "--restart",
        "unless-stopped",
        "--mount",
        &mount,
        "busybox",
        "sleep",
        "1000",
    ]);
    agent.must(&["run", "-d", "--name", "back", "--restart", "always", "busybox", "sleep", "1000"]);
    agent.must(&["stop", "-t", "0", "stopped", "back"]);
    fs::remove_file(&needed).unwrap();
    assert_ne!(agent.ctl(&["start", "stopped"]).code, 0);
    fs::write(needed, "").unwrap();
    agent.kill("-9");
    agent.restart();
    until(
        "the agent has applied the restart policies",
        || state(&agent, "back"),
        |state| state == "running",
    );
    assert_eq!(["deaf", "stopped"].map(|name| state(&agent, name)), ["running", "exited"]);
}

#[test]
fn stop_keeps_timeout_and_signal_after_agent_restart() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let script = "trap 'echo asked' USR1; echo up; while :; do sleep 0.1; done";
    agent.must(&[
        "run",
        "-d",
        "--name",
        "db",
        "--stop-timeout",
        "0",
        "busybox",
        "sh",
        "-c",
        script,
    ]);
    let wait_for_log =
        |agent: &Agent, all: &str| until(all, || agent.must(&["logs", "db"]), |log| log == all);
    wait_for_log(&agent, "up\n");
    let stop = spawn(&agent, &["stop", "-t", "600", "-s", "USR1", "db"]);
    wait_for_log(&agent, "up\nasked\n");
    agent.kill("-9");
    kill_client(stop);
    agent.restart();
    wait_for_log(&agent, "up\nasked\nasked\n");
    agent.must(&["kill", "db"]);
}

#[test]
fn exec_is_notified_of_client_disconnect() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    agent.must(&["run", "-d", "--name", "box", "busybox", "sleep", "600"]);
    let has = |agent: &Agent, command: &str, wanted: bool| {
        until(command, || agent.must(&["top", "box"]), |all| all.contains(command) == wanted);
    };
    // A process that ignores SIGHUP still gets EOF on stdin.
    let script = "trap '' HUP; $(echo cat) -u; touch /heard";
    let mut client = spawn(&agent, &["exec", "-i", "box", "sh", "-c", script]);
    let _still_open = client.stdin.take();
    has(&agent, "cat -u", true);
    kill_client(client);
    until(
        "the exec has seen EOF",
        || agent.ctl(&["exec", "box", "ls", "/heard"]).code,
        |code| *code == 0,
    );

    let client = spawn(&agent, &["exec", "box", "sleep", "500"]);
    has(&agent, "sleep 500", true);
    agent.kill("-9");
    agent.restart();
    has(&agent, "sleep 500", false);
    kill_client(client);
}

#[test]
fn container_stdin_closes_while_exec_is_running() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let mut client = spawn(&agent, &["run", "-i", "--name", "box", "busybox", "cat"]);
    let top = || agent.ctl(&["top", "box"]).stdout;
    until("the container is running", top, |all| all.contains("cat"));
    let other = spawn(&agent, &["exec", "box", "sleep", "500"]);
    until("the exec runs", top, |all| all.contains("sleep 500"));
    drop(client.stdin.take());
    until("the container has exited", || state(&agent, "box"), |state| state == "exited");
    assert!(client.wait().unwrap().success());
    kill_client(other);
}

#[test]
fn log_is_closed_when_follower_or_task_exits() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    agent.must(&[
        "service",
        "create",
        "-q",
        "--name",
        "web",
        "busybox",
        "sh",
        "-c",
        "trap exit TERM; echo up; sleep 600 & wait",
    ]);
    let is_open = || {
        let all = fs::read_dir(format!("/proc/{}/fd", agent.pid())).unwrap().flatten();
        let logs = agent.dir().join("data/logs");
        all.flat_map(|entry| fs::read_link(entry.path())).any(|file| file.starts_with(&logs))
    };
    let follower = spawn(&agent, &["service", "logs", "-f", "web"]);
    until("the log is open", is_open, |is| *is);
    kill_client(follower);
    until("the log is closed", is_open, |is| !is);
    let follower = spawn(&agent, &["service", "logs", "-f", "web"]);
    until("the log is open again", is_open, |is| *is);
    agent.must(&["service", "scale", "web=0"]);
    until("the container is removed", || agent.must(&["ps", "-aq"]), String::is_empty);
    until("the log is closed after the task is removed", is_open, |is| !is);
    kill_client(follower);
}

#[test]
fn forced_removal_does_not_wait_for_pending_stop() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let script = "trap 'echo asked' TERM; echo up; while :; do sleep 0.1; done";
    let log = || agent.ctl(&["logs", "web"]).stdout;
    for command in ["stop", "restart"] {
        agent.must(&["run", "-d", "--name", "web", "busybox", "sh", "-c", script]);
        until("the container has started", log, |log| log.contains("up"));
        let slow_stop = spawn(&agent, &[command, "-t", "100", "web"]);
        until("the container receives the stop signal", log, |log| log.contains("asked"));
        let forced = spawn(&agent, &["rm", "-f", "web"]);
        until("the container is removed", || agent.must(&["ps", "-aq"]), String::is_empty);
        [slow_stop, forced].into_iter().for_each(kill_client);
    }
    let starts = agent.must(&["events", "--since", "1h", "--until", "0s", "-f", "event=start"]);
    assert_eq!(starts.lines().count(), 2, "{starts}");
}
