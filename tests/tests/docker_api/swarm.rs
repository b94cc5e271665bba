//! The Swarm endpoints, with the Docker CLI against a manager and a worker.

#![allow(clippy::unwrap_used)]

use std::path::Path;

use serde_json::Value;
use shoal_tests::{Agent, DockerCli, TestCluster, serial_guard, skip, timeout_multiplier, until};

const DOCKER_STACK: &str = "version: '3.9'
services:
  web:
    image: busybox
    command: [sh, -c, 'cat /run/secrets/key /motd; exec sleep 600']
    stop_grace_period: 500ms
    ports: ['8080:80']
    extra_hosts: ['db:10.1.1.1']
    ulimits: {nofile: 1000, nproc: 2000}
    secrets: [key]
    configs: [motd]
    volumes: ['data:/data']
    deploy: {replicas: 2}
secrets: {key: {file: key}}
configs: {motd: {file: motd}}
volumes: {data: {labels: {x-shoal-replicas: separate}}}
";

const NATIVE_STACK: &str = "services:
  app:
    image: busybox
    command: sleep 600
    init: true
    shm_size: 8m
    security_opt: ['no-new-privileges']
    healthcheck: {test: 'true', start_period: 1m, start_interval: 100ms}
    ports: ['127.0.0.1:8081-8084:81-84']
    volumes: ['cache:/z', './motd:/motd:ro']
    tmpfs: ['/a:exec']
    secrets: [key]
    deploy: {update_config: {monitor: 1ms, parallelism: 0}}
secrets: {key: {file: key}}
volumes: {cache: {x-shoal-disposable: true}}
";

/// Runs `docker` with space-separated arguments, and fails if it does not finish.
fn run(docker: &DockerCli, line: &str) -> String {
    let output = docker.shell(&format!("timeout {} docker {line}", 90 * timeout_multiplier()));
    assert_eq!(output.code, 0, "docker {line}: {output:#?}");
    output.stdout.trim().to_owned()
}

/// Runs a command that updates an object, and retries it as clients do after a version conflict.
fn update(docker: &DockerCli, line: &str) -> String {
    let script = format!("timeout {} docker {line}", 90 * timeout_multiplier());
    let output =
        until(line, || docker.shell(&script), |last| !last.stderr.contains("out of sequence"));
    assert_eq!(output.code, 0, "docker {line}: {output:#?}");
    output.stdout
}

fn native_service(manager: &Agent, name: &str) -> Value {
    let shown = manager.must(&["service", "inspect", "--format", "api", name]);
    serde_json::from_str::<Value>(&shown).unwrap()[0].take()
}

fn await_stack_removal(manager: &Agent, name: &str) {
    until("the stack is gone", || manager.must(&["stack", "ls"]), |list| !list.contains(name));
}

fn check_nodes(docker: &DockerCli, worker: &DockerCli) {
    let state = "info -f '{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}} {{.Swarm.Nodes}}'";
    assert_eq!([run(docker, state), run(worker, state)], ["active true 2", "active false 0"]);
    for path in ["/swarm", "/nodes", "/services", "/tasks", "/secrets", "/configs"] {
        let codes = [docker, worker].map(|client| client.request("GET", path, "").0);
        assert_eq!(codes, [200, 503], "{path}");
    }
    docker.must_fail(&["swarm", "init"], "already part of a swarm");
    let id = run(worker, "info -f '{{.Swarm.NodeID}}'");
    update(docker, &format!("node update --label-add disk=ssd {id}"));
    assert_eq!(run(docker, "node ls -q -f node.label=disk=ssd -f role=worker"), id);
    let spec = r#"{"Role":"worker","Availability":"drain"}"#;
    let (_, error) = docker.request("POST", &format!("/nodes/{id}/update?version=1"), spec);
    assert!(error.contains("update out of sequence"), "{error}");
}

fn check_docker_stack(manager: &Agent, docker: &DockerCli) {
    let undecided = manager.file("bad.yml", &DOCKER_STACK.replace("x-shoal-replicas", "other"));
    docker.must_fail(&["stack", "deploy", "-c", &undecided, "shop"], "x-shoal-replicas");
    let deploy = format!("stack deploy -c {} shop", manager.file("shop.yml", DOCKER_STACK));
    update(docker, &deploy);
    until("both tasks run", || manager.running("shop"), |tasks| tasks.len() == 2);
    assert_eq!(run(docker, "stack services --format '{{.Replicas}}' shop"), "2/2");
    assert!(run(docker, "stack ps shop").contains("shop_web.2"));
    let is_complete =
        |logs: &String| logs.matches("| hello").count() == 2 && logs.contains("| s3cret");
    until("both tasks have logged", || run(docker, "service logs shop_web"), is_complete);

    let before = native_service(manager, "shop_web");
    update(docker, &deploy);
    assert_eq!(native_service(manager, "shop_web")["spec"], before["spec"]);

    update(docker, "service scale -d shop_web=0");
    until("the tasks are removed", || run(docker, "service ps -q shop_web"), String::is_empty);
    let logs = run(docker, "service logs shop_web");
    assert!(is_complete(&logs) && logs.contains("shop_web.2."), "{logs}");

    run(docker, "stack rm shop");
    await_stack_removal(manager, "shop");
    let volumes = || manager.must(&["volume", "ls"]);
    assert!(volumes().contains("shop_data"));
    update(docker, &deploy);
    until("both tasks run again", || manager.running("shop"), |tasks| tasks.len() == 2);
    manager.must(&["stack", "rm", "--volumes", "--force", "shop"]);
    until("the volumes are deleted", volumes, |list| !list.contains("shop_data"));
    assert_eq!(run(docker, "secret ls -q") + &run(docker, "network ls -qf name=shop"), "");
}

fn check_native_stack(manager: &Agent, docker: &DockerCli) {
    manager.must(&["stack", "deploy", "-f", &manager.file("own.yml", NATIVE_STACK), "own"]);
    let mut spec = native_service(manager, "own_app")["spec"].take();
    update(docker, "service update -d --label-add team=a own_app");
    assert!(update(docker, "service scale own_app=2").contains("converged"));
    spec["labels"]["team"] = "a".into();
    spec["mode"]["replicated"]["replicas"] = "2".into();
    assert_eq!(native_service(manager, "own_app")["spec"], spec);

    update(docker, "service update --env-add A=1 own_app");
    let mut changed = spec.clone();
    changed["task"]["container"]["env"] = vec!["A=1"].into();
    assert_eq!(native_service(manager, "own_app")["spec"], changed);
    update(docker, "service rollback -d own_app");
    assert_eq!(native_service(manager, "own_app")["spec"], spec);
    run(docker, "stack rm own");
    await_stack_removal(manager, "own");
}

fn check_other_modes(docker: &DockerCli) {
    let job = run(docker, "service create --mode replicated-job --replicas 2 busybox true");
    assert!(job.contains("job complete"), "{job}");
    let flags = "--name each --mode global --network host --update-monitor 1ms --init";
    assert!(
        run(docker, &format!("service create {flags} busybox sleep 600")).contains("converged")
    );
    // Docker's CLI rounds a relative time down to a whole second, which excludes the latest events.
    until(
        "the service's creation is an event",
        || run(docker, "events --since 1h --until 0s -f type=service"),
        |events| events.contains("service create") && events.contains("name=each"),
    );
    let plugin = ["service", "create", "--mount", "src=data,dst=/a,volume-driver=ebs", "busybox"];
    docker.must_fail(&plugin, "does not support");
}

pub(crate) fn check_all(client: fn(&Path) -> DockerCli) {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let manager = &cluster.managers[0];
    // The worker gets the image from the manager.
    manager.import_busybox();
    manager.must(&["cluster", "update", "--node-down-after", "5m"]);
    let _ = [manager.file("key", "s3cret\n"), manager.file("motd", "hello\n")];
    let docker = client(&manager.docker_socket());
    check_nodes(&docker, &client(&cluster.workers[0].docker_socket()));
    check_docker_stack(manager, &docker);
    check_native_stack(manager, &docker);
    check_other_modes(&docker);
}

#[test]
fn debian_cli_manages_stacks_services_and_nodes() {
    check_all(DockerCli::debian);
}
