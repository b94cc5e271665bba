//! Tests that stopped containers stay stopped, and that container data survives crashes, restarts
//! and updates.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use shoal_tests::{Agent, Registry, TestCluster, serial_guard, skip, until};

/// Starts an agent with a busybox image.
fn start() -> Agent {
    let agent = Agent::start();
    agent.import_busybox();
    agent
}

/// Returns the service's log lines, sorted and without task prefixes.
fn log_lines(agent: &Agent, service: &str) -> Vec<String> {
    let output = agent.ctl(&["service", "logs", service]);
    let mut lines: Vec<String> = output
        .stdout
        .lines()
        .filter_map(|line| line.split_once("| "))
        .map(|l| l.1.into())
        .collect();
    lines.sort();
    lines
}

/// Script that appends a line to one file in the writable layer and one in an anonymous volume,
/// then prints both line counts.
const COUNT_SCRIPT: &str = "echo x >>/own; echo x >>/data/kept; \
                     echo own $(wc -l </own) volume $(wc -l </data/kept)";

#[test]
fn image_volumes_keep_mount_points_and_can_be_overridden() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let mut registry = Registry::new();
    registry.serve(&agent.host);
    let layer = registry.scratch().join("busybox.tar");
    fs::copy(agent.dir().join("busybox.tar"), &layer).unwrap();
    let mount_points: Vec<String> = (0..8).map(|number| format!("/v{number}")).collect();
    let volumes: Value =
        mount_points.iter().map(|mount_point| (mount_point.clone(), json!({}))).collect();
    let command = "for v in /v*; do cat $v/name; echo $v >$v/name; done 2>/dev/null";
    let config = json!({"Cmd": ["sh", "-c", command], "Volumes": volumes});
    let _digest = registry.put("eight", "1", &[layer], &config);
    let image = format!("{}/eight:1", registry.address());
    agent.must(&["create", "--name", "eight", "-v", "named:/v3/", &image]);
    agent.must(&["start", "-a", "eight"]);
    for _ in 0..4 {
        let shown = agent.must(&["start", "-a", "eight"]);
        assert_eq!(
            shown.lines().collect::<Vec<_>>(),
            mount_points,
            "each volume should keep its own data"
        );
    }
    let own = agent.dir().join("data/volumes/named/_data/name");
    assert_eq!(
        fs::read_to_string(own).unwrap(),
        "/v3\n",
        "the named volume should replace the image's volume"
    );
    agent.must(&["rm", "-v", "eight"]);
    assert_eq!(agent.must(&["volume", "ls", "-q"]), "named\n");
}

#[test]
fn manual_restart_does_not_trigger_restart_policy() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let command = "echo up; trap 'exit 1' TERM; while :; do sleep 0.05; done";
    agent.must(&[
        "run",
        "-d",
        "--name",
        "web",
        "--restart",
        "always",
        "busybox",
        "sh",
        "-c",
        command,
    ]);
    for _ in 0..15 {
        agent.must(&["restart", "web"]);
    }
    // Allow time for any automatic restart to happen.
    agent.must(&["run", "--rm", "busybox", "sleep", "0.5"]);
    let starts = agent.must(&["logs", "web"]);
    assert_eq!(starts.lines().count(), 16, "{starts}\n{}", agent.log());
    let shown: Value =
        serde_json::from_str(&agent.must(&["inspect", "--format", "api", "web"])).unwrap();
    assert_eq!(shown[0]["summary"]["state"]["restartCount"].as_u64().unwrap_or(0), 0, "{shown}");
}

#[test]
fn kill_aborts_automatic_restart() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let command = "[ -e /ran ] && exec sleep 1000; touch /ran";
    // Many volumes slow down the start.
    let volumes: Vec<String> = (0..1000).map(|number| format!("--volume=/v{number}")).collect();
    let mut run = vec!["run", "-d", "--name", "web", "--restart", "always"];
    run.extend(volumes.iter().map(String::as_str));
    agent.must(&[&run[..], &["busybox", "sh", "-c", command]].concat());
    let is_restarting = |log: &String| log.contains("to=\"CONTAINER_STATUS_RESTARTING");
    until("the container has exited", || agent.log(), is_restarting);
    // Wait out the first restart delay.
    std::thread::sleep(std::time::Duration::from_millis(150));
    agent.must(&["kill", "web"]);
    assert_eq!(agent.must(&["ps", "-q"]), "");
}

#[test]
fn container_stopped_on_full_disk_stays_stopped_after_reboot() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.limit_data("48m");
    agent.restart();
    agent.import_busybox();
    // Truncate the generated /etc files so that stopping the container frees no space.
    let command =
        "for f in hosts hostname resolv.conf; do : >/etc/$f; done; echo ready; sleep 1000";
    let run = ["run", "-d", "--name", "web", "--restart", "unless-stopped"];
    agent.must(&[&run[..], &["busybox", "sh", "-c", command]].concat());
    until("the container is ready", || agent.must(&["logs", "web"]), |logs| logs == "ready\n");
    let filler = agent.dir().join("data/filler");
    fs::write(&filler, vec![1; 48 << 20]).unwrap_err();
    agent.must(&["stop", "-t", "0", "web"]);
    agent.kill("-9");
    fs::remove_file(filler).unwrap();
    agent.reboot();
    // Allow time for any automatic restart to happen.
    agent.must(&["run", "--rm", "busybox", "sleep", "1"]);
    assert_eq!(agent.must(&["ps", "-q"]), "");
}

#[test]
fn nested_volumes_do_not_fill_disk() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.limit_data("200m");
    agent.restart();
    agent.import_busybox();
    // This many copies fit on the disk only by using the free space reserve.
    let free =
        Command::new("df").args(["-m", "--output=avail"]).arg(agent.dir().join("data")).output();
    let free = String::from_utf8(free.unwrap().stdout).unwrap();
    let copies = free.split_whitespace().last().unwrap().parse::<usize>().unwrap() - 6;
    let mount_points: Vec<String> = (1..=copies).map(|depth| "/v".repeat(depth)).collect();
    let (last, all) = (mount_points.last().unwrap(), mount_points.join(" "));
    let write = format!("mkdir -p {last} && yes | head -c 1048576 >{last}/file");
    fs::create_dir(agent.dir().join("nest")).unwrap();
    let _path =
        agent.file("nest/Dockerfile", &format!("FROM busybox\nRUN {write}\nVOLUME {all}\n"));
    agent.must(&["build", "-q", "-t", "nest", agent.dir().join("nest").to_str().unwrap()]);
    let refused = agent.ctl(&["create", "nest", "true"]);
    assert!(refused.stderr.contains("No space"), "{}", refused.stderr);
}

#[test]
fn container_that_exits_during_agent_crash_is_not_rerun() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let gates = agent.dir().join("gates");
    fs::create_dir(&gates).unwrap();
    let mount = format!("type=bind,source={},target=/gates", gates.display());
    let script = "echo once; until [ -e /gates/$0 ]; do usleep 50000; done";
    let until_open = |gate| ["--mount", &mount, "busybox", "sh", "-c", script, gate];
    for number in 0..10 {
        let run = ["run", "-d", "--name", &format!("job{number}"), "--restart", "on-failure"];
        agent.must(&[&run[..], &until_open("single")].concat());
    }
    let create = ["service", "create", "--detach", "--name", "jobs", "--mode", "replicated-job"];
    let options = ["--replicas", "10", "--restart-condition", "on-failure"];
    agent.must(&[&create[..], &options, &until_open("tasks")].concat());
    until("all tasks are running", || log_lines(&agent, "jobs").len(), |count| *count == 10);
    let run = agent.dir().join("run/containers");
    let exits = || fs::read_dir(&run).unwrap().count();
    for gate in ["single", "tasks"] {
        let (before, begin) = (exits(), Instant::now());
        fs::write(gates.join(gate), "").unwrap();
        // Kill the agent just after the runtime has deleted the first exit status.
        while exits() >= before && begin.elapsed() < Duration::from_secs(10) {
            std::thread::sleep(Duration::from_micros(100));
        }
        kill_process(Pid::from_raw(agent.pid().cast_signed()).unwrap(), Signal::KILL).unwrap();
        agent.kill("-9");
        agent.restart();
        until("the standalone containers have exited", exits, |count| *count <= 10);
    }
    let job = || agent.ctl(&["service", "ls", "--format", "api"]).stdout;
    until("the job has completed", job, |text| text.contains("\"completed\": \"10\""));
    until("all containers have exited", || agent.must(&["ps", "-q"]), String::is_empty);
    for number in 0..10 {
        let name = format!("job{number}");
        assert_eq!(agent.must(&["logs", &name]), "once\n", "{name}: {}", agent.log());
        let shown: Value =
            serde_json::from_str(&agent.must(&["inspect", "--format", "api", &name])).unwrap();
        assert_eq!(shown[0]["summary"]["state"]["exitCode"].as_i64().unwrap_or(0), 0, "{shown}");
    }
    assert_eq!(log_lines(&agent, "jobs"), ["once"; 10], "{}", agent.log());
}

#[test]
fn replacement_task_inherits_layer_and_volumes() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let command = format!("{COUNT_SCRIPT}; [ $(wc -l </own) -ge 3 ] || exit 1; exec sleep 1000");
    let mount = ["--mount", "type=volume,target=/data"];
    let args = [&["service", "create", "--name", "db", "--restart-delay", "0s"][..], &mount];
    agent.must(&[&args.concat()[..], &["busybox", "sh", "-c", &command]].concat());
    let first = ["own 1 volume 1", "own 2 volume 2", "own 3 volume 3"];
    until("the task has crashed twice", || log_lines(&agent, "db"), |lines| lines == &first);

    agent.reboot();
    let again = "own 4 volume 4".to_owned();
    until(
        "the task resumes with its data after the reboot",
        || log_lines(&agent, "db"),
        |lines| lines.contains(&again),
    );
    let shown = agent.must(&["service", "ps", "db"]);
    assert!(!shown.contains("started with"), "{shown}");

    agent.must(&[
        "service",
        "update",
        "--args",
        &format!("sh -c '{COUNT_SCRIPT}; sleep 1000'"),
        "db",
    ]);
    let lines = log_lines(&agent, "db");
    assert!(
        lines.contains(&"own 1 volume 5".to_owned()),
        "the volume should survive a spec change: {lines:?}"
    );
    let shown = agent.must(&["service", "ps", "db"]);
    assert!(!shown.contains("started with"), "{shown}");

    agent.must(&["service", "rm", "db"]);
    let prune = || agent.must(&["volume", "prune", "-af"]);
    until("the kept volume is pruned", prune, |pruned| pruned.contains("Deleted Volumes"));
    let left = || {
        let data = agent.dir().join("data");
        let mut names = Command::new("ls");
        names.arg(data.join("volumes")).arg(data.join("images/snapshots"));
        String::from_utf8(names.output().unwrap().stdout).unwrap()
    };
    until("the service's storage is removed", left, |text| {
        text.lines().all(|l| l.is_empty() || l.ends_with(':'))
    });
}

/// Creates a service that, on each start, lists the files in its writable layer and its anonymous
/// volume.
fn create_service(agent: &Agent, name: &str, delay: &str, options: &[&str]) {
    let command = "echo start $(ls /data /keep 2>&1 | grep -v :); touch /data/kept; \
                   mkdir -p /keep; touch /keep/own; exec sleep 1000";
    let usual = ["--stop-grace-period", "0s", "--mount", "type=volume,target=/data"];
    let named = ["service", "create", "-q", "--name", name, "--restart-delay", delay];
    let args = [&named[..], &usual, options, &["busybox", "sh", "-c", command]];
    agent.must(&args.concat());
}

fn pid_of_task(agent: &Agent, name: &str) -> String {
    let tasks: Value =
        serde_json::from_str(&agent.must(&["service", "ps", name, "--format", "api"])).unwrap();
    let runs = |task: &&Value| task["status"]["state"] == "TASK_STATE_RUNNING";
    tasks.as_array().unwrap().iter().find(runs).unwrap()["status"]["pid"].to_string()
}

/// Simulates a crash by sending SIGKILL to the service's container.
fn crash(agent: &Agent, name: &str) {
    let pid = pid_of_task(agent, name);
    assert!(Command::new("kill").args(["-9", &pid]).status().unwrap().success());
}

fn wait_for_log_line(agent: &Agent, name: &str, words: &str, times: usize) {
    let found = || log_lines(agent, name);
    let is = |lines: &Vec<String>| lines.iter().filter(|line| *line == words).count() == times;
    until(&format!("{name} logs {words:?} {times} times"), found, is);
}

#[test]
fn temporary_fd_exhaustion_loses_no_data() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    agent.allow_error("Too many open files");
    create_service(&agent, "db", "0s", &[]);
    wait_for_log_line(&agent, "db", "start", 1);
    let pid = pid_of_task(&agent, "db");
    let limit = |soft: &str| {
        let args = ["--pid", &agent.pid().to_string(), &format!("--nofile={soft}:")];
        assert!(Command::new("prlimit").args(args).status().unwrap().success());
    };
    limit("3");
    assert!(Command::new("kill").args(["-9", &pid]).status().unwrap().success());
    until(
        "the agent runs out of file descriptors",
        || agent.log(),
        |log| log.matches("Too many open").count() > 5,
    );
    limit("4096");
    wait_for_log_line(&agent, "db", "start kept own", 1);
}

#[test]
fn tasks_that_never_start_preserve_previous_data() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    // Update again before the first update takes effect.
    create_service(&agent, "twice", "300ms", &[]);
    agent.must(&["service", "update", "-d", "-q", "-e", "A=1", "twice"]);
    agent.must(&["service", "update", "-q", "-e", "A=2", "twice"]);
    let lines = log_lines(&agent, "twice");
    assert!(lines.len() > 1 && lines[1..].iter().all(|line| line == "start kept"), "{lines:?}");

    // Update to an unavailable image, then roll back.
    create_service(&agent, "back", "300ms", &[]);
    agent.must(&["service", "update", "-d", "-q", "--image", "127.0.0.1:5999/no:such", "back"]);
    agent.must(&["service", "rollback", "-q", "back"]);
    crash(&agent, "back");
    wait_for_log_line(&agent, "back", "start kept own", 1);

    // Fail often enough for the first task to drop out of the task history.
    let tasks = || agent.must(&["service", "ps", "-q", "gone"]).lines().count();
    create_service(&agent, "gone", "10ms", &[]);
    agent.must(&["service", "update", "-d", "-q", "--image", "127.0.0.1:5999/no:such", "gone"]);
    crash(&agent, "gone");
    until("more than six tasks have been created", tasks, |count| *count > 6);
    agent.must(&["service", "update", "-q", "--image", "busybox", "gone"]);
    wait_for_log_line(&agent, "gone", "start kept own", 1);
}

#[test]
fn volumes_stay_in_use_during_restart_delay() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    create_service(&agent, "db", "3s", &["--mount", "type=volume,source=pg,target=/pg"]);
    crash(&agent, "db");
    agent.must(&["volume", "prune", "-f"]);
    let refused = agent.ctl(&["volume", "rm", "pg"]);
    assert!(refused.code != 0 && refused.stderr.contains("in use"), "{refused:#?}");
    wait_for_log_line(&agent, "db", "start kept own", 1);
}

#[test]
fn interrupted_stop_and_restart_resume_after_agent_crash() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let up = "trap 'exit 1' TERM; while :; do sleep 0.05; done";
    let slow = "trap '' TERM; while :; do sleep 0.05; done";
    let run = |agent: &Agent, name: &str, policy: &str, command: &str| {
        let args =
            ["run", "-d", "--name", name, "--restart", policy, "busybox", "sh", "-c", command];
        agent.must(&args);
    };
    run(&agent, "stops", "on-failure", slow);
    run(&agent, "again", "unless-stopped", slow);
    run(&agent, "crashes", "always", "exit 3");
    run(&agent, "killed", "always", up);
    let ctl = |words: &[&str]| {
        let socket = format!("unix://{}", agent.socket().display());
        let mut command = Command::new(shoal_tests::binary("ctl"));
        command.args(["--host", &socket]).args(words).spawn().unwrap()
    };
    // Kill the agent while both containers are in their grace period.
    let mut clients = [ctl(&["stop", "-t", "2", "stops"]), ctl(&["restart", "-t", "2", "again"])];
    agent.must(&["run", "--rm", "busybox", "sleep", "0.5"]);
    agent.kill("-9");
    clients.iter_mut().for_each(|child| drop(child.wait()));
    agent.restart();
    let names = || {
        let text = agent.must(&["ps", "--format", "api"]);
        let shown: Value = serde_json::from_str(&text).unwrap();
        let mut names: Vec<String> = shown
            .as_array()
            .unwrap()
            .iter()
            .map(|entry| entry["name"].as_str().unwrap().into())
            .collect();
        names.sort();
        names
    };
    until("the interrupted stop completes", names, |names| !names.contains(&"stops".to_owned()));
    until("the interrupted restart completes", names, |names| names.contains(&"again".to_owned()));
    // Killing a container between restarts, or sending it its stop signal, stops it permanently.
    agent.must(&["kill", "crashes"]);
    agent.must(&["kill", "-s", "TERM", "killed"]);
    until("only the restarted container is running", names, |names| names == &["again"]);
}

/// Waits until the service has started `starts` times and returns the file listing of the latest
/// start.
fn files_at_start(agent: &Agent, name: &str, starts: usize) -> String {
    let logs = || agent.ctl(&["service", "logs", "--raw", name]).stdout;
    let logs = until("the task has started", logs, |logs| logs.lines().count() >= starts);
    logs.lines().last().unwrap().to_owned()
}

#[test]
fn failed_start_first_update_leaves_data_with_old_task() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let order = ["--update-order", "start-first", "--update-failure-action", "rollback"];
    create_service(&agent, "db", "100ms", &order);
    let check = ["--health-cmd", "false", "--health-interval", "100ms", "--health-retries", "1"];
    let other = ["service", "update", "-q", "--args", "sleep 1000"];
    assert_ne!(agent.ctl(&[&other[..], &check, &["db"]].concat()).code, 0);
    until(
        "one container remains",
        || agent.must(&["ps", "-q"]).lines().count(),
        |count| *count == 1,
    );
    for starts in [2, 3] {
        crash(&agent, "db");
        assert_eq!(files_at_start(&agent, "db", starts), "start kept own");
        until(
            "the task is running",
            || agent.must(&["service", "ls"]),
            |list| list.contains("1/1"),
        );
    }
    let state = agent.must(&["service", "inspect", "-f", "{{.UpdateStatus.State}}", "db"]);
    assert_eq!(state, "rollback_completed\n", "a crash should not start an update");
}

#[test]
fn start_first_shares_volumes_and_rollback_restores_layer() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let order = ["--update-order", "start-first", "--update-failure-action", "rollback"];
    create_service(&agent, "db", "100ms", &order);
    let update = |options: &[&str]| {
        agent.must(&[&["service", "update", "-q"][..], options, &["db"]].concat());
    };
    let until_one_runs = || {
        until(
            "the task is running",
            || agent.must(&["service", "ls"]),
            |list| list.contains("1/1"),
        );
        until(
            "one container remains",
            || agent.must(&["ps", "-q"]).lines().count(),
            |count| *count == 1,
        );
    };
    let until_back = |starts: usize| {
        assert_eq!(files_at_start(&agent, "db", starts), "start kept own");
        let state = || agent.must(&["service", "inspect", "-f", "{{.UpdateStatus.State}}", "db"]);
        until("the rollback completes", state, |state| state == "rollback_completed\n");
    };
    update(&["--rollback-monitor", "100ms"]);

    // The new task takes over and then fails during the monitor period.
    update(&["-d", "--update-monitor", "1h", "-e", "A=1"]);
    assert_eq!(files_at_start(&agent, "db", 2), "start kept");
    until_one_runs();
    let shown = agent.must(&["service", "ps", "db"]);
    assert!(!shown.contains("started with"), "{shown}");
    crash(&agent, "db");
    until_back(3);

    // The old task crashes while the update waits for a new task that never becomes healthy.
    update(&["-d", "--health-cmd", "false", "--health-start-period", "1h"]);
    assert_eq!(files_at_start(&agent, "db", 4), "start kept");
    crash(&agent, "db");
    assert_eq!(files_at_start(&agent, "db", 5), "start kept own");
    agent.must(&["service", "rollback", "-q", "db"]);
    until_back(5);

    // Once an update completes, its storage belongs to the slot, and a rollback does not restore
    // the old layer.
    update(&[
        "--update-monitor",
        "100ms",
        "--args",
        "sh -c 'touch /data/new; echo new; sleep 1000'",
    ]);
    let layers = || fs::read_dir(agent.dir().join("data/images/snapshots")).unwrap().count();
    until("the older layers are gone", layers, |count| *count == 1);
    agent.must(&["service", "rollback", "-q", "db"]);
    wait_for_log_line(&agent, "db", "start kept new", 1);

    // The volume outlives the task it was created for, and stays for a prune after the last task.
    let volumes = agent.must(&["volume", "ls", "-q"]);
    (0..7).for_each(|_| update(&["--force", "--update-monitor", "0s"]));
    agent.must(&["volume", "prune", "-f"]);
    assert_eq!((volumes.lines().count(), agent.must(&["volume", "ls", "-q"])), (1, volumes));
    assert_eq!(agent.must(&["exec", "db.1", "ls", "/data"]), "kept\nnew\n");
    agent.must(&["service", "rm", "db"]);
    let prune = || agent.must(&["volume", "prune", "-af"]);
    until("the kept volume is pruned", prune, |pruned| pruned.contains("Deleted Volumes"));
    let left = || fs::read_dir(agent.dir().join("data/volumes")).unwrap().count();
    until("the service's storage is removed", left, |count| *count == 0);
}

#[test]
fn replacement_prefers_node_with_its_image_volumes() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let manager = &cluster.managers[0];
    manager.must(&["create", "--name", "base", "busybox"]);
    manager.must(&["commit", "--change", "VOLUME /data", "base", "db"]);
    let create = |name, rest: &[&str]| {
        let usual = ["--restart-delay", "0s", "--stop-grace-period", "0s", "--name", name];
        manager.must(&[&["service", "create", "-q"][..], &usual, rest].concat());
    };
    let wait_for_logs = |lines: &[&str]| {
        until("the task logs the expected counts", || log_lines(manager, "db"), |all| all == lines)
    };
    create("db", &["db", "sh", "-c", &format!("{COUNT_SCRIPT}; exec sleep 1000")]);
    wait_for_logs(&["own 1 volume 1"]);
    let shown = manager.must(&["service", "ps", "--format", "{{.Node}} {{.ID}}", "db"]);
    let (node, task) = shown.trim().split_once(' ').unwrap();
    // Load this node so that a new task would be scheduled on the other node.
    let same_node = format!("--constraint=node.hostname=={node}");
    create("crowd", &["--replicas", "2", &same_node, "busybox", "sleep", "1000"]);
    manager.must(&["kill", task]);
    wait_for_logs(&["own 1 volume 1", "own 2 volume 2"]);

    manager.must(&["service", "rm", "crowd"]);
    manager.must(&["node", "drain", "--move-volumes", node]);
    let read = || manager.ctl(&["exec", "db", "cat", "/data/kept"]).stdout;
    until("the task has its volume on the other node", read, |text| text == "x\nx\nx\n");
}

#[test]
fn rollback_returns_to_node_with_data() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let manager = &cluster.managers[0];
    cluster.agents().into_iter().for_each(Agent::import_busybox);
    let back = ["--update-failure-action", "rollback", "--rollback-monitor", "100ms"];
    create_service(
        manager,
        "db",
        "100ms",
        &[&back[..], &["--constraint", "node.role==manager"]].concat(),
    );
    let moved = ["--constraint-rm", "node.role==manager", "--constraint-add", "node.role==worker"];
    let failing = ["service", "update", "-q", "--accept=anonymous-volume", "--entrypoint", "false"];
    let update = [&failing[..], &moved, &["db"]];
    assert_ne!(manager.ctl(&update.concat()).code, 0);
    assert_eq!(files_at_start(manager, "db", 2), "start kept own");
}

#[test]
fn global_service_keeps_data_across_drain() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    create_service(&agent, "each", "100ms", &["--mode", "global"]);
    let node = agent.must(&["node", "ls", "-q"]);
    agent.must(&["node", "update", "--force", "--availability", "drain", node.trim()]);
    until("the task has stopped", || agent.must(&["ps", "-q"]), String::is_empty);
    agent.must(&["node", "update", "--availability", "active", node.trim()]);
    assert_eq!(files_at_start(&agent, "each", 2), "start kept own");
}

#[test]
fn delayed_task_inherits_from_crashed_interim_task() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    create_service(&agent, "db", "3s", &[]);
    let update = ["service", "update", "-d", "--accept=anonymous-volume"];
    agent.must(&[&update[..], &["--constraint-add", "node.labels.x==1", "db"]].concat());
    crash(&agent, "db");
    assert_eq!(files_at_start(&agent, "db", 2), "start kept own");
    until("the task is running", || agent.must(&["service", "ls"]), |list| list.contains("1/1"));
    crash(&agent, "db");
    until(
        "the container has exited",
        || agent.must(&["service", "ls"]),
        |list| list.contains("0/1"),
    );
    let node = agent.must(&["node", "ls", "-q"]);
    agent.must(&["node", "update", "--label-add", "x=1", node.trim()]);
    let found = files_at_start(&agent, "db", 3);
    assert!(found.starts_with("start kept"), "{found}");
}

#[test]
fn delayed_start_first_task_inherits_from_last_interim_task() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    create_service(&agent, "db", "10ms", &["--update-order", "start-first"]);
    let update = ["service", "update", "-d", "--accept=anonymous-volume"];
    agent.must(&[&update[..], &["--constraint-add", "node.labels.x==1", "db"]].concat());
    let running = || agent.must(&["ps", "-q"]);
    // Crash more times than the task history limit.
    for _ in 0..7 {
        let before = running();
        crash(&agent, "db");
        until("a replacement container is running", running, |now| {
            !now.is_empty() && *now != before
        });
        until(
            "the manager sees the task running",
            || agent.must(&["service", "ls"]),
            |list| list.contains("1/1"),
        );
    }
    let node = agent.must(&["node", "ls", "-q"]);
    agent.must(&["node", "update", "--label-add", "x=1", node.trim()]);
    wait_for_log_line(&agent, "db", "start kept", 1);
}

#[test]
fn anonymous_volumes_stay_in_use_while_slot_is_empty() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    create_service(&agent, "db", "100ms", &["--restart-condition", "none"]);
    assert_ne!(agent.ctl(&["service", "update", "-q", "--args", "false", "db"]).code, 0);
    agent.must(&["volume", "prune", "-f"]);
    agent.must(&["service", "rollback", "-q", "db"]);
    wait_for_log_line(&agent, "db", "start kept", 1);
}

#[test]
fn completed_task_files_remain_until_service_removal() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let create = ["service", "create", "-d", "--name", "once", "--restart-condition", "none"];
    agent.must(&[&create[..], &["busybox", "sh", "-c", "echo result >/out"]].concat());
    until(
        "the container has exited",
        || agent.must(&["service", "ps", "once"]),
        |all| all.contains("Complete"),
    );
    assert!(agent.must(&["cp", "once.1:/out", "-"]).contains("result\n"));
    agent.must(&["service", "rm", "once"]);
    let layers = || fs::read_dir(agent.dir().join("data/images/snapshots")).unwrap().count();
    until("no layer is left", layers, |count| *count == 0);
}

#[test]
fn pause_does_not_fail_health_check() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let check = ["--health-cmd", "sleep 1", "--health-interval", "1ms", "--health-timeout", "4s"];
    agent.must(
        &[&["run", "-d", "--name", "box"][..], &check, &["busybox", "sleep", "1000"]].concat(),
    );
    let results =
        || agent.must(&["inspect", "-f", "{{range .State.Health.Log}}{{.ExitCode}}{{end}}", "box"]);
    until("a health check has passed", results, |codes| codes.contains('0'));
    agent.must(&["pause", "box"]);
    std::thread::sleep(std::time::Duration::from_secs(5));
    let before = results();
    agent.must(&["unpause", "box"]);
    let after = until("another health check has finished", results, |codes| *codes != before);
    assert!(after.trim().bytes().all(|code| code == b'0'), "{after}");
}

#[test]
fn service_logs_include_long_lines() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let command = "for size in $(yes 22000 | head -250) $(yes 1000000 | head -5); do printf \"%${size}s\\n\" x; done; \
                   echo last; exec sleep 1000";
    agent.must(&["service", "create", "-q", "--name", "long", "busybox", "sh", "-c", command]);
    let last = || agent.must(&["logs", "--tail", "1", "long.1"]) == "last\n";
    until("all lines are logged", last, |is| *is);
    let logs = agent.must(&["service", "logs", "--raw", "long"]);
    assert_eq!((logs.lines().count(), logs.len()), (256, 250 * 22_001 + 5 * 1_000_001 + 5));
}

#[test]
fn job_completed_during_partition_is_not_rerun_on_same_node() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    let create = ["service", "create", "-d", "--name=job", "--mode=replicated-job"];
    let script = "echo ran; until [ -e /go ]; do sleep 0.1; done";
    let rest =
        ["--restart-delay=0s", "--constraint=node.role==worker", "busybox", "sh", "-c", script];
    manager.must(&[&create[..], &rest].concat());
    let tasks = || manager.must(&["service", "ps", "--format", "{{.CurrentState}}", "job"]);
    until("the task is running", tasks, |all| all.contains("Running"));
    cluster.switch.plug(2, false);
    // The exec may be killed when its container exits.
    let _ = worker.ctl(&["exec", worker.must(&["ps", "-q"]).trim(), "touch", "/go"]);
    until("a replacement task is pending", tasks, |all| all.contains("Pending"));
    cluster.switch.plug(2, true);
    let is_over = |line: &str| line.starts_with("Complete") || line.starts_with("Shutdown");
    until("both tasks have terminated", tasks, |all| all.lines().all(is_over));
    assert_eq!(log_lines(manager, "job"), ["ran"]);
}

#[test]
fn rejected_task_changes_node_only_if_volumes_are_unused() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let manager = &cluster.managers[0];
    let source = manager.dir().join("source");
    let mount = format!("--mount=type=bind,source={},target=/source", source.display());
    fs::create_dir(&source).unwrap();
    create_service(manager, "db", "100ms", &[&mount]);
    until(
        "the task has written its files",
        || manager.ctl(&["exec", "db.1", "ls", "/keep/own"]),
        |ls| ls.code == 0,
    );
    fs::remove_dir(&source).unwrap();
    crash(manager, "db");
    // Services that share a path are placed together, so this one needs its own.
    let mount = format!("--mount=type=bind,source={}-new,target=/source", source.display());
    create_service(manager, "new", "100ms", &["-d", &mount]);
    let nodes = |name| {
        let list =
            || manager.must(&["service", "ps", "--format", "{{.Node}} {{.CurrentState}}", name]);
        let tasks = until("at least four tasks are rejected", list, |tasks| {
            tasks.matches("Rejected").count() >= 4
        });
        ["m1 ", "w1 "].iter().filter(|node| tasks.contains(**node)).count()
    };
    assert_eq!((nodes("db"), nodes("new")), (1, 2));
    fs::create_dir(&source).unwrap();
    assert_eq!(files_at_start(manager, "db", 2), "start kept own");
}
