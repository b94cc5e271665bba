//! The dashboard and the API on a domain, on agents without an API port.

use std::io::{Read, Write};
use std::net::TcpStream;

use shoal_rpc::passthrough::Header;
use shoal_tests::{Output, TestCluster, binary, serial_guard, skip, until};

use super::{Curl, internal_ca, until_contains, until_listed};

const STACK: &str = "services:
  web:
    image: busybox
    command: sh -c 'echo hello > /data/index.html; ln -s /etc /data/etc; httpd -f -h /data'
    stop_grace_period: 0s
    volumes: [data:/data]
    deploy: {placement: {constraints: [node.role==worker]}}
    x-shoal-ingress: shop.lan:80
volumes: {data: {}}
";

#[test]
fn every_node_passes_the_domain_to_a_manager() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    let outside = cluster.switch.host(50);
    assert!(manager.must(&["dashboard", "publish", "shoal.lan"]).contains("https://shoal.lan"));
    until_listed(manager, "(dashboard)");
    let ca = internal_ca(manager);
    let curl = Curl { from: &outside, to: &worker.host, ca: &ca };
    Curl { to: &manager.host, ..curl }.expect("https://shoal.lan/", "<title>");
    curl.expect("-L http://shoal.lan/", "<title>");
    curl.expect("-k -H Host:shoal.lan https://other.lan/", "421 Misdirected");
    let check =
        manager.must(&["ingress", "check", "shoal.lan", "--address", worker.host.address()]);
    assert!(check.contains("reaches manager m1"), "{check}");

    // The node port takes no client address without the key.
    let node_port = format!("{}:2377", manager.host.address());
    outside.block_on(async || {
        let mut stream = TcpStream::connect(&node_port).unwrap();
        stream.write_all(&Header::encode([192, 0, 2, 1].into(), "")).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    });

    manager.must(&["stack", "deploy", "-f", &manager.file("shop.yml", STACK), "shop"]);
    curl.expect("https://shop.lan/", "hello");
    let hosts = manager.file("hosts", &format!("{} shoal.lan\n", worker.host.address()));
    let remote = |token: &str, args: &str| {
        let script =
            format!("mount --bind {hosts} /etc/hosts && {} {args}", binary("ctl").display());
        let mut ctl = outside.command("unshare");
        ctl.env("SHOAL_HOST", "https://shoal.lan").env("SHOAL_TOKEN", token);
        Output::of(
            ctl.env("DOCKER_CONFIG", manager.docker_config()).args(["-m", "sh", "-c", &script]),
        )
    };
    let [own, other] = ["shop", "blog"]
        .map(|name| manager.create_token(name, &["--role", "deployer", "--stack", name]));
    until_contains("etc -> /etc", || remote(&own, "volume files shop_data"));
    until_contains("hello", || remote(&own, "volume cat shop_data index.html"));
    until_contains("leaves the volume", || remote(&own, "volume cat shop_data etc/passwd"));
    for args in ["volume files shop_data", "volume cat shop_data index.html"] {
        let denied = remote(&other, args);
        assert!(denied.code != 0 && denied.stderr.contains("grant"), "{denied:?}");
    }
    until_contains(outside.address(), || {
        manager.ctl(&["events", "--since", "10m", "--until", "0s"])
    });

    // Only the connection's address counts, and webhooks are exempt.
    curl.expect("https://shoal.lan/", "max-age=31536000");
    manager.must(&["dashboard", "publish", "shoal.lan", "--allow", "203.0.113.0/24"]);
    curl.expect("-H X-Forwarded-For:203.0.113.1 https://shoal.lan/", "not on the allow list");
    until_contains("not on the allow list", || remote(&own, "stack ls"));
    curl.expect("-X POST https://shoal.lan/hooks/git/shop", "the webhook is not signed");
    manager.must(&["dashboard", "publish", "shoal.lan", "--allow", outside.address()]);
    curl.expect("https://shoal.lan/", "<title>");

    manager.must(&["dashboard", "unpublish", "--force"]);
    curl.expect("-k https://shoal.lan/", "No route matches");
    manager.must(&["stack", "rm", "shop"]);
    until("the ports close", || worker.host.run("ss", &["-ltn"]), |all| !all.contains(":443 "));
}
