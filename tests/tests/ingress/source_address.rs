//! The address that an application sees when its own node connects to it.

use shoal_tests::{Output, TestCluster, skip};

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
  ipv4-only:
    image: shoal-hello
    command: [/hello, web]
    stop_grace_period: 0s
    ports: ['8081:8080']
    networks: [four]
  counter:
    image: shoal-hello
    command: [/hello, counter]
    stop_grace_period: 0s
    networks: [default, four]
networks:
  four:
    ipam: {config: [{subnet: 10.78.0.0/24}]}
  default:
    enable_ipv6: true
    ipam: {config: [{subnet: 10.77.0.0/24}, {subnet: 'fd00:77::/64'}]}
";

#[test]
fn only_the_node_and_its_ingress_connect_from_the_gateway() {
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let (agent, outside) = (&cluster.managers[0], cluster.switch.host(9));
    let _ = outside.add_ipv6();
    let ipv6_port = format!("[{}]:8081", agent.host.add_ipv6());
    agent.import_hello();
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", STACK), "app"]);

    let node = &agent.host;
    for (client, target, source) in [
        (&outside, node.address(), "10.77.0.1"),
        (node, "127.0.0.1:8080", "10.77.0.1"),
        (node, "10.77.0.9:8080", "10.77.0.1"),
        (node, "[fd00:77::9]:8080", "fd00:77::1"),
        (node, ipv6_port.as_str(), "10.78.0.1"),
        (&outside, ipv6_port.as_str(), "192.0.0.8"),
    ] {
        let request = || {
            let mut curl = client.command("curl");
            curl.args(["-gsS", "-m", "5", "--noproxy", "*", "-H", "Host: ip.test"]);
            Output::of(curl.arg(format!("http://{target}/whoami")))
        };
        until_contains(&format!(r#""client":"{source}""#), request);
    }
    agent.must(&["stack", "rm", "app"]);
}
