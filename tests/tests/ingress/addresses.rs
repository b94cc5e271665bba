//! A container passes `allow` or counts as a trusted proxy only if its node is listed by itself.

use shoal_tests::{Output, TestCluster, serial_guard};

use super::{Curl, cannot_run, deploy, until_contains};

const STACK: &str = "services:
  web:
    <<: *app
    deploy: {placement: {constraints: [node.role==manager]}}
    x-shoal-ingress:
      - {host: shop.lan, tls: none, port: 8000}
      - {host: shop.lan, tls: none, port: 8000, path: /office, allow: 203.0.113.0/24}
      - host: shop.lan
        tls: none
        port: 8000
        path: /lan
        allow: [192.0.2.0/24, 198.51.100.0/24, 10.0.0.0/8, 'fd00::/8']
";
const OTHER_STACK: &str = "networks: {default: {enable_ipv6: true}}
services:
  client:
    <<: *app
    deploy: {placement: {constraints: [node.role==manager]}}
";
/// Usage: ADDRESS PATH FORWARDED_FOR. Prints the status and the request that the task received.
const CLIENT: &str = "import socket, sys
address, path, forwarded = sys.argv[1:]
peer = socket.create_connection((address, 80), 20)
peer.sendall(f'GET {path} HTTP/1.0\\nHost: shop.lan\\nX-Forwarded-For: {forwarded}\\n\\n'.encode())
print(peer.makefile().read())";

#[test]
fn containers_do_not_match_ranges_by_way_of_a_node() {
    let _turn = serial_guard();
    if cannot_run() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    let outside = cluster.switch.host(50);
    manager.import_packed("python");
    deploy(manager, "shop", STACK);
    // The nodes get further addresses while their agents run.
    let ipv6 = [manager, worker].map(|agent| agent.host.add_ipv6());
    for (agent, address) in [(manager, "198.51.100.1/24"), (worker, "198.51.100.2/24")] {
        let _ = agent.host.run("ip", &["address", "add", address, "dev", "up0"]);
    }
    deploy(manager, "other", OTHER_STACK);
    let expect = |to: &str, path: &str, expected: &str| {
        let exec = ["exec", "other_client.1", "python3", "-Sc", CLIENT, to, path, "203.0.113.9"];
        until_contains(expected, || manager.ctl(&exec))
    };
    let curl = Curl { from: &outside, to: &worker.host, ca: "/dev/null" };
    curl.expect("http://shop.lan/lan", "200 OK");

    // The container has a node's address at the worker, and its own address at its own node.
    let paths = [
        (worker.host.address(), manager.host.address()),
        ("198.51.100.2", "198.51.100.1"),
        (ipv6[1].as_str(), ipv6[0].as_str()),
        (manager.host.address(), "10."),
    ];
    for (to, source) in paths {
        expect(to, "/", &format!("x-real-ip: {source}"));
        expect(to, "/lan", "403 Forbidden");
    }
    let trust = |ranges: &[&str]| {
        let flags = ranges.iter().flat_map(|range| ["--trusted-proxy-add", range]);
        manager.must(&["ingress", "update"].into_iter().chain(flags).collect::<Vec<_>>());
    };
    trust(&["192.0.2.0/24", "198.51.100.0/24", "10.0.0.0/8", "fd00::/8", "127.0.0.0/8"]);
    for to in [&worker.host, &manager.host] {
        Curl { to, ..curl }
            .expect("-H X-Forwarded-For:203.0.113.9 http://shop.lan/office", "200 OK");
    }
    for (to, _) in paths {
        expect(to, "/office", "403 Forbidden");
    }
    // A load balancer forwards a container's request, which tries to extend the chain.
    curl.expect("-H X-Forwarded-For:198.51.100.1 http://shop.lan/lan", "403 Forbidden");
    curl.expect(
        "-H X-Forwarded-For:203.0.113.9,198.51.100.1 http://shop.lan/office",
        "403 Forbidden",
    );
    let args = "-is --noproxy * -H Host:shop.lan -H X-Forwarded-For:203.0.113.9 127.0.0.1/office";
    until_contains("403 Forbidden", || {
        Output::of(worker.host.command("curl").args(args.split(' ')))
    });

    trust(&[manager.host.address()]);
    expect(worker.host.address(), "/office", "x-real-ip: 203.0.113.9");
}
