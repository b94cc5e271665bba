//! Gateway containers and macvlan networks in a cluster.

use shoal_tests::connectivity::{get, running};
use shoal_tests::{TestCluster, serial_guard, skip, until};

const COMPOSE: &str = r#"
x-base: &base {image: busybox, command: httpd -f -h /etc, stop_grace_period: 0s}
x-m1: &m1 {placement: {constraints: [node.hostname == m1]}}
x-w1: &w1 {placement: {constraints: [node.hostname == w1]}}
services:
  vpn: {<<: *base, cap_add: [NET_ADMIN], sysctls: {net.ipv4.ip_forward: 0}, deploy: *m1}
  near: {<<: *base, cap_add: [NET_ADMIN], deploy: *m1}
  far: {<<: *base, cap_add: [NET_ADMIN], deploy: *w1}
  fixed: {<<: *base, ports: ["8081:80"], networks: {lan: {ipv4_address: 192.0.2.53}}}
  leased: {<<: *base, networks: [lan]}
  both:
    <<: *base
    cap_add: [NET_ADMIN]
    ports: ["8080:80"]
    networks: {default: {}, lan: {gw_priority: 1}}
    deploy: *m1
networks:
  lan:
    driver: macvlan
    driver_opts: {parent: up0}
    ipam: {config: [{subnet: 192.0.2.0/24, gateway: 192.0.2.2, ip_range: 192.0.2.12/30}]}
"#;

#[test]
fn gateways_and_macvlan_work_across_nodes() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, lan) = (&cluster.managers[0], cluster.switch.host(9));
    let file = manager.file("app.yml", COMPOSE);
    let deployed = manager.expect_exit(0, &["stack", "deploy", "-f", &file, "app"]);
    assert!(deployed.stderr.contains("app_fixed: ports are not published"), "{deployed:?}");
    let exec = |service: &str, script: &str| {
        manager.ctl(&["exec", &format!("app_{service}.1"), "sh", "-ec", script])
    };
    let eventually = |service: &str, script: &str| {
        until(script, || exec(service, script), |output| output.code == 0).stdout
    };
    let resolve = |service: &str, query: &str| {
        let script = format!("nslookup -type=a {query} | sed -n 's/^Address: //p' | grep .");
        eventually(service, &script).trim().to_owned()
    };

    eventually("vpn", "ip address add 203.0.113.5/32 dev lo");
    for client in ["near", "far"] {
        for gateway in ["vpn.", "tasks.vpn."].map(|name| resolve(client, name)) {
            eventually(client, &format!("ip route replace default via {gateway}"));
            eventually(client, &format!("ping -c 1 -W 1 {gateway}"));
            if client == "near" {
                eventually(client, "ping -c 1 -W 1 203.0.113.5");
            }
            assert_ne!(exec(client, "ping -c 1 -W 1 192.0.2.2").code, 0, "{client} via {gateway}");
        }
    }

    let expect_server = |service: &str, address: &str| {
        let state =
            || (get(&lan, &format!("http://{address}/hostname")), exec(service, "hostname"));
        until(address, state, |(body, own)| body.as_ref() == Some(&own.stdout));
    };
    assert_eq!(resolve("leased", "fixed."), "192.0.2.53");
    assert_ne!(exec("leased", "timeout 1 nslookup -type=a vpn.").code, 0);
    eventually("fixed", "grep -x 1500 /sys/class/net/eth0/mtu");
    let leased = resolve("fixed", "leased. 127.0.0.11");
    assert_ne!(leased, cluster.workers[0].host.address());
    expect_server("both", &resolve("fixed", "both."));
    for agent in cluster.agents() {
        expect_server("both", &format!("{}:8080", agent.host.address()));
    }
    // The routes for those replies must not bypass a gateway container.
    eventually("both", &format!("ip route replace default via {}", resolve("both", "vpn.")));
    eventually(
        "both",
        "printf 'GET /hostname HTTP/1.0\\r\\n\\r\\n' | timeout 3 nc 203.0.113.5 80 | grep OK",
    );
    for (service, address) in [("fixed", "192.0.2.53"), ("leased", &leased)] {
        expect_server(service, address);
        let name = format!("app_{service}");
        let node = running(&cluster, &name).into_keys().next().unwrap();
        manager.must(&[
            "service",
            "update",
            "--constraint-add",
            &format!("node.hostname!={node}"),
            &name,
        ]);
        expect_server(service, address);
    }

    manager.must(&["network", "create", "-d", "macvlan", "-o", "parent=nic9", "other"]);
    let failed = manager.ctl(&["run", "--rm", "--network", "other", "busybox", "true"]);
    assert!(failed.stderr.contains("needs the interface nic9"), "{failed:?}");
    for command in ["create", "service create -d --name idle --replicas 0"] {
        let line = format!("{command} --network other -p 8082:80 busybox true");
        let created = manager.expect_exit(0, &line.split(' ').collect::<Vec<_>>());
        assert!(created.stderr.contains("ports are not published"), "{created:?}");
    }
}
