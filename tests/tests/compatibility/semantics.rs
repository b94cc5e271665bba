//! Services without a Swarm-style `deploy` section react to failures and changes as in Compose.

use std::fs;

use shoal_tests::{Agent, Output, serial_guard, skip, until};

const BASE: &str = "image: busybox, stop_grace_period: 0s";

fn start() -> Agent {
    let agent = Agent::start();
    agent.import_busybox();
    agent
}

/// Deploys `text` as the stack `name` and checks the exit code. `BASE` stands for common settings.
fn deploy(agent: &Agent, code: i32, name: &str, text: &str, flags: &[&str]) -> Output {
    let file = agent.file(&format!("{name}.yml"), &text.replace("BASE", BASE));
    agent.expect_exit(code, &[&["stack", "deploy", "-f", &file, name], flags].concat())
}

/// Returns the health of every task that the service has had.
fn health(agent: &Agent, service: &str) -> String {
    agent.must(&["service", "ps", service, "--format", "{{.Health}}"])
}

#[test]
fn unhealthy_container_is_reported_and_failed_command_is_not_repeated() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let text = "services:
  app:
    <<: {BASE, command: sleep 1000, restart: unless-stopped}
    healthcheck: {test: test -e /ok, interval: 200ms, retries: 1}
    # more
  web: {BASE, command: sleep 1000, depends_on: {app: {condition: service_healthy}}}";
    deploy(&agent, 0, "t", text, &["-d"]);
    let app = || health(&agent, "t_app");
    until("the only task is unhealthy", app, |all| all == "unhealthy\n");
    let listed = agent.must(&["stack", "ps", "t", "--no-trunc"]);
    assert!(listed.contains("unhealthy: exit code 1"), "{listed}");
    assert_eq!(agent.running("t").len(), 1, "{listed}");
    agent.must(&["exec", "t_app", "touch", "/ok"]);
    deploy(&agent, 0, "t", text, &[]);
    agent.must(&["exec", "t_app", "rm", "/ok"]);
    until("the same task is unhealthy again", app, |all| all == "unhealthy\n");
    let format = "{{.Spec.TaskTemplate.Semantics}} {{.Spec.TaskTemplate.OnUnhealthy}}";
    let inspect = || agent.must(&["service", "inspect", "t_app", "--format", format]);
    assert_eq!(inspect(), "Compose report\n");

    let swarm = deploy(&agent, 1, "t", &text.replace("# more", "deploy: {replicas: 1}"), &[]);
    for expected in ["t_app: Swarm semantics now apply", "now stopped", "health check failed"] {
        assert!(swarm.stderr.contains(expected), "{swarm:#?}");
    }
    assert_eq!(inspect(), "Swarm restart\n");
    agent.must(&["service", "update", "-d", "--on-unhealthy", "report", "t_app"]);
    assert_eq!(inspect(), "Swarm report\n");
    agent.must(&["stack", "rm", "t"]);

    // Each deploy runs the command once.
    let text = "services: {import: {BASE, command: 'false', network_mode: bridge}}";
    for runs in 1..=2 {
        deploy(&agent, 1, "once", text, &["--monitor", "60s"]);
        assert_eq!(agent.must(&["stack", "ps", "-q", "once"]).lines().count(), runs);
    }
}

#[test]
fn redeploy_hands_over_host_port_and_recreates_network() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let file = |version: u32, subnet: &str| {
        "services:
  web:
    <<: {BASE, command: httpd -f -h /etc, environment: [V=VERSION]}
    ports: [{target: 80, published: 8316, mode: host}]
    deploy: {update_config: {order: start-first, monitor: 0s}}
  client: {BASE, command: sleep 1000, volumes: [/data]}
networks: {default: {ipam: {config: [{subnet: SUBNET}]}}}"
            .replace("VERSION", &version.to_string())
            .replace("SUBNET", subnet)
    };
    let apply = |code, version, subnet: &str| {
        deploy(&agent, code, "t", &file(version, subnet), &["--monitor=0s", "--timeout=90s"]).stderr
    };
    assert!(apply(0, 1, "10.77.1.0/24").contains("the old task stops first"));
    apply(0, 2, "10.77.1.0/24");
    assert_eq!(agent.must(&["exec", "t_web", "sh", "-c", "echo $V"]), "2\n");

    agent.must(&["exec", "t_client", "touch", "/data/kept"]);
    // The second subnet overlaps the first.
    for (subnet, prefix) in [("10.77.2.0/24", "10.77.2."), ("10.77.0.0/16", "10.77.0.")] {
        assert!(apply(0, 2, subnet).contains("recreating network t_default"));
        let fetch = "ls /data/kept && timeout 3 wget -qO- http://web/hosts";
        let hosts = || agent.ctl(&["exec", "t_client", "sh", "-c", fetch]);
        until("web responds from the new subnet", hosts, |got| got.stdout.contains(prefix));
    }
    let create = "service create -d --name guest --replicas 0 --network t_default busybox";
    agent.must(&create.split(' ').collect::<Vec<_>>());
    assert!(apply(1, 2, "10.78.0.0/24").contains("also used by service guest"));
}

#[test]
fn secret_variable_reaches_processes_and_nothing_else() {
    const VALUE: &str = "correct-horse-battery";
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let source = agent.file("key", VALUE);
    agent.must(&["secret", "create", "key", &source]);
    fs::remove_file(source).unwrap();
    let text = "services:
  app:
    <<: {BASE, command: sleep 1000, environment: [KEY=default]}
    secrets: [{source: key, x-shoal-env: KEY}]
    healthcheck: {test: 'echo key=$$KEY; test $${#KEY} = 21'}
secrets: {key: {external: true}}";
    deploy(&agent, 0, "t", text, &[]);
    let wait_for_value = |agent: &Agent| {
        let read = || agent.ctl(&["exec", "t_app", "sh", "-c", "echo $KEY; cat /proc/1/environ"]);
        until("an exec and the command have the value", read, |got| {
            got.stdout.matches(VALUE).count() == 2 && !got.stdout.contains("KEY=default")
        });
    };
    wait_for_value(&agent);
    agent.must(&["commit", "t_app.1", "copy"]);
    let container = agent.must(&["container", "inspect", "t_app.1"]);
    assert!(container.contains("key=***") && !container.contains(VALUE), "{container}");
    for command in ["service inspect --format api t_app", "stack ps --format api t", "inspect copy"]
    {
        let shown = agent.must(&command.split(' ').collect::<Vec<_>>());
        assert!(!shown.contains(VALUE), "{command}: {shown}");
    }
    // Covers the data directory, the run directory and the agent's log, but not the secrets tmpfs.
    let mut find = agent.on_node("find");
    find.arg(agent.dir()).args(["-type", "f", "-exec", "grep", "-l", VALUE, "{}", "+"]);
    let found = String::from_utf8(find.output().unwrap().stdout).unwrap();
    assert!(!found.is_empty() && found.lines().all(|path| path.contains("/payloads/")), "{found}");

    agent.kill("-9");
    agent.restart();
    wait_for_value(&agent);
    agent.must(&["restart", "t_app.1"]);
    wait_for_value(&agent);
}
