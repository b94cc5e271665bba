//! Certificates from Pebble, the test CA of Let's Encrypt.

use std::collections::BTreeSet;
use std::fs;

use serde_json::json;
use shoal_tests::{Agent, BackgroundProcess, Host, Output, TestCluster, serial_guard, until};

use super::{Curl, cannot_run, deploy, self_signed, until_listed};

const STACK: &str = "services:
  web:
    <<: *app
    x-shoal-ingress: shop.example.com:8000
  api:
    <<: *app
    x-shoal-ingress:
      - {host: shop.example.com, path: /api, port: 9000, tls: acme}
      - typo.example.com:9000
";

/// Starts a CA whose certificates last `seconds`, and returns it with the path of its log. Its
/// management API is on the next port.
pub(crate) fn pebble(
    host: &Host,
    agent: &Agent,
    port: u16,
    seconds: u32,
) -> (BackgroundProcess, String) {
    start_pebble("pebble", host, agent, port, seconds)
}

pub(super) fn start_pebble(
    program: &str,
    host: &Host,
    agent: &Agent,
    port: u16,
    seconds: u32,
) -> (BackgroundProcess, String) {
    let config = json!({"pebble": {
        "listenAddress": format!(":{port}"),
        "managementListenAddress": format!(":{}", port + 1),
        "certificate": agent.dir().join("pebble.crt"),
        "privateKey": agent.dir().join("pebble.key"),
        "httpPort": 80,
        "tlsPort": 443,
        "certificateValidityPeriod": seconds,
        "profiles": {"default": {"validityPeriod": seconds}},
    }});
    let config = agent.file(&format!("pebble-{port}.json"), &config.to_string());
    let script = format!(
        "exec env -i PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 PEBBLE_WFE_NONCEREJECT=0 \
         {program} -config {config} -dnsserver 127.0.0.1:8053 >{config}.log"
    );
    (host.start("sh", &["-c", &script]), format!("{config}.log"))
}

/// Returns the certificates that the agents serve. A failed handshake yields an empty text.
pub(super) fn served(from: &Host, agents: &[Agent]) -> BTreeSet<String> {
    let certificate = |agent: &Agent| {
        let address = format!("{}:443", agent.host.address());
        let args = ["s_client", "-connect", &address, "-servername", "shop.example.com"];
        let output = Output::of(from.command("openssl").args(args)).stdout;
        output.split("CERTIFICATE-----").nth(1).unwrap_or_default().to_owned()
    };
    agents.iter().map(certificate).collect()
}

#[test]
fn all_nodes_serve_one_certificate_that_is_renewed_after_a_leader_failure() {
    let _turn = serial_guard();
    if cannot_run() {
        return;
    }
    let direct = |agent: &mut Agent| agent.set_environment(&[("NO_PROXY", "*")]);
    let mut cluster = TestCluster::start_prepared(3, 0, &["--election-timeout", "3s"], direct);
    let leader = until("a leader", || cluster.leader(&cluster.managers[0]), Option::is_some);
    cluster.managers.swap(0, leader.unwrap());
    let (outside, agent) = (cluster.switch.host(50), &cluster.managers[1]);
    let [trusted, _] = self_signed(agent, "pebble", &format!("IP:{}", outside.address()));
    let use_directory = |port: u16| {
        let url = format!("https://{}:{port}/dir", outside.address());
        agent.must(&["ingress", "update", "--acme-directory", &url, "--acme-ca", &trusted]);
    };
    // A follower answers the challenges. Other names resolve to the CA's own host.
    let only_dns = ["-http01", "", "-https01", "", "-tlsalpn01", "", "-defaultIPv6", ""];
    let _dns = outside.start("pebble-challtestsrv", &only_dns);
    let local = Curl { from: &outside, to: &outside, ca: &trusted };
    let record = json!({"host": "shop.example.com", "addresses": [agent.host.address()]});
    local.expect(&format!("-d {record} http://dns:8055/add-a"), "200 OK");

    // The leader orders the first certificate while it is a private node.
    let id = agent.must(&["node", "inspect", "--format", "{{.ID}}", "self"]);
    agent.must(&["cluster", "update", "--edge-nodes", &format!("node.id=={}", id.trim())]);
    use_directory(14000);
    agent.import_packed("python");
    deploy(agent, "shop", STACK);
    until_listed(agent, "shop.example.com: cannot reach the ACME server: Connection refused");

    let (_pebble, log) = pebble(&outside, agent, 14000, 3600);
    let root = agent.file("root.pem", &local.expect("-k https://ca:14001/roots/0", "END CERT"));
    // New settings end the backoff.
    agent.must(&["ingress", "update", "--acme-email", "ops@example.com"]);
    let listed = until_listed(agent, "typo.example.com: the ACME server reports");
    assert!(listed.contains("check that all DNS records"), "{listed}");
    Curl { from: &outside, to: &agent.host, ca: &root }.expect("https://shop.example.com/", "8000");
    agent.must(&["cluster", "update", "--edge-nodes", "all"]);
    for node in &cluster.managers {
        let curl = Curl { from: &outside, to: &node.host, ca: &root };
        curl.expect("https://shop.example.com/", "port 8000: get / ");
        curl.expect("https://shop.example.com/api/x", "port 9000: get /api/x ");
    }
    let mut seen = served(&outside, &cluster.managers);
    assert_eq!(seen.len(), 1);
    assert_eq!(fs::read_to_string(log).unwrap().matches("Issued certificate").count(), 1);

    let _short_lived = pebble(&outside, agent, 15000, 18);
    local.expect("-k https://ca:15000/dir", "newOrder");
    use_directory(15000);
    let mut until_renewed = |agents: &[Agent]| {
        let is_new = |now: &BTreeSet<String>| now.len() == 1 && now.is_disjoint(&seen);
        let now = until("all nodes serve a new certificate", || served(&outside, agents), is_new);
        assert!(!now.contains(""));
        seen.extend(now);
    };
    until_renewed(&cluster.managers);
    cluster.managers[0].kill("-9");
    until_renewed(&cluster.managers[1..]);
}
