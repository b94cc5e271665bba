//! Tasks that speak TLS or share a network namespace.

use std::fs;

use shoal_tests::{Agent, TestCluster, until};

use super::{Curl, cannot_run, self_signed, until_listed};

const HEADER: &str = "\
x-app: &app {image: python, command: python3 -S /app, configs: [app, cert, key], stop_grace_period: 0s}
configs: {app: {file: backends.py}, cert: {file: own.crt}, key: {file: own.key}}
services:
";
const TLS: &str = "  web:
    <<: *app
    x-shoal-ingress:
      - {host: ca.test, port: 8443, tls: none, backend_tls: {ca_config: cert, server_name: web}}
      - {host: any.test, port: 8443, tls: none, backend_tls: {verify: false}}
      - {host: name.test, port: 8443, tls: none, backend_tls: {ca_config: cert}}
      - {host: system.test, port: 8443, tls: none, backend_tls: true, access_log: true}
      - {host: plain.test, port: 8000, tls: none, backend_tls: true}
      - {host: tls.test, port: 8443, tls: none}
";
const SHARED: &str = "  home:
    image: busybox
    command: httpd -f -p 8123 -h /etc
    stop_grace_period: 0s
    network_mode: host
    deploy: &first {placement: {constraints: [node.role==manager]}}
    x-shoal-ingress: {host: home.test, port: 8123, tls: none}
  vpn: {image: busybox, command: sleep 1000, stop_grace_period: 0s, deploy: *first}
  joined:
    image: busybox
    command: sh -c 'httpd -p 127.0.0.1:81; exec httpd -f -p 80 -h /etc'
    stop_grace_period: 0s
    network_mode: service:vpn
    healthcheck: {disable: true}
    x-shoal-ingress: [{host: joined.test, port: 80, tls: none}, {host: lo.test, port: 81, tls: none}]
";

/// Deploys `services`, and returns the path of the tasks' certificate.
pub(crate) fn deploy(agent: &Agent, services: &str) -> String {
    let [certificate, _] = self_signed(agent, "own", "DNS:web");
    let _ = agent.file("backends.py", include_str!("backends.py"));
    let file = agent.file("app.yml", &format!("{HEADER}{services}"));
    agent.must(&["stack", "deploy", "--detach", "-f", &file, "app"]);
    certificate
}

#[test]
fn routes_use_tls_and_explain_mismatches() {
    if cannot_run() {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let agent = &cluster.managers[0];
    agent.import_packed("python");
    let ca = deploy(agent, &format!("{TLS}{SHARED}"));
    let curl = Curl { from: &agent.host, to: &agent.host, ca: &ca };
    for host in ["ca.test", "any.test"] {
        assert!(curl.expect(&format!("-d abc {host}"), "read 3").ends_with("bytes"));
    }
    for (host, reason) in [
        ("name.test", "8443 has a certificate that is not valid for name.test"),
        ("system.test", "8443 has a certificate that no trusted CA has signed"),
        ("plain.test", "8000 does not speak TLS"),
        ("tls.test", "8443 expects TLS"),
    ] {
        let list = || {
            curl.expect(host, "HTTP/1.1 502");
            agent.ctl(&["ingress", "ls"]).stderr
        };
        until(reason, list, |warnings| warnings.contains(&format!("{host}: port {reason}")));
    }
    let log = || fs::read_to_string(agent.dir().join("data/ingress-access.log")).unwrap();
    until("the cause is logged", log, |log| log.contains(r#""error":"no trusted CA"#));
    curl.expect("home.test/hosts", "HTTP/1.1 200");
    curl.expect("joined.test/hosts", "HTTP/1.1 200");

    // The task with the renewed certificate never becomes healthy, so the old task keeps serving.
    let stalled = "    healthcheck: {test: 'false', start_period: 1h}
    deploy: {update_config: {order: start-first}}
";
    let renewed = TLS.replace("host: ca.test,", "host: ca.test, headers: {Renewed: 1},");
    deploy(agent, &format!("{renewed}{stalled}{SHARED}"));
    assert!(curl.expect("ca.test", "Renewed: 1").ends_with("read 0 bytes"));
}

#[test]
fn edge_node_reaches_shared_namespaces_on_a_private_node() {
    if cannot_run() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, edge) = (&cluster.managers[0], &cluster.workers[0]);
    manager.must(&["cluster", "update", "--edge-nodes", "node.role==worker"]);
    let curl = Curl { from: &edge.host, to: &edge.host, ca: &deploy(manager, SHARED) };
    curl.expect("home.test/hosts", "HTTP/1.1 200");
    curl.expect("joined.test/hosts", "HTTP/1.1 200");
    until_listed(manager, "the task listens only on localhost");
}
