//! Tests the WireGuard encryption of the overlay, with the kernel module or with wireguard-go.

#![allow(clippy::unwrap_used)]

pub(crate) mod fixture;
mod flush;

use std::net::UdpSocket;

use fixture::{
    Capture, Connection, Container, create_network, inject, inside, mode, set_encryption,
};
use shoal_tests::connectivity::running;
use shoal_tests::{Agent, Switch, TestCluster, serial_guard, skip, until};

/// Returns the public key that the node's interface uses.
fn public_key(agent: &Agent) -> String {
    agent.wireguard("public-key")
}

/// Waits until the node's wireguard-go, if it has one, is tuned for throughput.
fn expect_tuned(agent: &Agent) {
    if agent.wireguard_go().is_none() {
        return;
    }
    let script = "mount -t sysfs sysfs /mnt; cat /mnt/class/net/shoalvx*/gro_flush_timeout; \
                  ss -4uanm 'sport = 2378' | grep -oP ',rb\\K[0-9]+'";
    let settings = || -> Vec<u32> {
        let text = agent.host.run("unshare", &["-m", "sh", "-c", script]);
        text.lines().map(|line| line.parse().unwrap()).collect()
    };
    until("wireguard-go is tuned", settings, |now| matches!(now[..], [(1..), (2_000_000..)]));
}

#[test]
fn no_plaintext_crosses_the_switch_and_connections_survive() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    let (manager, attacker) = (&cluster.managers[0], cluster.switch.host(9));
    set_encryption(manager, "off");
    create_network(manager);
    let [a, b, c] = [0, 1, 2].map(|index| Container::run(cluster.agents()[index]));
    let capture = Capture::start(&cluster);
    // The last connection takes the path of the HTTP ingress.
    let pairs = [(&a.namespace, &b), (&b.namespace, &c), (&manager.host.namespace(), &c)];
    let connections = pairs.map(|(from, to)| Connection::open(from, to));
    let exchange = |when: &str| connections.iter().for_each(|connection| connection.exchange(when));
    assert!(capture.has_marker(&manager.host), "plain VXLAN should be readable");
    let forge = |victim: &Agent| inject(&attacker, (manager, &a), (victim, &b));
    until("plain VXLAN can be forged", || forge(&cluster.workers[0]), |arrived| *arrived);

    set_encryption(manager, "on");
    let capture = Capture::start(&cluster);
    let _spray = a.spray();
    exchange("after turning encryption on");
    assert!(!forge(&cluster.workers[0]));

    let worker = &mut cluster.workers[0];
    let before = (public_key(worker), worker.wireguard_go());
    worker.kill("-9");
    exchange("without an agent");
    let _ = worker.host.run("sh", &["-c", flush::FLUSH_ALL]);
    assert!(!forge(worker));
    worker.restart_worker();
    exchange("after an agent restart");

    // A join adds one peer. Replacing the other peers would reset this setting.
    let keepalive =
        ["set", &manager.tunnel_device(), "peer", &before.0, "persistent-keepalive", "7"];
    manager.in_tunnel("wg", &keepalive);
    let mut joined = cluster.joining(4, "w3", "worker", &[]);
    joined.restart_worker();
    joined.import_busybox();
    let d = Container::run(&joined);
    Connection::open(&d.namespace, &a);
    assert!(manager.wireguard("persistent-keepalive").contains("\t7"));
    let worker = &cluster.workers[0];
    assert_eq!((public_key(worker), worker.wireguard_go()), before, "the tunnel should be adopted");

    manager.must(&["cluster", "rotate-network-keys"]);
    exchange("after a key rotation");
    assert_ne!(public_key(worker), before.0);
    assert!(!manager.wireguard("peers").contains(&before.0));
    expect_tuned(worker);

    worker.break_tunnel();
    exchange("after the tunnel has crashed");
    let _ = cluster.workers[1].host.run("sh", &["-c", "while ip rule del pref 5200; do :; done"]);
    exchange("after the loss of the routing rules");

    // The removed node does not cooperate: it keeps its tunnel and its container.
    joined.kill("-9");
    until("the node has access", || d.reaches(&b), |arrived| *arrived);
    manager.must(&["node", "rm", "--force", "w3"]);
    until("its key is removed", || worker.wireguard("peers"), |keys| keys.lines().count() == 2);
    assert!(!d.reaches(&b));
    expect_tuned(worker);
    assert!(!capture.has_marker(&manager.host), "plaintext has crossed the switch");

    set_encryption(manager, "off");
    exchange("after turning encryption off");
    assert_eq!(worker.tunnel_device(), "");
    assert!(!worker.host.run("ss", &["-lun"]).contains(":2378"));
}

#[test]
fn a_node_that_cannot_encrypt_blocks_the_switch_or_gets_no_tasks() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let manager = &cluster.managers[0];
    let fails = |args: &[&str], expected: &str| {
        let error = manager.expect_exit(1, args).stderr;
        assert!(error.contains(expected), "{error}");
    };
    set_encryption(manager, "off");
    let file = manager.file(
        "compose.yml",
        "services:\n  web:\n    image: busybox\n    command: sleep 1000\n    deploy: {replicas: 2}\n\
         networks:\n  default:\n    driver_opts: {encrypted: ''}\n",
    );
    let deploy = ["stack", "deploy", "--detach", "-f", &file, "app"];
    let create = ["network", "create", "--opt", "encrypted", "secure"];
    for args in [&deploy[..], &create, &["cluster", "rotate-network-keys"]] {
        fails(args, "ctl cluster update --encryption on");
    }

    let bind = || inside(&cluster.workers[0].host.namespace(), || UdpSocket::bind("0.0.0.0:2378"));
    let squatter = until("the port is free", bind, Result::is_ok);
    fails(&["cluster", "update", "--encryption", "on"], "w1: cannot open port 2378/udp");
    assert_eq!(mode(manager), "OFF");

    cluster.workers[0].kill("-9");
    let nodes = || manager.must(&["node", "ls"]);
    until("the worker is down", nodes, |nodes| nodes.contains("Down"));
    assert!(set_encryption(manager, "on").contains("w1 is down"));
    cluster.workers[0].restart_worker();
    until("the reason is shown", nodes, |nodes| nodes.contains("cannot encrypt: cannot open port"));
    manager.must(&deploy);
    until("both tasks run", || manager.running("app"), |tasks| tasks.len() == 2);
    assert_eq!(running(&cluster, "app_web").into_keys().collect::<Vec<_>>(), ["m1"]);
    fails(&["cluster", "update", "--encryption", "off"], "network app_default");

    drop(squatter);
    until("the worker recovers", nodes, |nodes| !nodes.contains("cannot encrypt"));
    // A reset deletes this directory. A surviving key would be rejected as a duplicate on rejoining.
    assert!(cluster.workers[0].dir().join("data/node/wireguard.key").exists());
}

#[test]
#[ignore = "scripts/vm.sh encryption"]
fn kernel_wireguard_is_used_by_default() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    // `TestCluster::start` would replace the default setting.
    let switch = Switch::new();
    let mut founder = Agent::on(switch.host(1), &["--name", "m1"]);
    founder.restart_with_defaults();
    founder.import_busybox();
    let mut cluster = TestCluster { switch, managers: vec![founder], workers: Vec::new() };
    let mut joiner = cluster.joining(2, "w1", "worker", &[]);
    joiner.restart_worker();
    joiner.import_busybox();
    cluster.workers.push(joiner);
    cluster.wait_until_healthy();

    let manager = &cluster.managers[0];
    assert_eq!(mode(manager), "ON");
    assert!(manager.in_tunnel("ip", &["link", "show", "type", "wireguard"]).contains("shoalwg"));
    create_network(manager);
    let capture = Capture::start(&cluster);
    let worker = &mut cluster.workers[0];
    let (a, b) = (Container::run(manager), Container::run(worker));
    let connections =
        [&a.namespace, &manager.host.namespace()].map(|from| Connection::open(from, &b));
    let exchange = |when: &str| connections.iter().for_each(|connection| connection.exchange(when));
    assert!(!inject(&cluster.switch.host(9), (manager, &a), (worker, &b)));
    let key = public_key(worker);
    worker.kill("-9");
    worker.restart_worker();
    exchange("after an agent restart");
    manager.must(&["cluster", "rotate-network-keys"]);
    assert_ne!(public_key(worker), key);
    exchange("after a key rotation");
    worker.break_tunnel();
    exchange("after the loss of the interface");
    assert!(!capture.has_marker(&manager.host), "plaintext has crossed the switch");
    for mode in ["off", "on"] {
        set_encryption(manager, mode);
        exchange(&format!("after turning encryption {mode}"));
    }
}
