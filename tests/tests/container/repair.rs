//! The repair tools `run --like` and `exec --image`, on a worker's services.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use shoal_tests::{Agent, TestCluster, binary, serial_guard, skip, until};

const STACK: &str = r#"
x-service: &service
  image: busybox
  stop_grace_period: 0s
  deploy: {placement: {constraints: [node.role==worker]}, update_config: {monitor: 1ms}}
services:
  db:
    <<: *service
    command: [sh, -c, "echo row >/dev/shm/index.html; exec httpd -f -p 8080 -h /dev/shm"]
    user: "70:71"
    init: true
    cap_drop: [ALL]
  web:
    <<: *service
    command: [sleep, "1000"]
    volumes: ["data:/data"]
    secrets: [key]
volumes: {data: {}}
secrets: {key: {file: ./key}}
"#;

#[test]
fn repair_tools_work_on_another_node() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    cluster.agents().into_iter().for_each(Agent::import_busybox);
    let manager = &cluster.managers[0];
    let _ = manager.file("key", "hush");
    manager.must(&["stack", "deploy", "-f", &manager.file("app.yml", STACK), "app"]);

    debug_container_sees_task(manager);
    debug_container_joins_user_namespace(manager);
    debug_container_counts_toward_limits_of_target(manager);
    debug_container_shares_fate_of_target(manager);
    debug_container_ends_with_its_session(manager, &mut cluster.workers[0]);
    like_needs_no_task(manager);
}

fn debug_container_sees_task(manager: &Agent) {
    let debug = |line| manager.must(&["exec", "--image", "busybox", "app_db", "sh", "-c", line]);
    assert_eq!(debug("cat $TARGET_ROOT/dev/shm/index.html"), "row\n");
    assert_eq!(debug("wget -qO- http://127.0.0.1:8080"), "row\n");

    let privileges = "id -u; grep -E '^(Cap|Seccomp:)' /proc/self/status";
    assert_eq!(debug(privileges), manager.must(&["exec", "app_db", "sh", "-c", privileges]));
    manager.expect_exit(3, &["exec", "--image", "busybox", "app_db", "sh", "-c", "exit 3"]);

    let missing = manager.expect_exit(127, &["exec", "app_db", "zsh"]);
    assert!(missing.stderr.contains("ctl exec --image"), "{missing:#?}");
}

fn debug_container_joins_user_namespace(agent: &Agent) {
    agent.must(&["run", "-d", "--userns", "remapped", "--name", "box", "busybox", "sleep", "1000"]);
    let namespace = agent.must(&["exec", "box", "readlink", "/proc/self/ns/user"]);
    agent.must(&["exec", "box", "touch", "/own"]);

    let line = "cat $TARGET_ROOT/own && readlink /proc/self/ns/user";
    assert_eq!(agent.must(&["exec", "--image", "busybox", "box", "sh", "-c", line]), namespace);
}

fn debug_container_counts_toward_limits_of_target(agent: &Agent) {
    // Either set of 20 processes fits the limit, but not both.
    let forks = "for n in $(seq 20); do sleep 1000 & done";
    let script = format!("{forks}; wait");
    agent.must(&[
        "run",
        "-d",
        "--name",
        "full",
        "--pids-limit",
        "30",
        "busybox",
        "sh",
        "-c",
        &script,
    ]);
    until("the target has forked", || agent.must(&["top", "full"]), |top| top.lines().count() > 21);

    let limited = agent.ctl(&["exec", "--image", "busybox", "full", "sh", "-c", forks]);
    assert!(limited.stderr.contains("fork"), "{limited:#?}");
    agent.must(&["rm", "-f", "full"]);
}

/// In the host's PID namespace, only the cgroup ties the two containers together.
fn debug_container_shares_fate_of_target(agent: &Agent) {
    let log = agent.file("ticks", "");
    let mount = format!("{log}:/ticks");
    let options = ["--name", "outer", "--pid", "host", "-v", &mount];
    agent.must(&[&["run", "-d"][..], &options[..], &["busybox", "sleep", "1000"][..]].concat());
    let written = || std::fs::read(&log).unwrap().len();
    let is_writing = || {
        let before = written();
        std::thread::sleep(Duration::from_millis(200));
        written() > before
    };

    let script = "exec 3>>$TARGET_ROOT/ticks; while echo >&3; do sleep 0.01; done";
    let mut client = Command::new(binary("ctl"))
        .args(["--host", &format!("unix://{}", agent.socket().display())])
        .args(["exec", "--image", "busybox", "outer", "sh", "-c", script])
        .stdin(Stdio::null())
        .spawn()
        .unwrap();
    until("the debug container writes", written, |bytes| *bytes > 0);

    agent.must(&["pause", "outer"]);
    assert!(!is_writing(), "the pause has not reached the debug container");
    agent.must(&["unpause", "outer"]);

    assert!(agent.must(&["top", "outer"]).contains("exec 3"));
    agent.must(&["exec", "--image", "busybox", "outer", "true"]);
    until("the end of another session leaves it running", is_writing, |writes| *writes);

    agent.must(&["stop", "-t", "5", "outer"]);
    assert!(!is_writing(), "the debug container has outlived its target");
    assert!(!client.wait().unwrap().success());
}

fn debug_container_ends_with_its_session(manager: &Agent, worker: &mut Agent) {
    let is_listed = |worker: &Agent| worker.must(&["ps", "-a"]).contains("sleep 500");
    let begin = |worker: &Agent| -> Child {
        let client = Command::new(binary("ctl"))
            .args(["--host", &format!("unix://{}", manager.socket().display())])
            .args(["exec", "--image", "busybox", "app_db", "sleep", "500"])
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        until("the debug container exists", || is_listed(worker), |listed| *listed);
        client
    };

    let mut client = begin(worker);
    client.kill().unwrap();
    client.wait().unwrap();
    until("the disconnect removes it", || is_listed(worker), |listed| !*listed);

    let mut client = begin(worker);
    worker.kill("-9");
    worker.restart_worker();
    client.wait().unwrap();
    until("the new agent removes it", || is_listed(worker), |listed| !*listed);

    // A worker serves other nodes only once it has reached a manager.
    until(
        "the worker is back",
        || manager.ctl(&["exec", "app_web", "true"]),
        |exec| exec.code == 0,
    );
}

fn like_needs_no_task(manager: &Agent) {
    let like = |service, line| manager.must(&["run", "--rm", "--like", service, "sh", "-c", line]);
    manager.must(&["exec", "app_web", "sh", "-c", "echo kept >/data/file"]);
    manager.must(&["service", "scale", "app_web=0"]);
    let line = "cat /data/file /run/secrets/key; wget -qO- http://db:8080";
    assert_eq!(like("app_web", line), "kept\nhushrow\n");

    manager.must(&["stack", "stop", "app"]);
    assert_eq!(like("app_web", "cat /run/secrets/key"), "hush");
    assert_eq!(like("app_db", "id -u"), "70\n");
}
