//! Floating addresses under failures.

use std::io::{ErrorKind, Read as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use shoal_tests::{
    Agent, HttpReceiver, TestCluster, serial_guard, skip, timeout_multiplier, until,
};

use super::floating_address::{IPV4, IPV6, expect_served, has, set_up};

/// Waits until one node has both addresses and no other has any, and returns its index.
fn holder(cluster: &TestCluster) -> usize {
    let agents = cluster.agents();
    let holders = || {
        [IPV4, IPV6]
            .map(|address| Vec::from_iter((0..agents.len()).filter(|at| has(agents[*at], address))))
    };
    until("one node has the addresses", holders, |[v4, v6]| v4.len() == 1 && v4 == v6)[0][0]
}

/// The status has this note while the only manager holds an address, and the worker is healthy.
const QUORUM_NOTE: &str = "cannot move if m1 fails";

fn expect_status(agent: &Agent, expected: &str) {
    until(expected, || agent.ctl(&["status"]).stdout, |text| text.contains(expected));
}

fn expect_release(agent: &Agent) {
    until(
        "the node has released the addresses",
        || has(agent, IPV4) || has(agent, IPV6),
        |has| !has,
    );
}

#[test]
#[ignore = "make acceptance"]
fn address_survives_the_leader_restarts_and_quorum_loss() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 1);
    let client = set_up(&cluster);
    expect_served(&client);
    assert_eq!((holder(&cluster), cluster.leader(&cluster.managers[0])), (0, Some(0)));

    // The link keeps its carrier, so only an announcement can tell the node about the move.
    let cut = ["qdisc", "add", "dev", "up0", "root", "pfifo", "limit", "0"];
    let _ = cluster.managers[0].host.run("tc", &cut);
    let started = Instant::now();
    cluster.managers[0].kill("-9");
    expect_served(&client);
    assert!(
        started.elapsed() < Duration::from_secs(5) * timeout_multiplier(),
        "{:?}",
        started.elapsed()
    );
    let _ = cluster.managers[0].host.run("tc", &["qdisc", "del", "dev", "up0", "root"]);
    expect_release(&cluster.managers[0]);
    cluster.managers[0].restart_worker();
    cluster.wait_until_healthy();
    expect_status(&cluster.managers[0], "standby: m1");
    let second = holder(&cluster);
    assert_ne!(second, 0, "no failback");

    for manager in &mut cluster.managers {
        manager.kill("-TERM");
    }
    let _ = client.run("ip", &["neighbor", "flush", "all"]);
    expect_served(&client);
    cluster.managers.iter_mut().for_each(Agent::spawn_again);
    cluster.wait_until_healthy();
    expect_status(&cluster.managers[0], "standby: m1");
    assert_eq!(holder(&cluster), second);
}

#[test]
#[ignore = "make acceptance"]
fn address_leaves_a_hung_proxy_and_a_host_that_shuts_down() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let client = set_up(&cluster);
    let manager = &cluster.managers[0];
    for node in [manager, &cluster.workers[0]] {
        let proxy = node.ingress_proxies()[0].to_string();
        let _ = node.host.run("kill", &["-STOP", &proxy]);
        expect_release(node);
        expect_served(&client);
        let _ = node.host.run("kill", &["-CONT", &proxy]);
    }
    expect_status(manager, "on m1 (no standby node)");
    expect_status(manager, QUORUM_NOTE);

    // The webhook is down at first.
    let token = manager.file("token", "s3cret");
    let url = "http://127.0.0.1:9000/move";
    manager.expect_exit(
        1,
        &["ingress", "update", "--address-webhook", url, "--address-webhook-token-file", &token],
    );
    manager.must(&["node", "update", "--availability", "drain", "m1"]);
    expect_status(manager, "CRITICAL address_down");
    assert!(
        has(manager, IPV4) && has(&cluster.workers[0], IPV4),
        "the provider still routes to m1"
    );
    manager.must(&["node", "update", "--availability", "active", "m1"]);
    let proxy = cluster.workers[0].ingress_proxies()[0].to_string();
    let _ = manager.host.run("kill", &["-STOP", &proxy]);
    until(
        "the addresses return",
        || manager.must(&["ingress", "inspect"]),
        |text| !text.contains(r#""node": "w1""#),
    );
    let _ = manager.host.run("kill", &["-CONT", &proxy]);
    let receiver = HttpReceiver::default();
    receiver.listen(&manager.host, 9000);
    expect_status(manager, "on m1 (no standby node)");
    expect_status(manager, QUORUM_NOTE);

    // The only manager completes the move before it stops.
    cluster.managers[0].kill("-PWR");
    assert_eq!(holder(&cluster), 1);
    assert_eq!(receiver.requests("/move").last().unwrap().json()["node"]["name"], "w1");
    expect_served(&client);
}

#[test]
#[ignore = "make acceptance"]
fn planned_move_resets_waiting_clients() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let client = set_up(&cluster);
    let streams = [IPV4, IPV6]
        .map(|address| client.block_on(async move || TcpStream::connect((address, 80)).unwrap()));
    cluster.managers[0].must(&["node", "update", "--availability", "drain", "m1"]);
    for mut stream in streams {
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        assert_eq!(
            stream.read(&mut [0]).map_err(|error| error.kind()),
            Err(ErrorKind::ConnectionReset)
        );
    }
    assert_eq!(holder(&cluster), 1);
}
