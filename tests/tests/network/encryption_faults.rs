//! Turns network encryption on despite a blocked port, a leader change, a power failure and NAT.

#![allow(clippy::unwrap_used)]

use std::thread;

use shoal_tests::{TestCluster, serial_guard, skip, until};

use super::encryption::fixture::{
    Capture, Connection, Container, create_network, mode, set_encryption,
};

#[test]
#[ignore = "make acceptance"]
fn a_blocked_port_changes_nothing_and_a_new_leader_completes_the_switch() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 0);
    set_encryption(&cluster.managers[0], "off");
    create_network(&cluster.managers[0]);
    let leader = until("a leader", || cluster.leader(&cluster.managers[0]), Option::is_some);
    let mut leader = cluster.managers.remove(leader.unwrap());
    let manager = &cluster.managers[0];
    let (a, b) = (Container::run(manager), Container::run(&leader));
    let connection = Connection::open(&a.namespace, &b);
    let block = "table ip provider { chain c { type filter hook input priority 0; \
                 udp dport 2378 drop; }; }";
    let _ = manager.host.run("nft", &[block]);
    let error = manager.expect_exit(1, &["cluster", "update", "--encryption", "on"]).stderr;
    assert!(error.contains("nothing was changed") && error.contains("UDP port 2378"), "{error}");
    assert_eq!(mode(manager), "OFF");
    connection.exchange("after a failed attempt");

    thread::scope(|scope| {
        scope.spawn(|| set_encryption(manager, "on"));
        until("the nodes are verifying", || mode(manager), |mode| mode == "VERIFYING");
        leader.kill("-9");
        let _ = manager.host.run("nft", &["delete table ip provider"]);
        leader.restart();
    });
    let capture = Capture::start(&cluster);
    connection.exchange("after a leader change");
    assert!(!capture.has_marker(&manager.host));
}

#[test]
#[ignore = "make acceptance"]
fn a_node_encrypts_after_a_power_failure_without_managers() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start_prepared(1, 1, &[], |agent| agent.format_data("ext4"));
    let manager = &cluster.managers[0];
    set_encryption(manager, "off");
    create_network(manager);
    // A published port keeps the network on a node without containers.
    let create = "service create -d --replicas 0 -p 8080:80 --network app busybox";
    manager.must(&create.split(' ').collect::<Vec<_>>());
    let target = Container::run(manager);
    let worker = &cluster.workers[0];
    Connection::open(&worker.host.namespace(), &target);
    let _ = worker.host.run("sync", &["-f", worker.dir().join("data").to_str().unwrap()]);
    set_encryption(manager, "on");

    let capture = Capture::start(&cluster);
    cluster.managers[0].kill("-9");
    let worker = &mut cluster.workers[0];
    worker.power_off();
    worker.host = cluster.switch.host(2);
    worker.host.announce();
    worker.restart_worker();
    let routes = || worker.host.run("ip", &["route"]);
    until("the overlay is restored", routes, |routes| routes.contains("shoalvx"));
    Connection::open(&worker.host.namespace(), &target);
    assert!(!capture.has_marker(&worker.host));
}

#[test]
#[ignore = "make acceptance"]
fn a_node_behind_one_to_one_nat_encrypts() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let (manager, router) = (&cluster.managers[0], cluster.switch.host(8));
    let mut worker = cluster.joining(2, "w1", "worker", &["--advertise", router.address()]);
    let translate = format!(
        "ip link add lan type veth peer name lan netns {}; ip address add 172.31.0.1/24 dev lan; \
         ip link set lan up; sysctl -qw net.ipv4.ip_forward=1; nft 'table ip cloud {{ \
         chain i {{ type nat hook prerouting priority 0; iifname up0 dnat to 172.31.0.2; }}; \
         chain o {{ type nat hook postrouting priority 0; oifname up0 masquerade; }}; }}'",
        worker.host.namespace().file_name().unwrap().display()
    );
    let _ = router.run("sh", &["-ec", &translate]);
    let private = "ip link del up0; ip address add 172.31.0.2/24 dev lan; ip link set lan up; \
                   ip route add default via 172.31.0.1";
    let _ = worker.host.run("sh", &["-ec", private]);
    worker.restart_worker();
    worker.import_busybox();
    create_network(manager);
    let (a, b) = (Container::run(manager), Container::run(&worker));
    set_encryption(manager, "on");
    let capture = Capture::start(&cluster);
    Connection::open(&a.namespace, &b);
    Connection::open(&b.namespace, &a);
    Connection::open(&manager.host.namespace(), &b);
    Connection::open(&worker.host.namespace(), &a);
    until("all paths work", || manager.ctl(&["network", "check"]), |output| output.code == 0);
    assert!(!capture.has_marker(&manager.host));
}
