//! End-to-end service tests: the examples in docs/guides, updates under load, rollbacks, jobs,
//! secrets and placement.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::time::{Duration, Instant};

use serde_json::Value;
use shoal_tests::{Agent, Host, TestCluster, serial_guard, skip, until};

/// Flags that shorten the monitoring periods for tests.
const QUICK: [&str; 4] = ["--update-monitor", "500ms", "--rollback-monitor", "500ms"];

/// Compose keys that must appear in an example in docs/guides.
const DOCUMENTED_KEYS: [&str; 26] = [
    "condition",
    "constraints",
    "delay",
    "failure_action",
    "generic_resources",
    "healthcheck",
    "limits",
    "max_attempts",
    "max_failure_ratio",
    "max_replicas_per_node",
    "mode",
    "monitor",
    "order",
    "parallelism",
    "preferences",
    "reservations",
    "rollback_config",
    "window",
    "x-shoal-affinity",
    "x-shoal-anti-affinity",
    "x-shoal-max-concurrent",
    "x-shoal-disposable",
    "x-shoal-priority",
    "x-shoal-progress-deadline",
    "x-shoal-schedule",
    "x-shoal-strategy",
];

fn create(agent: &Agent, args: &[&str], image_and_command: &[&str]) {
    let is_job = args.iter().any(|arg| arg.contains("job") || *arg == "--schedule");
    let quick = if is_job { &[] } else { &QUICK[..] };
    let first = ["service", "create", "--stop-grace-period", "0s"];
    agent.must(&[&first[..], quick, args, image_and_command].concat());
}

fn inspect(agent: &Agent, service: &str) -> Value {
    let text = agent.must(&["service", "inspect", "--format", "api", service]);
    serde_json::from_str::<Value>(&text).unwrap()[0].clone()
}

fn tasks(agent: &Agent, service: &str) -> Vec<Value> {
    let text = agent.must(&["service", "ps", service, "--format", "api"]);
    serde_json::from_str::<Value>(&text).unwrap().as_array().unwrap().clone()
}

fn in_state(agent: &Agent, service: &str, state: &str) -> usize {
    let state = format!("TASK_STATE_{state}");
    tasks(agent, service).iter().filter(|task| task["status"]["state"] == state.as_str()).count()
}

#[test]
fn guide_examples_deploy() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    // Labels and resources that the examples require.
    let flags = [
        "--label",
        "disk=ssd",
        "--generic-resource",
        "gpu=GPU-1",
        "--generic-resource",
        "gpu=GPU-2",
    ];
    let mut agent = Agent::on(Host::new(), &flags);
    agent.restart();
    agent.import_busybox();
    let guides = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guides")).unwrap();
    let paths: BTreeSet<_> = guides.map(|entry| entry.unwrap().path()).collect();
    let pages: String = paths.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    let (mut names, mut examples) = (Vec::new(), String::new());
    for block in pages.split("```yaml\n").skip(1) {
        let text = block.split("```").next().unwrap();
        let Some(name) = text.strip_prefix("# example: ").and_then(|text| text.lines().next())
        else {
            continue;
        };
        let file = agent.file(&format!("{name}.yml"), text);
        agent.must(&["stack", "deploy", "-f", &file, name, "--timeout", "60s"]);
        agent.must(&["stack", "rm", name]);
        names.push(name.to_owned());
        examples += text;
    }
    assert!(names.len() >= 25, "{names:?}");
    for key in DOCUMENTED_KEYS {
        assert!(examples.contains(&format!("{key}:")), "no example has {key}");
    }
    assert_eq!(agent.must(&["secret", "ls", "-q"]) + &agent.must(&["config", "ls", "-q"]), "");
}

#[test]
#[ignore = "make acceptance"]
fn twenty_updates_under_load_lose_no_request() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_hello();
    let file = agent.file(
        "load.yml",
        "services:\n  web:\n    image: shoal-hello\n    command: [/hello, web]\n    ports: [\"8080:8080\"]\n    \
         environment: {VERSION: \"0\"}\n    healthcheck:\n      \
         test: [CMD, /hello, check, \"http://127.0.0.1:8080/health\"]\n      interval: 1s\n    \
         deploy:\n      replicas: 2\n      \
         update_config: {order: start-first, parallelism: 0, monitor: 0s}\n",
    );
    agent.must(&["stack", "deploy", "-f", &file, "load", "--timeout", "60s"]);
    let url = format!("http://{}:8080/health#[1-1000000]", agent.host.address());
    let log = agent.dir().join("answers");
    let mut load = agent
        .host
        .command_outside("curl")
        .args(["-s", "-m", "5", "-o", "/dev/null", "-w", "%{http_code}\n", "-H"])
        .args(["Connection: close", &url])
        .stdout(File::create(&log).unwrap())
        .spawn()
        .unwrap();
    for number in 1..=20 {
        let variable = format!("VERSION={number}");
        agent.must(&["service", "update", "-q", "--env", &variable, "load_web"]);
    }
    load.kill().unwrap();
    load.wait().unwrap();
    let responses = fs::read_to_string(&log).unwrap();
    // The last line may be truncated.
    let whole = responses.rsplit_once('\n').unwrap().0;
    let failed: Vec<&str> = whole.lines().filter(|code| *code != "200").collect();
    println!("{} requests, {} failed", whole.lines().count(), failed.len());
    assert!(failed.is_empty(), "{failed:?}");
    assert!(whole.lines().count() > 200);
    assert_eq!(inspect(&agent, "load_web")["specVersion"], "21");
}

#[test]
fn failed_update_pauses_or_rolls_back_with_reason() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    create(&agent, &["--name", "web", "--replicas", "3"], &["busybox", "sleep", "1000"]);
    let before = tasks(&agent, "web");
    // A missing image.
    let failed = agent.ctl(&["service", "update", "--image", "none:1", "web"]);
    assert!(failed.code == 1 && failed.stderr.contains("update is paused"), "{failed:#?}");
    assert_eq!(in_state(&agent, "web", "RUNNING"), 3, "all tasks should still be running");
    agent.must(&["service", "rollback", "web"]);
    let after = tasks(&agent, "web");
    let runs = |tasks: &[Value]| -> Vec<String> {
        let running = tasks.iter().filter(|task| task["status"]["state"] == "TASK_STATE_RUNNING");
        running.map(|task| task["id"].to_string()).collect()
    };
    assert_eq!(runs(&after), runs(&before), "the tasks should not have been replaced");
    // A failing command, with automatic rollback.
    let failed = agent.ctl(&[
        "service",
        "update",
        "--update-failure-action",
        "rollback",
        "--args",
        "false",
        "web",
    ]);
    assert!(failed.code == 1 && failed.stderr.contains("was rolled back"), "{failed:#?}");
    assert_eq!(inspect(&agent, "web")["update"]["state"], "UPDATE_STATE_ROLLED_BACK");
    assert_eq!(in_state(&agent, "web", "RUNNING"), 3);
    let history = agent.must(&["service", "history", "web"]);
    assert!(history.contains("rolled back to revision"), "{history}");
    // A health check that never passes.
    let failed = agent.ctl(&[
        "service",
        "update",
        "--health-cmd",
        "echo no; false",
        "--health-start-period",
        "1h",
        "--update-progress-deadline",
        "3s",
        "web",
    ]);
    assert!(
        failed.code == 1 && failed.stderr.contains("health check: exit code 1: no"),
        "{failed:#?}"
    );
    let gone = agent.ctl(&["service", "rollback", "--to", "99", "web"]);
    assert!(gone.code == 1 && gone.stderr.contains("has no revision 99"), "{gone:#?}");
    agent.must(&["service", "rm", "web"]);
}

#[test]
fn jobs_complete_and_rerun() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    create(
        &agent,
        &["--name", "job", "--mode", "replicated-job", "--replicas", "5", "--max-concurrent", "2"],
        &["busybox", "sh", "-c", "sleep 0.3"],
    );
    assert_eq!(in_state(&agent, "job", "COMPLETE"), 5);
    let shown = agent.must(&["service", "ls"]);
    assert!(shown.contains("replicated job") && shown.contains("5/5 completed"), "{shown}");
    agent.must(&["service", "update", "--force", "job"]);
    assert_eq!(inspect(&agent, "job")["job"]["iteration"], "2");
    let failed = agent.ctl(&[
        "service",
        "create",
        "--name",
        "bad",
        "--mode",
        "replicated-job",
        "--restart-condition",
        "none",
        "busybox",
        "false",
    ]);
    assert!(failed.code == 1 && failed.stderr.contains("exit code 1"), "{failed:#?}");
    create(&agent, &["--name", "tick", "--schedule", "* * * * *"], &["busybox", "true"]);
    let condition = "{{.Spec.TaskTemplate.RestartPolicy.Condition}}";
    assert_eq!(agent.must(&["service", "inspect", "--format", condition, "tick"]).trim(), "none");
    // The schedule fires within a minute.
    let deadline = Instant::now() + Duration::from_secs(75);
    while in_state(&agent, "tick", "COMPLETE") == 0 {
        assert!(Instant::now() < deadline, "{:#?}", inspect(&agent, "tick")["job"]);
        std::thread::sleep(Duration::from_millis(300));
    }
    let wrong = agent.ctl(&["service", "create", "--schedule", "61 * * * *", "busybox", "true"]);
    assert!(wrong.code == 1 && wrong.stderr.contains("invalid schedule"), "{wrong:#?}");
}

#[test]
fn secrets_stay_off_disk_and_updates_reach_tasks() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    let first = agent.file("secret", "first-secret-value");
    agent.must(&["secret", "create", "key", &first, "-l", "app=web"]);
    let config = agent.file("config", "I am {{.Task.Name}} with {{secret \"key\"}}\n");
    agent.must(&["config", "create", "--template-driver", "golang", "page", &config]);
    let plain = agent.file("plain", "level-7");
    agent.must(&["config", "create", "level", &plain]);
    create(
        &agent,
        &[
            "--name",
            "web",
            "--secret",
            "source=key,target=token,uid=33,gid=33,mode=0400",
            "--config",
            "source=page,target=/etc/page",
            "--config",
            "source=level,env=LEVEL",
            "-e",
            "SLOT={{.Task.Slot}}",
        ],
        &["busybox", "sleep", "1000"],
    );
    let seen = |command: &str| agent.must(&["exec", "web.1", "sh", "-c", command]);
    assert_eq!(seen("cat /run/secrets/token"), "first-secret-value");
    assert_eq!(seen("stat -c '%u %g %a' /run/secrets/token").trim(), "33 33 400");
    assert_eq!(seen("echo $LEVEL $SLOT").trim(), "level-7 1");
    let page = seen("cat /etc/page");
    assert!(page.starts_with("I am web.1.") && page.contains("with first-secret-value"), "{page}");
    let kept = agent.ctl(&["exec", "web.1", "sh", "-c", "echo x > /run/secrets/token"]);
    assert_ne!(kept.code, 0, "the secret should be read-only");
    // The plaintext must not appear in the Raft log or the agent's state.
    let found = agent
        .host
        .run("grep", &["-rl", "first-secret-value", agent.dir().join("data").to_str().unwrap()]);
    assert_eq!(found, "");
    assert!(
        agent.must(&["secret", "inspect", "--format", "api", "key"]).find("first-secret").is_none()
    );

    let second = agent.file("secret2", "second");
    let updated = agent.must(&["secret", "update", "--wait", "key", &second]);
    assert!(updated.contains("web"), "{updated}");
    assert_eq!(seen("cat /run/secrets/token"), "second");
    // A rollback restores the old version, and a second rollback restores the new version.
    for wanted in ["first-secret-value", "second"] {
        assert!(
            agent.expect_exit(1, &["service", "rollback", "web"]).stderr.contains("secret key")
        );
        let accept = "--accept=rolled-back-revision";
        agent.must(&["service", "rollback", "--restore-secrets", accept, "web"]);
        let token = || agent.ctl(&["exec", "web.1", "cat", "/run/secrets/token"]).stdout;
        until(&format!("{wanted} is restored"), token, |token| token == wanted);
    }
    // Secrets survive an agent restart.
    agent.kill("-9");
    agent.restart();
    assert_eq!(agent.must(&["exec", "web.1", "cat", "/run/secrets/token"]), "second");
    let used = agent.ctl(&["secret", "rm", "key"]);
    assert!(used.code == 1 && used.stderr.contains("is used by web"), "{used:#?}");
    let big = agent.file("big", &"x".repeat(512_001));
    let refused = agent.ctl(&["secret", "create", "big", &big]);
    assert!(refused.code == 1 && refused.stderr.contains("512000"), "{refused:#?}");
    let taken = agent.ctl(&["secret", "create", "key", &first]);
    assert!(taken.code == 1 && taken.stderr.contains("ctl secret update key"), "{taken:#?}");
    agent.must(&["service", "rm", "web"]);
    until("the secret is unused", || agent.ctl(&["secret", "rm", "key"]).code, |code| *code == 0);
}

#[test]
fn global_mode_drain_rebalance_and_placement() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let agent = &cluster.managers[0];
    create(agent, &["--name", "all", "--mode", "global"], &["busybox", "sleep", "1000"]);
    assert_eq!(in_state(agent, "all", "RUNNING"), 3);
    agent.must(&["node", "update", "--availability", "drain", "w2"]);
    until("the node is drained", || in_state(agent, "all", "RUNNING"), |count| *count == 2);
    create(
        agent,
        &["--name", "web", "--replicas", "4", "--update-order", "start-first"],
        &["busybox", "sleep", "1000"],
    );
    agent.must(&["cluster", "update", "--rebalance", "on", "--rebalance-interval", "1s"]);
    agent.must(&["node", "update", "--availability", "active", "w2"]);
    let on = |node: &str| {
        let text = agent.must(&["node", "ps", node, "--format", "api"]);
        let tasks: Value = serde_json::from_str(&text).unwrap();
        let running = tasks.as_array().unwrap().iter().filter(|task| {
            task["status"]["state"] == "TASK_STATE_RUNNING"
                && task["desiredState"] == "TASK_STATE_RUNNING"
        });
        running.map(|task| task["serviceName"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    until(
        "the global task returns to the node",
        || on("w2"),
        |names| names.iter().any(|name| name == "all"),
    );
    until(
        "a task is rebalanced to the node",
        || on("w2"),
        |names| names.iter().any(|name| name == "web"),
    );
    until(
        "the replaced task has stopped",
        || in_state(agent, "web", "RUNNING"),
        |count| *count == 4,
    );
    // An unschedulable task reports the reason and the number of affected nodes.
    let late = agent.ctl(&[
        "service",
        "create",
        "--name",
        "big",
        "--reserve-memory",
        "900g",
        "--constraint",
        "node.hostname!=nowhere",
        "--timeout",
        "3s",
        "busybox",
        "sleep",
        "1000",
    ]);
    assert!(late.code == 1 && late.stderr.contains("3 lack memory"), "{late:#?}");
    let shown = agent.must(&["service", "ps", "--no-trunc", "big"]);
    assert!(shown.contains("no suitable node (3 lack memory)"), "{shown}");
    let never = agent.ctl(&[
        "service",
        "create",
        "--constraint",
        "node.role==manager",
        "--constraint",
        "node.role==worker",
        "busybox",
        "true",
    ]);
    assert!(never.code == 1 && never.stderr.contains("no node can satisfy both"), "{never:#?}");
    let apart = ["--name", "apart", "--replicas", "3", "--anti-affinity", "apart"];
    create(agent, &apart, &["busybox", "sleep", "1000"]);
    for node in ["m1", "w1", "w2"] {
        assert_eq!(on(node).iter().filter(|name| *name == "apart").count(), 1, "{node}");
    }
    // A task stays on the node that holds its volume.
    create(
        agent,
        &["--name", "db", "--mount", "type=volume,source=data,target=/data"],
        &["busybox", "sleep", "1000"],
    );
    let home = tasks(agent, "db")[0]["nodeId"].clone();
    for _ in 0..3 {
        agent.must(&["service", "update", "--force", "db"]);
    }
    assert!(tasks(agent, "db").iter().all(|task| task["nodeId"] == home));
    let filtered = agent.must(&["service", "ps", "-f", "desired-state=shutdown", "-q", "db"]);
    assert_eq!(filtered.lines().count(), 3);
}

/// Returns the host port of each running task, by task ID.
fn assigned_ports(agent: &Agent, service: &str) -> BTreeMap<String, u16> {
    let tasks = tasks(agent, service).into_iter();
    let running = tasks.filter(|task| task["status"]["state"] == "TASK_STATE_RUNNING");
    let port = |task: Value| {
        let number = task["status"]["ports"][0]["publishedPort"].as_u64().unwrap_or_default();
        (task["id"].as_str().unwrap().to_owned(), u16::try_from(number).unwrap())
    };
    running.map(port).collect()
}

/// Asserts that each port reaches its own task. A task responds with its hostname, which is a
/// prefix of its ID.
fn assert_ports_reach_tasks(agent: &Agent, ports: &BTreeMap<String, u16>) {
    for (task, port) in ports {
        let own = format!("{}\n", &task[..12]);
        let is_own = |response: &Option<String>| response.as_deref() == Some(own.as_str());
        until(
            "the task's port responds externally",
            || agent.host.get_from_outside(*port, "/name"),
            is_own,
        );
        until(
            "the task's port responds on loopback",
            || agent.host.get_from_loopback(*port, "/name"),
            is_own,
        );
    }
}

#[test]
fn each_task_keeps_unique_host_port() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    let serve = "mkdir -p /www && hostname > /www/name && exec httpd -f -p 80 -h /www";
    let served = ["busybox", "sh", "-c", serve];
    let args = ["--name", "web", "--replicas", "3", "--publish", "target=80,mode=host"];
    create(&agent, &args, &served);
    let ports = assigned_ports(&agent, "web");
    let numbers: BTreeSet<u16> = ports.values().copied().collect();
    assert!(numbers.len() == 3 && numbers.iter().all(|port| *port >= 32_768), "{ports:?}");
    assert_ports_reach_tasks(&agent, &ports);
    let shown = agent.must(&["service", "ps", "web"]);
    for (task, port) in &ports {
        assert!(shown.contains(&format!("*:{port}->80/tcp")), "{shown}");
        assert_eq!(agent.must(&["port", task, "80"]), format!("0.0.0.0:{port}\n"));
    }

    agent.kill("-9");
    let (_, port) = ports.first_key_value().unwrap();
    assert!(
        agent.host.get_from_outside(*port, "/name").is_some(),
        "traffic should continue while the agent is down"
    );
    agent.restart();
    assert_eq!(assigned_ports(&agent, "web"), ports, "tasks and ports should be unchanged");
    assert_ports_reach_tasks(&agent, &ports);
    // Later allocations avoid the ports that are in use.
    agent.must(&["service", "scale", "web=4"]);
    let more = assigned_ports(&agent, "web");
    assert_eq!(more.values().collect::<BTreeSet<_>>().len(), 4, "{more:?}");
    assert_ports_reach_tasks(&agent, &more);
    let taken = format!("{port}:80");
    let refused = agent.ctl(&["service", "create", "--publish", &taken, "busybox", "true"]);
    assert!(
        refused.code == 1 && refused.stderr.contains("assigned dynamically to one of its tasks"),
        "{refused:#?}"
    );

    let range = "target=80,published=8100-8101,mode=host";
    create(&agent, &["--name", "few", "--replicas", "2", "--publish", range], &served);
    let few = assigned_ports(&agent, "few");
    let numbers = |ports: &BTreeMap<String, u16>| ports.values().copied().collect::<BTreeSet<_>>();
    assert_eq!(numbers(&few), BTreeSet::from([8100, 8101]));
    assert_ports_reach_tasks(&agent, &few);
    agent.must(&["service", "update", "-q", "--force", "few"]);
    let replaced = assigned_ports(&agent, "few");
    assert!(replaced.keys().all(|task| !few.contains_key(task)), "{replaced:?}");
    assert_eq!(numbers(&replaced), numbers(&few), "the replacements should reuse the port range");
    assert_ports_reach_tasks(&agent, &replaced);
    agent.must(&["service", "rm", "few"]);
    let closed = || agent.host.get_from_loopback(8100, "/name");
    until("the ports are closed", closed, Option::is_none);
}

#[test]
fn secret_is_owned_by_container_user() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let file = agent.file(
        "app.yml",
        "services:\n  web:\n    image: busybox\n    command: sleep 1000\n    stop_grace_period: 0s\n    \
         user: web\n    secrets:\n      - key\n      - {source: key, target: own, mode: 0400}\n      \
         - {source: key, target: given, uid: \"7\", mode: 0440}\nsecrets: {key: {file: ./app.yml}}\n",
    );
    agent.must(&["stack", "deploy", "-f", &file, "app"]);
    let shown = "cd /run/secrets && stat -c '%n %u:%g %a' * && head -c 8 own";
    let expected = "given 7:33 440\nkey 33:33 444\nown 33:33 400\nservices";
    assert_eq!(agent.must(&["exec", "web", "sh", "-c", shown]), expected);
}
