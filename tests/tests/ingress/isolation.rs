//! The proxy's sandbox, firewall rules and lifetime.

use std::fs;
use std::process::Command;

use shoal_tests::{Agent, Output, serial_guard, until};

use super::{Curl, cannot_run, deploy, internal_ca, try_deploy, until_contains, until_listed};

const STACK: &str = "networks: {default: {ipam: {config: [{subnet: 10.77.0.0/24}]}}}
services:
  web:
    <<: *app
    networks: {default: {ipv4_address: 10.77.0.10}}
    x-shoal-ingress: shop.lan:8000
  db:
    <<: *app
    networks: {default: {ipv4_address: 10.77.0.11}}
";
const PROXY_GROUP: &str = "65531";

#[test]
fn proxy_is_confined_and_runs_only_while_routes_exist() {
    let _turn = serial_guard();
    if cannot_run() {
        return;
    }
    let agent = Agent::start();
    agent.allow_error("port 80 is used by");
    agent.import_packed("python");
    let host = &agent.host;
    let connect = |group: &str, address: &str| {
        let curl = ["curl", "-isS", "-m", "20", "--noproxy", "*", address];
        Output::of(host.command("setpriv").args(["--clear-groups", "--regid", group]).args(curl))
    };
    let web_server = host.start("busybox", &["httpd", "-f", "-p", "80"]);
    until_contains("HTTP/1", || connect("0", "127.0.0.1"));
    assert!(agent.ingress_proxies().is_empty());
    deploy(&agent, "shop", STACK);
    until_listed(&agent, "port 80 is used by");
    let changed = STACK.replace("shop.lan:8000", "[shop.lan:8000, www.shop.lan:8000]");
    let deployed = try_deploy(&agent, "shop", &changed);
    assert!(deployed.stderr.contains("port 80 is used by"), "{deployed:?}");
    let curl = Curl { from: host, to: host, ca: &internal_ca(&agent) };
    curl.expect("https://shop.lan", "HTTP/2 200");
    drop(web_server);
    curl.expect("http://shop.lan", "308");

    let pid = agent.ingress_proxies()[0];
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let group = format!("Gid:\t{PROXY_GROUP}");
    for line in [group.as_str(), "CapEff:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"] {
        assert!(status.contains(line) && !status.contains("Uid:\t0"), "{status}");
    }
    until_contains("200 OK", || connect(PROXY_GROUP, "10.77.0.10:8000"));
    for address in ["10.77.0.10:9000", "10.77.0.11:8000", "127.0.0.1", "[::1]"] {
        until_contains("HTTP/1", || connect("0", address));
        assert_eq!(connect(PROXY_GROUP, address).code, 7, "{address} must refuse the proxy");
    }

    Command::new("kill").args(["-9", &pid.to_string()]).status().unwrap();
    curl.expect("https://shop.lan", "HTTP/2 200");
    agent.must(&["stack", "rm", "shop"]);
    curl.expect("https://shop.lan", "Failed to connect");
    until("the proxy exits", || agent.ingress_proxies(), Vec::is_empty);
}
