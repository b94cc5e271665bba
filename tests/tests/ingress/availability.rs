//! No request fails during updates, agent restarts, an upgrade or the loss of quorum.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use shoal_tests::{Agent, TestCluster, serial_guard, until};

use super::{Curl, cannot_run, deploy, internal_ca};

/// `web` has two replicas. `api` has one, and its first network is internal.
fn stack(version: u32) -> String {
    let order = ["start-first", "stop-first"][version as usize % 2];
    format!(
        "networks: {{backend: {{internal: true}}}}
services:
  web:
    <<: *app
    environment: [VERSION={version}]
    deploy: {{replicas: 2, update_config: {{order: {order}, monitor: 1ms}}}}
    x-shoal-ingress: {{host: shop.lan, port: 8000, hold_timeout: 80s, headers: {{Version: {version}}}}}
  api:
    <<: *app
    environment: [VERSION={version}]
    networks: [backend, default]
    deploy: {{update_config: {{monitor: 1ms}}}}
    x-shoal-ingress: {{host: shop.lan, path: /api, port: 9000, hold_timeout: 80s}}
  chat:
    <<: *app
    x-shoal-ingress: shop.lan/chat:8000
"
    )
}

#[test]
fn connections_survive_updates_and_agent_restarts() {
    update_and_restart(2, false);
}

/// Runs `updates` rolling updates, then restarts every agent. With `has_private_nodes`, clients use
/// one edge node that runs no tasks.
pub(crate) fn update_and_restart(updates: u32, has_private_nodes: bool) {
    let _turn = serial_guard();
    if cannot_run() {
        return;
    }
    let mut cluster = TestCluster::start_with(3, 0, &["--election-timeout", "3s"]);
    let (outside, first) = (cluster.switch.host(50), &cluster.managers[0]);
    first.must(&["cluster", "update", "--node-down-after", "10m"]);
    if has_private_nodes {
        first.must(&["node", "update", "--availability=drain", "--label-add=edge=true", "m2"]);
        first.must(&["cluster", "update", "--edge-nodes", "node.labels.edge==true"]);
    }
    first.import_packed("python");
    deploy(first, "shop", &stack(0));
    let ca = internal_ca(first);
    let mut client = outside.command("python3");
    client.args(["-c", include_str!("client.py"), &ca]);
    for agent in &cluster.managers[if has_private_nodes { 1..2 } else { 0..3 }] {
        client.arg(agent.host.address());
        for path in ["", "api", "chat"] {
            let curl = Curl { from: &outside, to: &agent.host, ca: &ca };
            curl.expect(&format!("https://shop.lan/{path}"), "HTTP/2 200");
        }
    }
    let mut client = client.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut reports = BufReader::new(client.stdout.take().unwrap()).lines();
    let mut assert_no_error = |step: &str| {
        // The write fails if the client has exited, but its report is still readable.
        let _ = writeln!(client.stdin.as_ref().unwrap());
        assert_eq!(reports.next().unwrap().unwrap(), "ok", "{step}");
    };
    assert_no_error("start");

    first.must(&["ingress", "renew", "shop.lan"]);
    for version in 1..=updates {
        deploy(first, "shop", &stack(version));
        assert_no_error(&format!("update {version}"));
    }

    for (agent, signal) in cluster.managers.iter_mut().zip(["-9", "-TERM", "-9"]) {
        agent.kill(signal);
    }
    assert_no_error("no agent runs");
    cluster.managers[0].restart_worker();
    assert_no_error("one agent runs without quorum");
    cluster.managers[1].upgrade();
    cluster.managers[1..].iter_mut().for_each(Agent::restart_worker);
    cluster.wait_until_healthy();
    let upgraded = || cluster.managers[1].ingress_proxies();
    until("a new proxy runs beside the old one", upgraded, |pids| pids.len() == 2);
    assert_no_error("all agents have restarted");
    deploy(&cluster.managers[0], "shop", &stack(updates + 1));
    assert_no_error("update after the restarts");

    assert!(client.wait().unwrap().success());
    until("the old proxy exits with its last WebSocket", upgraded, |pids| pids.len() == 1);
}
