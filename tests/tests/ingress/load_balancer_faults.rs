//! HAProxy in front of three nodes, and the health path during faults.

use std::thread;

use shoal_tests::{Agent, Host, Output, TestCluster, images_missing, serial_guard, skip, until};

use super::acme::pebble;
use super::load_balancer::{HEALTH_PATH, haproxy};
use super::{Curl, deploy, self_signed, until_listed};

const STACK: &str = "services:
  web:
    <<: *app
    deploy: {placement: {constraints: [node.role==manager]}}
    x-shoal-ingress: [{host: shop.lan, port: 8000, tls: internal}]
";
/// The public port, the options of the listener, and the port and options of the servers.
const MODES: [(u16, &str, &str); 5] = [
    (443, "ssl crt CERT", "80 send-proxy"),
    (1443, "", "443 send-proxy-v2 check-send-proxy check-ssl verify none"),
    (2443, "ssl crt CERT", "80 send-proxy-v2-ssl proxy-v2-options crc32c,authority"),
    (3443, "ssl crt CERT\n mode http\n option forwardfor", "443 ssl verify none"),
    (
        4443,
        "ssl crt CERT\n mode http\n option forwardfor\n http-request set-header X-Forwarded-Proto https",
        "80",
    ),
];

fn expect_health(from: &Host, agent: &Agent, expected: &str) {
    Curl { from, to: &agent.host, ca: "/dev/null" }
        .expect(&format!("http://node{HEALTH_PATH}"), expected);
}

#[test]
#[ignore = "make acceptance"]
fn tasks_see_the_client_behind_haproxy_and_a_shutdown_fails_no_request() {
    let _turn = serial_guard();
    if skip() || images_missing(["python"]) {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    let (manager, [balancer, client]) =
        (&cluster.managers[0], [50, 51].map(|n| cluster.switch.host(n)));
    manager.must(&[
        "ingress",
        "update",
        "--proxy-protocol",
        "--trusted-proxy-add",
        balancer.address(),
    ]);
    manager.import_packed("python");
    deploy(manager, "shop", STACK);
    let nodes = [manager, &cluster.workers[0], &cluster.workers[1]].map(|agent| &agent.host);
    for to in nodes {
        Curl { from: &client, to, ca: "/dev/null" }.expect("-k https://shop.lan/", "port 8000");
    }
    let sections = MODES.map(|(port, listener, server)| {
        let servers = nodes.map(|node| format!(" server {0} {0}:{server} check\n", node.address()));
        format!("listen p{port}\n bind :{port} {listener}\n retries 0\n{}", servers.concat())
    });
    let stats = "frontend stats\n mode http\n bind :9000\n stats uri /";
    let _haproxy = haproxy(&balancer, manager, &(sections.concat() + stats));
    let until_servers = |state: &str, count: usize| {
        let url = "http://127.0.0.1:9000/;csv";
        let stats = || balancer.run("curl", &["-s", "--noproxy", "*", url]);
        until(state, stats, |stats| stats.matches(state).count() == count * MODES.len());
    };
    let request_from_all = || {
        for (port, ..) in MODES.repeat(3) {
            let args = format!(
                "-iksS -m 20 --noproxy * -H Host:shop.lan -H X-Forwarded-For:203.0.113.9 https://{}:{port}",
                balancer.address()
            );
            let output = Output::of(client.command("curl").args(args.split(' ')));
            let expected = format!("x-real-ip: {}\r", client.address());
            assert!(output.stdout.contains(&expected), "port {port}: {output:?}");
        }
    };
    until_servers("L7OK", 3);
    request_from_all();

    thread::scope(|scope| {
        let worker = &mut cluster.workers[0];
        let shutdown = scope.spawn(move || worker.kill("-PWR"));
        while !shutdown.is_finished() {
            request_from_all();
        }
    });
    let set_link = |worker: &Agent, state| worker.host.run("ip", &["link", "set", "up0", state]);
    set_link(&cluster.workers[0], "down");
    request_from_all();
    set_link(&cluster.workers[0], "up");
    cluster.workers[0].restart_worker();
    until_servers("L7OK", 3);
}

#[test]
#[ignore = "make acceptance"]
fn health_path_fails_on_a_taken_port_and_a_partition_but_not_on_quorum_loss() {
    let _turn = serial_guard();
    if skip() || images_missing(["python"]) {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    let (manager, client) = (&mut cluster.managers[0], cluster.switch.host(50));
    let (faulty, other) = (&cluster.workers[0], &cluster.workers[1]);
    faulty.allow_error("the HTTP ingress is impaired");
    let server = faulty.host.start("busybox", &["httpd", "-f", "-p", "443"]);
    Curl { from: &client, to: &faulty.host, ca: "/dev/null" }.expect("http://node:443/none", "404");
    manager.import_packed("python");
    deploy(manager, "shop", STACK);
    expect_health(&client, faulty, "cannot open its HTTP or HTTPS port");
    drop(server);
    expect_health(&client, faulty, "200 OK");

    manager.kill("-9");
    let route = |verb| manager.host.run("ip", &["route", verb, "blackhole", faulty.host.address()]);
    route("add");
    expect_health(&client, faulty, "neither the managers nor any task");
    expect_health(&client, other, "200 OK");
    expect_health(&client, manager, "200 OK");
    route("del");
    expect_health(&client, faulty, "200 OK");
    manager.restart();
}

#[test]
#[ignore = "make acceptance"]
fn first_order_waits_until_the_balancer_finds_the_nodes_healthy() {
    if skip() || images_missing(["python"]) {
        return;
    }
    let mut cluster = TestCluster::start(1, 0);
    let (balancer, agent) = (cluster.switch.host(50), &mut cluster.managers[0]);
    let address = balancer.address();
    // The proxy setting stands in for a DNS record that points to the balancer.
    agent.set_environment(&[("HTTP_PROXY", &format!("http://{address}")), ("NO_PROXY", address)]);
    agent.kill("-TERM");
    agent.restart();
    let server = format!("server node {}:80 check inter 1s rise 20", agent.host.address());
    let _haproxy = haproxy(&balancer, agent, &format!("listen tcp\n bind :80\n {server}"));
    let only_dns = ["-http01", "", "-https01", "", "-tlsalpn01", "", "-defaultIPv6", ""];
    let _dns = balancer.start("pebble-challtestsrv", &only_dns);
    let [trusted, _] = self_signed(agent, "pebble", &format!("IP:{address}"));
    let _pebble = pebble(&balancer, agent, 14000, 3600);
    Curl { from: &balancer, to: &balancer, ca: &trusted }
        .expect("-k https://ca:14000/dir", "newOrder");
    let directory = format!("https://{address}:14000/dir");
    agent.must(&["ingress", "update", "--acme-directory", &directory, "--acme-ca", &trusted]);
    agent.must(&["ingress", "update", "--trusted-proxy-add", address]);
    agent.import_packed("python");
    deploy(agent, "shop", "services: {web: {<<: *app, x-shoal-ingress: 'shop.example.com:8000'}}");
    until_listed(agent, "ready");
    assert!(!agent.log().contains("cannot obtain a certificate"));
}
