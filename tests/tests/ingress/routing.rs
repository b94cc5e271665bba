//! Route options, certificates from secrets, host ownership and settings on one node.

use std::fs;
use std::process::Command;

use shoal_tests::{Agent, Output, TestCluster, example, serial_guard, until};

use super::{Curl, cannot_run, deploy, internal_ca, self_signed, try_deploy, until_listed};

/// The bcrypt hash of "secret".
const HASH: &str = "$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";
const STACK: &str = "secrets: {users: {file: users}, cert: {file: own.crt}, key: {file: own.key}}
services:
  web:
    <<: *app
    x-shoal-ingress:
      - shop.lan:8000
      - {host: shop.lan, path: /admin, port: 9000, basic_auth: users, access_log: true}
      - {host: shop.lan, path: /office, port: 9000, allow: 203.0.113.0/24}
      - {host: shop.lan, path: /slow, port: 9000, response_timeout: 1ms}
      - {host: shop.lan, path: /cart, port: 9000, sticky_cookie: task, max_body: 4}
      - {host: www.shop.lan, redirect: 'https://shop.lan', redirect_status: 302}
      - {host: plain.example.com, port: 8000, tls: none}
      - {host: '*.example.org', port: 8000, tls: {secret: cert, key_secret: key}}
  idle:
    <<: *app
    deploy: {replicas: 0}
    x-shoal-ingress: shop.lan/idle:8000
";
const GUEST: &str = "services:
  web:
    <<: *app
    deploy: {replicas: 0}
    x-shoal-ingress:
      - blog.lan:8000
      - shop.lan/blog:8000
";

#[test]
fn routes_follow_the_compose_file_and_the_settings() {
    let _turn = serial_guard();
    if cannot_run() {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let (outside, agent) = (cluster.switch.host(50), &cluster.managers[0]);
    agent.import_packed("python");
    let [own, _] = self_signed(agent, "own", "DNS:*.example.org");
    let _ = agent.file("users", "ann:plaintext\n");
    let rejected = try_deploy(agent, "shop", STACK);
    assert!(rejected.stderr.contains("htpasswd -nB"), "{rejected:?}");
    let _ = agent.file("users", &format!("ann:{HASH}\n"));
    let printed = deploy(agent, "shop", STACK);
    assert!(printed.contains("https://shop.lan/admin\n"), "{printed}");
    let curl = Curl { from: &outside, to: &agent.host, ca: &internal_ca(agent) };

    check_options(curl);
    let log = || fs::read_to_string(agent.dir().join("data/ingress-access.log")).unwrap();
    let log = until("the request is logged", log, |log| log.contains(r#""status":200"#));
    assert!(log.contains(r#""path":"/admin""#) && !log.contains("/cart"), "{log}");
    check_secret_updates(agent, curl, &own);
    check_sharing(agent, curl);
    check_example(agent, curl);
    check_settings(agent, curl);
}

fn check_options(curl: Curl<'_>) {
    let client = format!("x-forwarded-for: {}\r", curl.from.address());
    for (args, expected) in [
        ("-H X-Forwarded-For:203.0.113.1 https://shop.lan/", client.as_str()),
        ("http://shop.lan/a?b", "Location: https://shop.lan/a?b"),
        ("http://plain.example.com/", "port 8000: get / "),
        ("https://shop.lan/dav/.%23notes.txt", "get /dav/.%23notes.txt "),
        ("https://shop.lan/dav/100%2500.txt", "get /dav/100%2500.txt "),
        ("http://unknown.lan/", "HTTP/1.1 404"),
        ("https://shop.lan/admin", "HTTP/2 401"),
        ("-u ann:secret https://shop.lan/admin", "port 9000: get /admin "),
        ("-H X-Forwarded-For:203.0.113.1 https://shop.lan/office", "HTTP/2 403"),
        ("https://shop.lan/slow", "HTTP/2 504"),
        ("https://shop.lan/cart", "set-cookie: task="),
        ("--http1.1 -d 12345 https://shop.lan/cart", "HTTP/1.1 413"),
        ("https://www.shop.lan/a", "HTTP/2 302"),
        ("-L https://www.shop.lan/a", "port 8000: get /a "),
        ("https://shop.lan/idle", "HTTP/2 503"),
    ] {
        curl.expect(args, expected);
    }
}

fn check_secret_updates(agent: &Agent, curl: Curl<'_>, old_certificate: &str) {
    let tasks = agent.running("shop");
    agent.must(&["secret", "update", "shop_users", &agent.file("users", &format!("bob:{HASH}"))]);
    curl.expect("-u bob:secret https://shop.lan/admin", "HTTP/2 200");
    curl.expect("-u ann:secret https://shop.lan/admin", "HTTP/2 401");

    // The old certificate stays until both secrets match again.
    let expect_certificate =
        |ca: &str| Curl { ca, ..curl }.expect("https://a.example.org", "HTTP/2 200");
    expect_certificate(old_certificate);
    let [certificate, key] = self_signed(agent, "next", "DNS:*.example.org");
    agent.must(&["secret", "update", "shop_cert", &certificate]);
    until_listed(agent, "does not belong to the first certificate");
    expect_certificate(old_certificate);
    agent.must(&["secret", "update", "shop_key", &key]);
    expect_certificate(&certificate);
    assert_eq!(agent.running("shop"), tasks, "changes to routes replace no task");

    let key = fs::read_to_string(key).unwrap();
    let mut grep = Command::new("grep");
    grep.args(["-rlF", "--exclude-dir=images", "-e", HASH, "-e", key.lines().nth(2).unwrap()]);
    assert_eq!(Output::of(grep.arg(agent.dir().join("data"))).stdout, "", "secrets on disk");
}

fn check_sharing(agent: &Agent, curl: Curl<'_>) {
    let error = try_deploy(agent, "blog", GUEST).stderr;
    assert!(error.contains("blog.yml:9:") && error.contains("belongs to shop"), "{error}");
    agent.must(&["ingress", "share", "shop.lan", "blog"]);
    deploy(agent, "blog", GUEST);
    curl.expect("https://shop.lan/blog", "HTTP/2 503");
    let listed = agent.must(&["ingress", "ls", "-q", "blog"]);
    assert_eq!(listed, "https://blog.lan\nhttps://shop.lan/blog\n");
}

fn check_example(agent: &Agent, curl: Curl<'_>) {
    agent.must(&["stack", "deploy", "-f", example("https/compose.yml").to_str().unwrap()]);
    curl.expect("https://shop.localhost", "web serves / to");
    let response = curl.expect("https://shop.localhost/api/orders", "api serves /orders to");
    assert!(response.contains("cache-control: no-store"), "{response}");
}

fn check_settings(agent: &Agent, curl: Curl<'_>) {
    for flag in ["--https-port=80", "--trusted-proxy-add=lb", "--acme-directory=http://ca"] {
        assert!(agent.ctl(&["ingress", "update", flag]).stderr.contains("invalid"), "{flag}");
    }
    let balancer = curl.from.address();
    agent.must(&["ingress", "update", "--https-port=8443", "--trusted-proxy-add", balancer]);
    curl.expect("-H X-Forwarded-For:203.0.113.1 https://shop.lan:8443/office", "HTTP/2 200");
    curl.expect("http://shop.lan/", "Location: https://shop.lan:8443/");
    curl.expect("https://shop.lan/", "Failed to connect");
    agent.must(&["ingress", "update", "--http-port=8080"]);
    curl.expect("http://shop.lan:8080/", "Location: https://shop.lan:8443/");
    curl.expect("-H Host:shop.lan http://balancer:8080/", "Location: https://shop.lan/");
}
