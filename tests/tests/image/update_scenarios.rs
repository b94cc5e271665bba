//! Automatic image updates of a Git stack on three managers, from a real registry and under load.

use shoal_tests::traffic_generator::{Client, ClientMode};
use shoal_tests::{
    Agent, BrowserLab, GitServer, HttpReceiver, Registry, TestCluster, serial_guard, skip, until,
};

use super::updates::push;

const REGISTRY: &str = "192.0.2.17:5998";
const COMPOSE: &str = r#"
x-app: &app
  image: 192.0.2.17:5998/app:1
  x-shoal-image-update: {mode: auto, interval: 5s}
services:
  migrate:
    <<: *app
    command: "true"
  web:
    <<: *app
    ports: ["8080:80"]
    stop_grace_period: 1s
    depends_on: {migrate: {condition: service_completed_successfully}}
    healthcheck: {test: "wget -qO- http://127.0.0.1/", interval: 1s}
    deploy:
      replicas: 2
      update_config: {order: start-first, monitor: 2s}
"#;

fn await_state(agent: &Agent, state: &str, digest: &str) {
    let list = || agent.ctl(&["image", "updates", "ls", "--format", "{{.State}} {{.Current}}"]);
    let expected = format!("{state} {}\n", &digest[7..19]).repeat(2);
    until(&expected, list, |listed| listed.stdout == expected);
}

#[test]
#[ignore = "make acceptance"]
fn new_image_updates_and_a_broken_one_is_rolled_back_once() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let config = format!("[registries.{REGISTRY:?}]\nhttp = true\n");
    let mut cluster = TestCluster::start_prepared(3, 0, &[], |agent| agent.write_config(&config));
    let (outside, mut registry, hook) =
        (cluster.switch.host(7), Registry::new(), HttpReceiver::default());
    assert_eq!(registry.serve_external(&outside), REGISTRY);
    cluster.managers.iter().for_each(|agent| hook.listen(&agent.host, 9000));
    let leader = cluster.leader(&cluster.managers[0]).unwrap();
    let mut leader = cluster.managers.remove(leader);
    let agent = &cluster.managers[0];
    agent.must(&["notify", "add", "ops", "http://127.0.0.1:9000/hook", "--stack", "shop"]);
    agent.must(&["cluster", "update", "--node-down-after", "5m"]);
    push(&registry, "one");
    let server = GitServer::start(&cluster.switch);
    let repository = server.repository("shop");
    repository.commit("first", &[("compose.yml", COMPOSE)]);
    agent.must(&["stack", "deploy", "--git", &repository.url, "--grant", "port=8080", "shop"]);
    let target = format!("{}:8080", agent.host.address());
    let client = Client::start(&outside, &target, ClientMode::ReconnectLongTimeout);

    let second = push(&registry, "two");
    await_state(agent, "updating", &second);
    leader.kill("-TERM");
    leader.restart();
    await_state(agent, "current", &second);

    push(&registry, "broken");
    await_state(agent, "rejected", &second);
    let polls = || registry.requests().matches("HEAD /v2/app/manifests/1 ").count();
    let before = polls();
    until("three more checks", polls, |count| *count >= before + 3);
    let history = agent.must(&["stack", "history", "shop", "--format", "{{.Origin}}"]);
    assert_eq!(history, "deployed\nimage update\nfailed deploy\nrolled back to revision 2\n");
    let sent = hook.requests("/hook");
    let alerts: Vec<_> = sent
        .iter()
        .flat_map(|request| request.json()["alerts"].as_array().unwrap().clone())
        .collect();
    assert!(alerts.len() == 1 && alerts[0]["condition"] == "image_update_failed", "{alerts:#?}");

    let changed = format!("{COMPOSE}    environment: [COLOR=red]\n");
    repository.commit("second", &[("compose.yml", &changed)]);
    agent.must(&["stack", "sync", "shop"]);
    await_state(agent, "rejected", &second);

    let third = push(&registry, "three");
    await_state(agent, "current", &third);
    registry.stop();
    await_state(agent, "error", &third);
    let report = client.stop();
    assert!(report.failed.is_empty() && report.responses.len() == 3, "{report:?}");
}

#[test]
#[ignore = "make acceptance"]
fn dashboard_applies_an_image_from_the_cluster_registry() {
    let _turn = serial_guard();
    if !skip()
        && let Some(lab) = BrowserLab::start(1)
    {
        lab.run("control_panel.ts", &["image_updates"]);
    }
}
