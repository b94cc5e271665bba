//! A current Docker CLI and Compose, with the same project on a manager and on a worker.

use std::fs;

use shoal_tests::{Agent, DockerCli, TestCluster, serial_guard, skip};

use crate::docker_api::containers::{check_containers, words};

const PROJECT: &str = r#"
name: shop
services:
  db:
    image: busybox
    command: sh -c 'echo $$WORD >>/data/log; echo $$WORD >>/cache/log; echo ready; exec httpd -f -h /data'
    environment: {WORD: FIRST}
    volumes: ["data:/data", /cache]
    healthcheck: {test: "wget -qO- 127.0.0.1/log", interval: 200ms, retries: 100}
    networks: [back]
    init: true
  migrate:
    image: busybox
    command: "true"
  web:
    image: busybox
    command: sleep 600
    init: true
    ports: ["8081:80"]
    expose: ["9000-9002"]
    links: ["db:database"]
    networks: [default, back]
    configs: [greeting]
    depends_on:
      db: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}
  sidecar:
    image: busybox
    command: sleep 600
    init: true
    network_mode: service:web
networks:
  back: {internal: true, ipam: {config: [{subnet: 10.98.0.0/24}]}}
volumes: {data: {}}
configs: {greeting: {content: hello}}
"#;

#[test]
#[ignore = "make acceptance"]
fn compose_runs_the_same_project_on_two_nodes() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let projects: Vec<Project> = cluster.agents().into_iter().map(Project::up).collect();
    for project in &projects {
        project.check_commands();
        project.check_recreation();
        project.must("down -v");
        for line in ["network ls -q -f type=custom", "volume ls -q -f name=shop"] {
            assert_eq!(project.docker.must(&words(line)), "", "{line}");
        }
        project.must("down --remove-orphans");
        assert_eq!(project.docker.must(&["ps", "-aq"]), "");
    }
    check_containers(cluster.agents()[1], &projects[1].docker);
}

struct Project {
    docker: DockerCli,
    file: String,
}

impl Project {
    fn up(agent: &Agent) -> Self {
        agent.import_busybox();
        let project = Self {
            docker: DockerCli::current(&agent.docker_socket()),
            file: agent.file("compose.yaml", PROJECT),
        };
        project.must("up -d");
        project
    }

    fn must(&self, line: &str) -> String {
        self.docker.must(&[vec!["compose", "-f", &self.file], words(line)].concat())
    }

    fn check_commands(&self) {
        assert_eq!(self.must("exec -T web wget -qO- database/log"), "FIRST\n");
        assert_eq!(self.must("exec -T web cat /greeting"), "hello");
        assert_eq!(self.must("logs --no-log-prefix db"), "ready\n");
        assert_eq!(self.must("port web 80"), "0.0.0.0:8081\n");
        assert_eq!(self.must("run -T --rm --no-deps web wget -qO- db/log"), "FIRST\n");
        self.must("up --exit-code-from migrate migrate");
        // The stopped container must not keep `down` from removing its network.
        self.must("run -T migrate");
    }

    fn check_recreation(&self) {
        let before = self.must("ps -q db web sidecar");
        self.must("up -d");
        assert_eq!(self.must("ps -q db web sidecar"), before);
        let changed = PROJECT.replace("FIRST", "SECOND");
        fs::write(&self.file, &changed).unwrap();
        self.must("up -d");
        assert_eq!(self.must("exec -T db cat /data/log /cache/log"), "FIRST\nSECOND\n".repeat(2));
        fs::write(&self.file, changed.replace("10.98.", "10.97.")).unwrap();
        self.must("up -d");
        assert!(self.must("exec -T web ping -c1 shop-db-1").contains("10.97."));
    }
}
