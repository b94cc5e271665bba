//! Tests that clients learn the outcome of a request, even across agent restarts, that hopeless
//! deploys fail early, and that events record who made each change.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use shoal_tests::{Agent, serial_guard, skip, until};

fn start() -> Agent {
    let agent = Agent::start();
    agent.import_busybox();
    agent
}

/// Spawns `ctl` in the background.
fn spawn_ctl(agent: &Agent, args: &[&str]) -> Child {
    let socket = format!("unix://{}", agent.socket().display());
    let mut command = Command::new(shoal_tests::binary("ctl"));
    command.args(["--host", &socket]).args(args);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn wait_output(child: Child) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = child.wait_with_output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (status.code(), text(stdout), text(stderr))
}

#[test]
fn waiting_deploy_survives_agent_restart() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let word = agent.dir().join("word");
    fs::create_dir(&word).unwrap();
    let file = agent.file(
        "app.yml",
        &format!(
            "services:\n  web:\n    image: busybox\n    command: sleep 1000\n    stop_grace_period: 0s\n    \
             depends_on: {{db: {{condition: service_healthy}}}}\n  db:\n    image: busybox\n    \
             command: sleep 1000\n    stop_grace_period: 0s\n    volumes: [\"{}:/word\"]\n    healthcheck: \
             {{test: [CMD, test, -e, /word/go], interval: 200ms, retries: 1000}}\n",
            word.display()
        ),
    );
    let deploy = spawn_ctl(&agent, &["stack", "deploy", "-f", &file, "app", "--timeout", "120s"]);
    for signal in ["-TERM", "-9"] {
        until("db starts", || agent.must(&["ps", "-q"]), |names| names.lines().count() == 1);
        agent.kill(signal);
        agent.restart();
    }
    fs::write(word.join("go"), "").unwrap();
    let (code, shown, notes) = wait_output(deploy);
    assert_eq!(code, Some(0), "{shown}{notes}{}", agent.log());
    assert_eq!(agent.running("app").len(), 2);
    // A stack removal also survives a restart.
    let removal = spawn_ctl(&agent, &["stack", "rm", "app"]);
    agent.kill("-TERM");
    agent.restart();
    let (code, shown, notes) = wait_output(removal);
    // The request may have arrived while the agent was down.
    assert!(code == Some(0) || agent.ctl(&["stack", "rm", "app"]).code == 0, "{shown}{notes}");
}

#[test]
fn deploy_that_cannot_converge_fails_early() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let deploy = |command: &str| {
        let text = format!(
            "services:\n  web:\n    image: busybox\n    command: {command}\n    restart: always\n    \
             stop_grace_period: 0s\n"
        );
        agent.file("app.yml", &text)
    };
    let begun = Instant::now();
    let file = deploy("\"true\"");
    let ends = agent.ctl(&["stack", "deploy", "-f", &file, "app"]);
    assert!(ends.code == 1 && ends.stderr.contains("times in a row"), "{ends:#?}");
    assert!(begun.elapsed() < Duration::from_secs(60), "{:?}", begun.elapsed());

    // Another client redeploys or removes the stack while the first client is waiting.
    let waits = "services:\n  web:\n    image: busybox\n    command: sleep 1000\n    stop_grace_period: 0s\n    \
                 deploy: {placement: {constraints: [node.labels.none == here]}}\n";
    let file = agent.file("waits.yml", waits);
    let tasks = || agent.must(&["stack", "ps", "other"]);
    let first = spawn_ctl(&agent, &["stack", "deploy", "-f", &file, "other"]);
    let stack_ps = || agent.ctl(&["stack", "ps", "other"]);
    until("the stack is deployed", stack_ps, |shown| shown.stdout.contains("other_web"));
    let text = waits.replace("sleep 1000", "sleep 1001");
    let file = agent.file("waits.yml", &text);
    let second = spawn_ctl(&agent, &["stack", "deploy", "-f", &file, "other"]);
    let (code, _, notes) = wait_output(first);
    assert!(code == Some(1) && notes.contains("modified by another request"), "{notes}{}", tasks());
    agent.must(&["stack", "rm", "other"]);
    let (code, _, notes) = wait_output(second);
    assert!(code == Some(1) && notes.contains("removed during the rollout"), "{notes}");
}

#[test]
fn projects_with_same_name_do_not_prune_each_other() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let file = |dir: &str, services: &[&str]| {
        let dir = agent.dir().join(dir).join("shop");
        fs::create_dir_all(&dir).unwrap();
        let mut text = "services:\n".to_owned();
        for service in services {
            text += &format!(
                "  {service}: {{image: busybox, command: sleep 1000, stop_grace_period: 0s}}\n"
            );
        }
        let path = dir.join("compose.yml");
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let services = || {
        let mut names: Vec<String> = agent
            .must(&["stack", "services", "shop", "--format", "api"])
            .lines()
            .filter_map(|line| line.trim().strip_prefix("\"shortName\": \""))
            .map(|rest| rest.trim_end_matches(['"', ',']).to_owned())
            .collect();
        names.sort();
        names
    };
    agent.must(&["stack", "deploy", "-f", &file("one", &["web", "db"])]);
    let second =
        agent.ctl(&["stack", "deploy", "--accept", "other-project", "-f", &file("two", &["api"])]);
    assert!(second.code == 0 && second.stderr.contains("--prune"), "{second:#?}");
    assert_eq!(services(), ["api", "db", "web"]);
    agent.must(&["stack", "deploy", "--prune", "-f", &file("one", &["web", "db"])]);
    until("the other project's service is removed", services, |names| names == &["db", "web"]);
    agent.must(&["stack", "deploy", "-f", &file("one", &["web"])]);
    until("the service deleted from the file is removed", services, |names| names == &["web"]);
}

#[test]
fn reports_change_authors_and_reservations() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let options = ["--reserve-memory", "64m", "--reserve-cpu", "0.25", "--stop-grace-period", "0s"];
    let rest = ["busybox", "sleep", "1000"];
    let create = ["service", "create", "-q", "--name", "web"];
    agent.must(&[&create[..], &options, &rest].concat());
    let listed = agent.must(&["node", "ls"]);
    assert!(listed.contains("0.25 CPUs, 64MiB"), "{listed}");
    let node = agent.must(&["node", "ls", "-q"]);
    let shown: Value =
        serde_json::from_str(&agent.must(&["node", "inspect", "--format", "api", node.trim()]))
            .unwrap();
    let bytes = |field: &str| shown[0][field]["memoryBytes"].as_str().unwrap().parse::<u64>();
    let total = shown[0]["description"]["resources"]["memoryBytes"].as_str().unwrap();
    assert_eq!(bytes("reserved").unwrap() + bytes("free").unwrap(), total.parse::<u64>().unwrap());
    agent.kill("-9");
    agent.restart();
    let events = |filters: &[&str]| {
        let args = ["events", "--since", "10m", "--until", "0s", "--format", "json"];
        let text = agent.must(&[&args[..], filters].concat());
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect::<Vec<Value>>()
    };
    let created = events(&["-f", "type=service", "-f", "event=create"]);
    let attributes = &created[0]["Actor"]["Attributes"];
    assert_eq!(created.len(), 1);
    let image = attributes["image"].as_str().unwrap();
    assert!(attributes["name"] == "web" && image.starts_with("busybox:latest@"), "{created:?}");
    assert!(attributes["by"].as_str().unwrap().ends_with("root"), "{created:?}");
    assert!(!attributes["from"].as_str().unwrap().is_empty(), "{created:?}");
    let of_task = events(&["-f", "type=task", "-f", "service=web"]);
    let actions: Vec<&str> =
        of_task.iter().map(|event| event["Action"].as_str().unwrap()).collect();
    assert_eq!(actions, ["create", "start"]);

    // The event stream continues across an agent restart.
    let events_file = agent.dir().join("told");
    let socket = format!("unix://{}", agent.socket().display());
    let mut follower = Command::new(shoal_tests::binary("ctl"));
    follower.args(["--host", &socket, "events", "-f", "type=service"]);
    let mut follower = follower.stdout(fs::File::create(&events_file).unwrap()).spawn().unwrap();
    let shown = || {
        agent.must(&["service", "update", "-q", "-d", "--label-add", "a=b", "--force", "web"]);
        fs::read_to_string(&events_file).unwrap()
    };
    until("the event stream is connected", shown, |text| text.contains("service update"));
    agent.kill("-TERM");
    agent.restart();
    agent.must(&["service", "rm", "web"]);
    let shown = || fs::read_to_string(&events_file).unwrap();
    until("the removal event arrives", shown, |text| text.contains("service remove"));
    Command::new("kill").args(["-INT", &follower.id().to_string()]).status().unwrap();
    assert_eq!(follower.wait().unwrap().code(), Some(0));
}

#[test]
fn run_and_wait_survive_agent_restart() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    // Numbered lines reveal missing or duplicated output. They go on however long the restarts take.
    let command = "count() { echo $((n += 1)); usleep 100000; }; until [ -e /done ]; do count; done; \
                   for _ in $(seq 30); do count; done; echo total $n; exit 3";
    let run =
        spawn_ctl(&agent, &["run", "--rm", "--name", "counts", "busybox", "sh", "-c", command]);
    let up = || agent.ctl(&["ps", "-q"]).stdout;
    until("the container is running", up, |names| !names.is_empty());
    let wait = spawn_ctl(&agent, &["wait", "counts"]);
    for signal in ["-9", "-TERM"] {
        let lines = || agent.ctl(&["logs", "counts"]).stdout.lines().count();
        let before = lines();
        until("the container logs more lines", lines, |count| *count > before + 5);
        agent.kill(signal);
        agent.restart();
    }
    agent.must(&["exec", "counts", "touch", "/done"]);
    let (code, shown, notes) = wait_output(run);
    let total = shown.lines().count().saturating_sub(1);
    let lines = (1..=total).map(|number| format!("{number}\n"));
    let expected: String = lines.chain([format!("total {total}\n")]).collect();
    assert_eq!((code, shown), (Some(3), expected), "{notes}{}", agent.log());
    let (code, shown, notes) = wait_output(wait);
    assert_eq!((code, &*shown), (Some(0), "3\n"), "{notes}{}", agent.log());
    until("the container is removed", || agent.must(&["ps", "-aq"]), String::is_empty);
}

#[test]
fn deploy_waits_for_an_old_task_that_stops_within_its_grace_period() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let file = |command: &str, update_config: &str| {
        let text = format!(
            "services:
  worker:
    image: busybox
    command: [sh, -c, '{command}']
    stop_grace_period: 1h
    deploy: {{update_config: {{monitor: 100ms{update_config}}}}}
"
        );
        agent.file("app.yml", &text)
    };
    let limit = 5 * shoal_tests::timeout_multiplier();
    let worker =
        |seconds: u32| format!("trap \"sleep {seconds}; exit\" TERM; while :; do sleep 0.1; done");
    agent.must(&["stack", "deploy", "-f", &file(&worker(limit + 1), ""), "app"]);

    let next = file(&worker(0), &format!(", x-shoal-progress-deadline: {limit}s"));
    let timeout = format!("--timeout={limit}s");
    agent.must(&["stack", "deploy", "-f", &next, "--rollback-on-failure", &timeout, "app"]);
}
