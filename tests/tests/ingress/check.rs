//! `ctl ingress check`, with a fault at each step.

use shoal_tests::{TestCluster, skip, until};

use super::{deploy, self_signed};

const STACK: &str = "secrets: {cert: {file: own.crt}, key: {file: own.key}}
services:
  web:
    image: busybox
    command: httpd -f -p 80 -h /
    stop_grace_period: 0s
    x-shoal-ingress:
      - a.localhost:80
      - {host: loop.localhost, port: 80, headers: {Location: /etc}}
      - {host: b.localhost, path: /api, port: 80, strip_prefix: true}
      - {host: own.localhost, port: 80, tls: {secret: cert, key_secret: key}}
      - {host: wrong.localhost, port: 80, tls: {secret: cert, key_secret: key}}
  idle:
    image: busybox
    deploy: {replicas: 0}
    x-shoal-ingress: a.localhost/idle:80
";

#[test]
fn check_names_the_first_failing_step() {
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let (outside, agent) = (cluster.switch.host(50), &cluster.managers[0]);
    agent.import_busybox();
    self_signed(agent, "own", "DNS:own.localhost");
    deploy(agent, "app", STACK);
    let (node, external) = (agent.host.address(), outside.address());
    for (args, step, detail) in [
        ("a.localhost/etc/hostname", None, "gets status 200"),
        ("a.localhost", None, "/idle: app_idle has no healthy task"),
        ("own.localhost", None, "does not trust"),
        (&format!("a.localhost --address {node} --address {external}"), Some("DNS"), "refuses"),
        (&format!("a.localhost:444 --address {node}"), Some("Ports"), "listens on port 443"),
        ("wrong.localhost", Some("Certificate"), "do not include wrong.localhost"),
        ("https://b.localhost", Some("Route"), "routes are /api"),
        ("unknown.localhost", Some("Route"), "no route matches"),
        ("loop.localhost/etc", Some("Tasks"), "is redirected to itself"),
        ("a.localhost/idle/x", Some("Tasks"), "ctl service ps app_idle"),
    ] {
        let args = Vec::from_iter(["ingress", "check"].into_iter().chain(args.split(' ')));
        let verdict =
            step.map_or("No step".to_owned(), |step| format!("First failing step: {step}"));
        let output = until(
            detail,
            || agent.ctl(&args),
            |output| output.stdout.contains(detail) && output.stdout.contains(&verdict),
        );
        assert_eq!(output.code, i32::from(step.is_some()), "{output:?}");
    }
    let json = agent.must(&["ingress", "check", "--format", "json", "b.localhost"]);
    assert!(json.contains("https://b.localhost/api") && !json.contains("not trust"), "{json}");
}
