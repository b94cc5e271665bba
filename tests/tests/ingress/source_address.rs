//! The address that an application sees when its own node connects to it.

use shoal_tests::{Agent, Output, skip};

use super::until_contains;

const STACK: &str = "\
services:
  web:
    image: shoal-hello
    command: [/hello, web]
    stop_grace_period: 0s
    ports: ['8080:8080']
    networks: {default: {ipv4_address: 10.77.0.9, ipv6_address: 'fd00:77::9'}}
    x-shoal-ingress: {host: ip.test, port: 8080, tls: none}
  counter: {image: shoal-hello, command: [/hello, counter], stop_grace_period: 0s}
networks:
  default:
    enable_ipv6: true
    ipam: {config: [{subnet: 10.77.0.0/24}, {subnet: 'fd00:77::/64'}]}
";

#[test]
fn node_and_its_ingress_connect_from_the_gateway() {
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_hello();
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", STACK), "app"]);

    for (target, gateway) in [
        (agent.host.address(), "10.77.0.1"),
        ("127.0.0.1:8080", "10.77.0.1"),
        ("10.77.0.9:8080", "10.77.0.1"),
        ("[fd00:77::9]:8080", "fd00:77::1"),
    ] {
        let request = || {
            let mut curl = agent.host.command("curl");
            curl.args(["-gsS", "-m", "5", "--noproxy", "*", "-H", "Host: ip.test"]);
            Output::of(curl.arg(format!("http://{target}/whoami")))
        };
        until_contains(&format!(r#""client":"{gateway}""#), request);
    }
    agent.must(&["stack", "rm", "app"]);
}
