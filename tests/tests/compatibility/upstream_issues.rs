//! Regression tests for bugs reported against Docker, Compose, Swarm and Nomad.
//!
//! Other such tests are grouped by topic: migrations and shared networks in `projects`, namespaces
//! and limits in `attributes`, volumes in `volumes`, unavailable images in `services`, and
//! disconnected execs in `containers`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use shoal_tests::connectivity::get;
use shoal_tests::{Agent, TestCluster, binary, serial_guard, skip, until};

fn start() -> Agent {
    let agent = Agent::start();
    agent.import_busybox();
    agent
}

fn deploy(agent: &Agent, name: &str, text: &str) -> shoal_tests::Output {
    let file = agent.file(&format!("{name}.yml"), text);
    agent.ctl(&["stack", "deploy", "-f", &file, "--timeout", "60s", name])
}

fn must_deploy(agent: &Agent, name: &str, text: &str) {
    let output = deploy(agent, name, text);
    assert_eq!(output.code, 0, "{output:#?}\n{}", agent.ctl(&["stack", "ps", name]).stdout);
}

/// docker/compose#9938: quotes, `#` and variables in env files.
#[test]
fn env_file_quotes_comments_and_variables_are_parsed() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let variables = r##"K0=val#kept
K1="val #kept" # gone
K2='a"#"b'
K3="a\"#\"b"
K4=one # gone
K5=
K6=${K0}-more
K7='${K0}'
"##;
    fs::write(agent.dir().join("app.env"), variables).unwrap();
    fs::write(agent.dir().join(".env"), "BASE=x\nFROM_DOTENV=${BASE}/y\n").unwrap();
    let text = "services:
  web:
    image: busybox
    env_file: app.env
    environment: [FROM_DOTENV]
    command: sleep 1000
    stop_grace_period: 0s
";
    must_deploy(&agent, "t1", text);
    let seen = agent.must(&["exec", "t1_web", "sh", "-c", "env | grep -E '^(K|FROM)' | sort"]);
    let expected = "FROM_DOTENV=x/y\nK0=val#kept\nK1=val #kept\nK2=a\"#\"b\nK3=a\"#\"b\nK4=one\nK5=\n\
                 K6=val#kept-more\nK7=${K0}\n";
    assert_eq!(seen, expected);
}

/// docker/compose#13391: a failed or interrupted deploy breaks the next deploy.
#[test]
fn interrupted_deploys_do_not_block_next_deploy() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let dir = agent.dir().join("mounted");
    let text = format!(
        "services:
  web:
    image: busybox
    container_name: web
    command: sleep 1000
    stop_grace_period: 0s
    volumes:
      - {{type: bind, source: {}, target: /data, bind: {{create_host_path: false}}}}
",
        dir.display()
    );
    let file = agent.file("t4.yml", &text);
    let socket = format!("unix://{}", agent.socket().display());
    for milliseconds in [50, 200, 500, 1000] {
        let args = ["--host", &socket, "stack", "deploy", "-f", &file, "t4"];
        let mut command = Command::new(binary("ctl"));
        let mut client =
            command.args(args).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        sleep(Duration::from_millis(milliseconds));
        let _ = client.kill();
        client.wait().unwrap();
    }
    fs::create_dir(&dir).unwrap();
    must_deploy(&agent, "t4", &text);
    assert_eq!(agent.must(&["ps", "-aq"]).lines().count(), 1, "no stale containers should remain");
    assert_eq!(agent.must(&["exec", "web", "echo", "there"]), "there\n");
    agent.must(&["stack", "rm", "t4"]);
    // The shared cgroup and network device persist for the agent's lifetime.
    let traces = || agent.leftovers();
    until("no shims or containers remain", traces, |now| {
        now.starts_with("shims: 0\ncontainers: 0\n")
    });
}

/// Dokploy/dokploy#2497: both successful and failed deploys cause downtime.
#[test]
fn successful_and_failed_updates_cause_no_downtime() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let text = |version: u32, wait: u32| {
        format!(
            "services:
  web:
    image: busybox
    command: sh -c 'sleep {wait}; echo {version} > /tmp/index.html; exec httpd -f -p 80 -h /tmp'
    ports: ['8105:80']
    stop_grace_period: 1s
    healthcheck: {{test: 'wget -qO- http://127.0.0.1/', interval: 1s, start_period: 30s, start_interval: 200ms}}
    deploy:
      update_config: {{order: start-first, failure_action: rollback, monitor: 1s, x-shoal-progress-deadline: 6s}}
"
        )
    };
    must_deploy(&agent, "t5", &text(1, 0));
    let is_over = AtomicBool::new(false);
    let seen = scope(|scope| {
        let client = scope.spawn(|| {
            let mut seen = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                let response = agent.host.get_from_outside(8105, "/").unwrap_or("lost".to_owned());
                if seen.last() != Some(&response) {
                    seen.push(response);
                }
                sleep(Duration::from_millis(20));
            }
            seen
        });
        let second = deploy(&agent, "t5", &text(2, 2));
        let third = deploy(&agent, "t5", &text(3, 600));
        is_over.store(true, Ordering::Relaxed);
        assert_eq!(second.code, 0, "{second:#?}");
        assert_eq!(third.code, 1, "{third:#?}");
        client.join().unwrap()
    });
    // With start-first, both versions may respond briefly.
    assert!(seen.iter().all(|response| ["1\n", "2\n"].contains(&response.as_str())), "{seen:?}");
    assert_eq!([&seen[0], &seen[seen.len() - 1]], ["1\n", "2\n"]);
}

/// A `ctl` process that follows a log and writes it to a file.
struct LogFollower(Child, std::path::PathBuf);

impl LogFollower {
    fn new(agent: &Agent, name: &str, args: &[&str]) -> Self {
        let path = agent.dir().join(name);
        let socket = format!("unix://{}", agent.socket().display());
        let mut command = Command::new(binary("ctl"));
        let command = command.args(["--host", &socket]).args(args);
        Self(command.stdout(File::create(&path).unwrap()).spawn().unwrap(), path)
    }

    fn lines(&self) -> Vec<String> {
        fs::read_to_string(&self.1).unwrap().lines().map(str::to_owned).collect()
    }
}

impl Drop for LogFollower {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Simulates `ctl service logs web | less`.
#[test]
fn stalled_log_reader_blocks_neither_node_nor_other_readers() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let create = |name, line| {
        let options = ["service", "create", "-q", "--stop-grace-period", "0s", "--name", name];
        agent.must(&[&options[..], &["busybox", "sh", "-c", line]].concat())
    };
    create("loud", "yes $(seq -s, 250) | head -n 9000; echo last; sleep 1000");
    let last = || agent.must(&["service", "logs", "--tail", "1", "loud"]);
    until("all lines are logged", last, |line| line.contains("last"));
    let mut reader = Command::new(binary("ctl"));
    reader.arg("--host").arg(format!("unix://{}", agent.socket().display()));
    let mut reader =
        reader.args(["service", "logs", "loud"]).stdout(Stdio::piped()).spawn().unwrap();
    // Wait for all buffers to fill and for the heartbeat timeout to pass.
    sleep(Duration::from_secs(8));
    let log = agent.log();
    let mut other = Command::new("timeout");
    other
        .arg("30")
        .arg(binary("ctl"))
        .arg("--host")
        .arg(format!("unix://{}", agent.socket().display()));
    let other = other.args(["service", "logs", "--tail", "1", "loud"]).output().unwrap();
    reader.kill().unwrap();
    reader.wait().unwrap();
    assert!(!log.contains("stopped acknowledging heartbeats"), "{log}");
    assert!(String::from_utf8_lossy(&other.stdout).contains("last"), "{other:?}");
    create("next", "sleep 1000");
}

/// docker/cli#5305: `logs -f` exits when the container restarts.
#[test]
fn logs_are_followed_through_restarts_and_new_tasks() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let line = "cat /proc/sys/kernel/random/uuid; ";
    let once = format!("{line} exec sleep 1000");
    let run = ["run", "-d", "--name", "t20", "--restart", "always", "busybox", "sh", "-c", &once];
    agent.must(&run);
    let again = format!("{line} sleep 0.5; exit 1");
    agent.must(&["service", "create", "-d", "--name", "t20s", "busybox", "sh", "-c", &again]);
    let single = LogFollower::new(&agent, "single", &["logs", "-f", "t20"]);
    let service =
        LogFollower::new(&agent, "service", &["service", "logs", "-f", "--no-task", "t20s"]);
    for restarts in 1..=3 {
        until("the container has started", || single.lines(), |lines| lines.len() >= restarts);
        agent.must(&["restart", "-t", "0", "t20"]);
    }
    until(
        "the follower has output from every restart",
        || single.lines(),
        |lines| lines.len() >= 4,
    );
    until("the follower has output from three tasks", || service.lines(), |lines| lines.len() >= 3);
    for lines in [single.lines(), service.lines()] {
        let different: BTreeSet<&String> = lines.iter().collect();
        assert_eq!(different.len(), lines.len(), "duplicate log lines: {lines:#?}");
    }
}

/// hashicorp/nomad#14925: updating while a node is partitioned. moby/moby#32299: a port published
/// on 127.0.0.1 is reachable externally.
#[test]
fn partitioned_node_catches_up_and_loopback_port_stays_local() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let manager = &cluster.managers[0];
    let text = |version: u32| {
        format!(
            "services:
  web:
    image: busybox
    command: sh -c 'echo {version} > /tmp/index.html; exec httpd -f -p 80 -h /tmp'
    ports: ['8122:80', '127.0.0.1:8108:80']
    stop_grace_period: 0s
    deploy: {{replicas: 3, placement: {{max_replicas_per_node: 1}}, update_config: {{parallelism: 0, monitor: 0s}}}}
"
        )
    };
    must_deploy(manager, "t22", &text(1));
    let hosts: Vec<_> = cluster.agents().iter().map(|agent| &agent.host).collect();
    for (index, host) in hosts.iter().enumerate() {
        let own = || get(host, "http://127.0.0.1:8108");
        until("the service responds on each node's loopback", own, |response| {
            response.as_deref() == Some("1\n")
        });
        let other = format!("http://{}:8108", hosts[(index + 1) % 3].address());
        assert_eq!(get(host, &other), None, "{other}");
    }
    cluster.switch.plug(3, false);
    let nodes = || cluster.nodes(manager);
    until("w2 is down", nodes, |nodes| nodes["w2"].state != "READY");
    let begun = Instant::now();
    let _ =
        manager.ctl(&["stack", "deploy", "-d", "-f", &manager.file("t22.yml", &text(2)), "t22"]);
    let responses =
        |host| (0..6).filter_map(|_| get(host, "http://127.0.0.1:8122")).collect::<Vec<_>>();
    let is_new = |responses: &Vec<String>| {
        responses.len() == 6 && responses.iter().all(|response| response == "2\n")
    };
    for host in &hosts[..2] {
        until("the reachable nodes serve the new version", || responses(host), is_new);
    }
    println!("updated after {:.1} s", begun.elapsed().as_secs_f64());
    let running = manager.running("t22");
    cluster.switch.plug(3, true);
    until("w2 is ready again", nodes, |nodes| nodes["w2"].state == "READY");
    for host in &hosts {
        let seen = || (responses(host), manager.must(&["stack", "ps", "t22"]));
        until("every node serves only the new version", seen, |(responses, _)| is_new(responses));
    }
    let now = || manager.running("t22");
    until("three tasks are running", now, |tasks| tasks.len() == 3);
    assert!(
        running.iter().filter(|task| now().contains(task)).count() >= 2,
        "the updated tasks should keep running"
    );
    manager.must(&["stack", "rm", "t22"]);
}

/// docker/compose#11131: a health check that passes during the start period should count
/// immediately. moby/moby#47153: a container is never retried if its mount or address is missing at
/// boot.
#[test]
fn early_health_check_counts_and_boot_failures_are_retried() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let text = "services:
  db:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    healthcheck: {test: 'true', interval: 2s, start_period: 30s}
  web:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    depends_on: {db: {condition: service_healthy}}
";
    let begun = Instant::now();
    must_deploy(&agent, "t24", text);
    assert!(begun.elapsed() < Duration::from_secs(12), "{:?}", begun.elapsed());
    agent.must(&["stack", "rm", "t24"]);

    let dir = agent.dir().join("late");
    fs::create_dir(&dir).unwrap();
    let own = ["address", "add", "192.0.2.9/24", "dev", "up0"];
    let _ = agent.host.run("ip", &own);
    let mount = format!("type=bind,src={},dst=/d", dir.display());
    let run = [
        "run",
        "-d",
        "--name",
        "t24",
        "--restart",
        "always",
        "--mount",
        &mount,
        "-p",
        "192.0.2.9:8124:80",
    ];
    agent.must(&[&run[..], &["busybox", "httpd", "-f", "-p", "80"]].concat());
    fs::remove_dir(&dir).unwrap();
    agent.reboot();
    let is_up = || agent.ctl(&["exec", "t24", "true"]).code == 0;
    assert!(!is_up(), "the container should not start without its mount and address");
    fs::create_dir(&dir).unwrap();
    let _ = agent.host.run("ip", &own);
    until("the container is running", is_up, |is_up| *is_up);
}
