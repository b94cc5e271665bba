//! Floating addresses. The acceptance tests cover failures.

use shoal_tests::connectivity::get;
use shoal_tests::{Agent, Host, HttpReceiver, TestCluster, serial_guard, skip, until};

pub(crate) const IPV4: &str = "192.0.2.100";
pub(crate) const IPV6: &str = "fd00:db8::100";

const STACK: &str = "services:
  web:
    image: busybox
    command: httpd -f -h /etc
    stop_grace_period: 0s
    ports:
      - {target: 80, published: 8080, mode: ingress}
      - {target: 80, published: 8081, mode: ingress, host_ip: 'fd00:db8::100'}
    deploy: {placement: {constraints: [node.role==worker]}}
    x-shoal-ingress: [{host: shop.lan, tls: none, port: 80}]
";

/// Deploys a site on the worker, adds both addresses and returns a client's host.
pub(crate) fn set_up(cluster: &TestCluster) -> Host {
    let (manager, client) = (&cluster.managers[0], cluster.switch.host(50));
    for host in cluster.agents().into_iter().map(|agent| &agent.host).chain([&client]) {
        let _ = host.add_ipv6();
    }
    manager.must(&["stack", "deploy", "-f", &manager.file("shop.yml", STACK), "shop"]);
    manager.must(&["ingress", "update", "--address-add", IPV4, "--address-add", IPV6]);
    client
}

pub(crate) fn has(agent: &Agent, address: &str) -> bool {
    agent.host.run("ip", &["-br", "address"]).contains(&format!(" {address}/"))
}

/// Waits until the route and the published port respond at both addresses.
pub(crate) fn expect_served(client: &Host) {
    for address in [IPV4.to_owned(), format!("[{IPV6}]")] {
        for port in [80, 8080] {
            let url = format!("http://{address}:{port}/hosts");
            let args = [
                "-fs",
                "-m",
                "3",
                "--connect-timeout",
                "0.2",
                "--noproxy",
                "*",
                "-Hhost:shop.lan",
                &url,
            ];
            until(
                &url,
                || client.command("curl").args(args).output().unwrap(),
                |output| output.status.success(),
            );
        }
    }
}

#[test]
fn address_serves_clients_and_leaves_a_drained_node() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    let client = set_up(&cluster);
    expect_served(&client);
    for (address, peer) in [(IPV4, "192.0.2.101"), (IPV6, "fd00:db8::101")] {
        for node in [manager, worker] {
            assert!(
                !node.host.run("ip", &["route", "get", peer]).contains(address),
                "not a source"
            );
        }
    }

    let refused = format!(
        "ingress update --address-rm {IPV4} --address-add 192.0.2.60 --address-add fd00:db8::60 \
         --address-add 203.0.113.1 --address-add 192.0.2.255"
    );
    let error = manager.expect_exit(1, &Vec::from_iter(refused.split(' '))).stderr;
    for expected in [".60: the host with", "::60: the host with", "on its subnet", "broadcast"] {
        assert!(error.contains(expected), "{error}");
    }

    manager.must(&["node", "update", "--availability", "drain", "m1"]);
    until("the addresses have moved", || has(worker, IPV4) && has(worker, IPV6), |has| *has);
    expect_served(&client);
    until(
        "the new holder has bound the address",
        || get(&client, "http://[fd00:db8::100]:8081/hosts"),
        Option::is_some,
    );
    super::until_contains("192.0.2.100 on w1 (no standby node)", || manager.ctl(&["status"]));

    let receiver = HttpReceiver::default();
    receiver.listen(&manager.host, 9000);
    let token = manager.file("token", "s3cret\n");
    let routed = format!(
        "ingress update --address-rm {IPV4} --address-rm {IPV6} --address-add 203.0.113.1 \
         --address-webhook http://127.0.0.1:9000/move --address-webhook-token-file {token}"
    );
    manager.must(&Vec::from_iter(routed.split(' ')));
    let calls = receiver.requests("/move");
    let call = calls.iter().rfind(|call| call.json()["address"] == "203.0.113.1").unwrap();
    assert!(call.head.contains("Bearer s3cret\r"), "{call:?}");
    let _ = client.run(
        "ip",
        &["route", "add", "203.0.113.1", "via", call.json()["node"]["address"].as_str().unwrap()],
    );
    until(
        "the routed address works",
        || get(&client, "http://203.0.113.1:8080/hosts"),
        Option::is_some,
    );
    assert!(!manager.must(&["ingress", "inspect"]).contains("s3cret"));
    let error = manager.expect_exit(1, &["ingress", "update", "--address-webhook", ""]).stderr;
    assert!(error.contains("cannot remove the webhook"), "{error}");
    until("the addresses are removed", || has(worker, IPV4) || has(worker, IPV6), |has| !has);
}
