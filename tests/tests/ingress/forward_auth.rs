//! Forward authentication with an auth service on another node and network, without a route.

use shoal_tests::{TestCluster, serial_guard, until};

use super::{Curl, cannot_run, deploy, internal_ca, until_listed};

const STACK: &str = r#"networks: {apart: {}}
services:
  auth:
    image: python
    command: python3 -S /auth.py
    volumes: ["./auth.py:/auth.py:ro"]
    init: true
    networks: [apart]
    deploy: {placement: {constraints: [node.role==manager]}}
  wiki:
    <<: *app
    deploy: {placement: {constraints: [node.role==manager]}}
    x-shoal-ingress:
      - host: wiki.lan
        port: 8000
        forward_auth: {url: "http://auth:4180/oauth2/auth", headers: [X-Auth-Request-Email]}
      - wiki.lan/open:8000
"#;
const GUEST: &str = "services:
  web:
    <<: *app
    deploy: {placement: {constraints: [node.role==manager]}}
    x-shoal-ingress: [{host: blog.lan, port: 8000, forward_auth: {url: 'http://auth.docs:4180'}}]
";

#[test]
fn auth_service_decides_and_its_removal_admits_nobody() {
    let _turn = serial_guard();
    if cannot_run() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (outside, manager) = (cluster.switch.host(50), &cluster.managers[0]);
    manager.import_packed("python");
    let _ = manager.file("auth.py", include_str!("auth.py"));
    deploy(manager, "docs", STACK);
    let curl = Curl { from: &outside, to: &cluster.workers[0].host, ca: &internal_ca(manager) };
    let forged = "-H Cookie:ann -H X-Auth-Request-Email:evil -H X_Auth_Request_Email:evil";

    curl.expect("https://wiki.lan/page?a", "location: /login?rd=/page?a");
    let seen = curl.expect(&format!("{forged} -d text https://wiki.lan/"), "port 8000: post / ");
    assert!(seen.contains("x-auth-request-email: ann@") && !seen.contains("evil"), "{seen}");

    deploy(manager, "blog", GUEST);
    until(
        "both stacks' routes work",
        || manager.must(&["ingress", "ls"]),
        |listed| !listed.contains("auth unavailable"),
    );
    for command in [
        "stack stop docs",
        "stack rm docs",
        "service stop docs_auth",
        "service rm docs_auth",
        "service scale docs_auth=0",
    ] {
        let refused = manager.ctl(&command.split(' ').collect::<Vec<_>>());
        assert!(refused.code != 0 && refused.stderr.contains("https://blog.lan"), "{refused:?}");
    }
    let removed = manager.ctl(&["service", "rm", "--force", "docs_auth"]);
    assert!(removed.stderr.contains("https://wiki.lan answers 503"), "{removed:?}");
    assert!(removed.stderr.contains("https://blog.lan answers 503"), "{removed:?}");
    curl.expect(&format!("{forged} https://wiki.lan/"), "authentication service is unavailable");
    until_listed(manager, "the auth service auth does not exist");
    let seen = curl.expect(&format!("{forged} https://wiki.lan/open"), "port 8000: get /open ");
    assert!(!seen.contains("evil"), "{seen}");
}
