//! The agent's Docker sockets: on the host, and mounted into containers.

#![allow(clippy::unwrap_used)]

use std::path::Path;

use shoal_tests::{Agent, DockerCli, TestCluster, serial_guard, skip, until};

const STACK: &str = "services:
  proxy:
    image: busybox
    command: sleep 600
    user: web
    environment: {PASSWORD: hunter2}
    labels: {traefik.enable: 'true'}
    volumes: ['/var/run/docker.sock:/docker.sock:ro']
    x-shoal-docker-socket: viewer
    deploy: {mode: global}
";

/// Returns a client of the socket that `container` sees at /docker.sock.
fn client_in(agent: &Agent, container: &str) -> DockerCli {
    let pid = agent.must(&["container", "inspect", "-f", "{{.State.Pid}}", container]);
    DockerCli::debian(Path::new(&format!("/proc/{}/root/docker.sock", pid.trim())))
}

/// Checks what the task on `agent` can do, and returns its client.
fn check_viewer(agent: &Agent) -> DockerCli {
    let filter = "label=com.docker.compose.service=proxy";
    let task = agent.docker().must(&["ps", "-q", "--filter", filter]);
    let task = task.trim();
    let viewer = client_in(agent, task);
    let shown = viewer.must(&["container", "inspect", task]);
    assert!(shown.contains(r#""traefik.enable": "true""#) && !shown.contains("hunter2"), "{shown}");
    for denied in [&["kill", task][..], &["exec", task, "true"], &["export", task]] {
        viewer.must_fail(denied, "permission denied");
    }
    viewer
}

#[test]
fn mounted_sockets_keep_their_role_and_scope_across_agent_restarts() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    cluster.agents().iter().for_each(|agent| agent.import_busybox());
    let (manager, worker) = (&cluster.managers[0], &mut cluster.workers[0]);
    // The worker's task must not be replaced while its agent is stopped.
    manager.must(&["cluster", "update", "--node-down-after", "5m"]);
    let deployed =
        manager.expect_exit(0, &["stack", "deploy", "-f", &manager.file("app.yml", STACK), "app"]);
    assert!(deployed.stderr.contains("Traefik's Docker provider"), "{deployed:?}");
    let viewer = check_viewer(manager);
    assert!(viewer.must(&["service", "ls"]).contains("app_proxy"));
    assert!(viewer.must(&["swarm", "join-token", "-q", "manager"]).starts_with("(hidden"));
    viewer.must_fail(&["swarm", "join-token", "--rotate", "worker"], "permission denied");
    assert_eq!(viewer.request("GET", "/swarm/unlockkey", "").0, 403);

    // Like testcontainers, mount the path in DOCKER_HOST.
    let socket = worker.docker_socket().display().to_string();
    assert!(worker.must(&["docker-env"]).contains(&format!("DOCKER_HOST='unix://{socket}'")));
    let mount = format!("{socket}:/docker.sock");
    worker.docker().must(&[
        "run",
        "-d",
        "--name=reaper",
        "-u=web",
        "-v",
        &mount,
        "busybox",
        "sleep",
        "600",
    ]);
    assert_eq!(worker.must(&["exec", "reaper", "stat", "-c%U:%a", "/docker.sock"]), "web:660\n");

    let extra = worker.dir().join("extra.sock");
    worker.write_config(&format!("docker-socket = {extra:?}\n"));
    worker.kill("-9");
    worker.restart_worker();
    DockerCli::debian(&extra).must(&["version"]);
    let admin = client_in(worker, "reaper");
    until(
        "both local containers are listed",
        || admin.must(&["ps", "-q"]),
        |ids| ids.lines().count() == 2,
    );
    admin.must(&["volume", "create", "data"]);
    admin.must_fail(&["service", "ls"], "not a swarm manager");
    check_viewer(worker);

    worker.must(&["restart", "-t", "0", "reaper"]);
    client_in(worker, "reaper").must(&["volume", "rm", "data"]);
}
