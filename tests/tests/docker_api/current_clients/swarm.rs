//! Clients of the Swarm endpoints: a current CLI, and Traefik and Prometheus on a viewer socket.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use serde_json::Value;
use shoal_tests::{
    Agent, Output, TestCluster, current_docker_client, images_missing, serial_guard, skip, until,
};

/// Web servers that respond with their hostname, and serve one metric.
const BACKENDS: &str = r#"x-server: &server
  image: busybox
  init: true
  command: [sh, -c, "cd /tmp; hostname >index.html; echo 'a 1' >metrics.txt; exec httpd -f"]
services:
  spread:
    <<: *server
    deploy:
      replicas: 2
      labels:
        - traefik.enable=true
        - traefik.http.routers.spread.rule=Host(`spread.test`)
        - traefik.http.services.spread.loadbalancer.server.port=80
  local:
    <<: *server
    expose: [80]
    labels: [traefik.enable=true, "traefik.http.routers.local.rule=Host(`local.test`)"]
    deploy: {placement: {constraints: [node.role == manager]}}
  client:
    deploy: {placement: {constraints: [node.role == manager]}}
    x-shoal-docker-socket: viewer
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    ports: ["9090:9090"]
"#;

const TRAEFIK: &str = "    image: traefik
    command:
      - /bin/traefik
      - --global.checkNewVersion=false
      - --entrypoints.web.address=:9090
      - --providers.docker.exposedByDefault=false
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.refreshSeconds=1s
";

const PROMETHEUS: &str = "    image: prometheus
    configs: [{source: config, target: /etc/prometheus/prometheus.yml}]
configs: {config: {file: prometheus.yml}}
";

fn curl(agent: &Agent, host: &str, path: &str) -> String {
    let mut curl = agent.host.command("curl");
    curl.args(["-sf", "-m", "10", "-H", &format!("Host: {host}")]);
    Output::of(curl.arg(format!("http://127.0.0.1:9090{path}"))).stdout
}

fn deploy(manager: &Agent, client: &str) {
    manager.import_busybox();
    let file = manager.file("app.yml", &format!("{BACKENDS}{client}"));
    manager.must(&["stack", "deploy", "--timeout", "180s", "-f", &file, "app"]);
}

/// Imports an image with the Traefik binary and the dynamic loader and libraries that it needs.
fn import_traefik(agent: &Agent) {
    let root = agent.dir().join("traefik");
    shoal_tests::busybox_root(&root);
    std::fs::copy(current_docker_client("traefik"), root.join("bin/traefik")).unwrap();
    let script = "ldd /bin/sh bin/traefik | grep -o '/lib[^ ]*' | sort -u | xargs -r cp -L --parents -t .; tar cf ../traefik.tar .";
    let packed =
        Output::of(std::process::Command::new("sh").args(["-ec", script]).current_dir(&root));
    assert_eq!(packed.code, 0, "{packed:?}");
    agent.must(&["image", "import", &format!("{}.tar", root.display()), "traefik"]);
}

#[test]
#[ignore = "make acceptance"]
fn traefik_follows_replicas_with_both_providers() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let manager = &mut cluster.managers[0];
    import_traefik(manager);
    deploy(manager, TRAEFIK);
    let expect = |manager: &Agent, counts: [usize; 2]| {
        for (host, count) in ["spread.test", "local.test"].into_iter().zip(counts) {
            let probe = || (0..6).map(|_| curl(manager, host, "/")).collect::<BTreeSet<_>>();
            let what = format!("{count} backends serve {host}");
            until(&what, probe, |names| names.len() == count && !names.contains(""));
        }
    };
    expect(manager, [2, 1]);
    manager.must(&["service", "scale", "app_spread=3", "app_local=2"]);
    expect(manager, [3, 2]);
    manager.kill("-9");
    manager.restart();
    manager.must(&["service", "scale", "app_spread=1", "app_local=1"]);
    expect(manager, [1, 1]);
}

/// Returns the number of targets of `job`, and how many of them are up.
fn targets(manager: &Agent, job: &str) -> (usize, usize) {
    let response = curl(manager, "localhost", "/api/v1/targets");
    let response: Value = serde_json::from_str(&response).unwrap_or_default();
    let all = response["data"]["activeTargets"].as_array().into_iter().flatten();
    let own = all.filter(|target| target["scrapePool"] == job);
    (own.clone().count(), own.filter(|target| target["health"] == "up").count())
}

#[test]
#[ignore = "make acceptance"]
fn prometheus_discovers_nodes_services_and_tasks() {
    let _permit = serial_guard();
    if skip() || images_missing(["prometheus"]) {
        return;
    }
    let jobs = [
        ("nodes", "node_status", "ready"),
        ("services", "network_name", "app_default"),
        ("tasks", "service_name", "app_spread"),
    ];
    let jobs = jobs.map(|(role, label, value)| format!(
        "- job_name: {role}
  metrics_path: /metrics.txt
  dockerswarm_sd_configs: [{{host: 'unix:///var/run/docker.sock', role: {role}, refresh_interval: 1s}}]
  relabel_configs: [{{source_labels: [__meta_dockerswarm_{label}], regex: {value}, action: keep}}]
"));
    let cluster = TestCluster::start(1, 1);
    let manager = &cluster.managers[0];
    manager.import_packed("prometheus");
    let config = format!("global: {{scrape_interval: 2s}}\nscrape_configs:\n{}", jobs.concat());
    let _ = manager.file("prometheus.yml", &config);
    deploy(manager, PROMETHEUS);
    let all = || ["nodes", "services", "tasks"].map(|job| targets(manager, job));
    // The nodes and Prometheus itself are found, but do not serve the metrics path.
    until("all targets are scraped", all, |found| *found == [(2, 0), (3, 2), (2, 2)]);
    manager.must(&["service", "scale", "app_spread=3"]);
    until("the new task is scraped", all, |found| found[2] == (3, 3));
}

#[test]
#[ignore = "make acceptance"]
fn current_cli_manages_stacks_services_and_nodes() {
    crate::docker_api::swarm::check_all(shoal_tests::DockerCli::current);
}
