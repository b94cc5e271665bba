//! Nodes follow their hosts to new addresses and keep their listen port.

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

/// Replaces the host's address with 192.0.2.`last`, as a new DHCP lease does.
fn renumber(agent: &Agent, last: usize) {
    let script = format!(
        "route=$(ip route show default) && ip -4 address flush dev up0 && \
         ip address add 192.0.2.{last}/24 dev up0 && ip route add $route"
    );
    assert!(agent.host.command("sh").args(["-c", &script]).status().unwrap().success());
}

fn wait_for_address(via: &Agent, last: usize) {
    until(
        "the managers know the new address",
        || via.ctl(&["node", "ls", "--format", "api"]).stdout,
        |nodes| nodes.contains(&format!("\"192.0.2.{last}:2377\"")),
    );
}

#[test]
fn cluster_follows_one_new_address_and_then_all() {
    if skip() {
        return;
    }
    let _guard = serial_guard();
    let mut cluster = TestCluster::start(3, 1);
    let first = &cluster.managers[0];
    first.must(&["network", "create", "--driver", "overlay", "--attachable", "net"]);
    for (agent, name) in [(first, "a"), (&cluster.workers[0], "b")] {
        agent.must(&["run", "-d", "--name", name, "--network", "net", "busybox", "sleep", "1000"]);
    }
    let wait_for_overlay = |cluster: &TestCluster| {
        cluster.wait_until_healthy();
        until(
            "containers on different nodes reach each other",
            || cluster.managers[0].ctl(&["exec", "a", "ping", "-c1", "-W1", "b"]).stdout,
            |output| output.contains("1 packets received"),
        );
    };

    renumber(first, 51);
    wait_for_address(first, 51);
    wait_for_overlay(&cluster);

    for (index, agent) in cluster.managers.iter_mut().chain(&mut cluster.workers).enumerate() {
        agent.kill("-9");
        renumber(agent, 61 + index);
    }
    let agents = cluster.managers.iter_mut().chain(&mut cluster.workers);
    for (agent, name) in agents.zip(["m1", "m2", "m3", "w1"]) {
        agent.set_flags(&["--name", name, "--join", "192.0.2.61,192.0.2.62,192.0.2.63"]);
        agent.spawn_again();
    }
    (61..=64).for_each(|last| wait_for_address(&cluster.managers[0], last));
    wait_for_overlay(&cluster);
}

#[test]
fn single_node_follows_its_address() {
    if skip() {
        return;
    }
    let _guard = serial_guard();
    let cluster = TestCluster::start(1, 0);
    let agent = &cluster.managers[0];
    renumber(agent, 51);
    wait_for_address(agent, 51);
    cluster.deploy(agent, 1);
}

#[test]
fn fallback_port_survives_a_restart() {
    if skip() {
        return;
    }
    let _guard = serial_guard();
    let mut agent = Agent::prepare();
    let swarm = agent.host.start("busybox", &["httpd", "-f", "-p", "0.0.0.0:2377"]);
    until("the port is taken", || agent.host.run("ss", &["-ltn"]), |list| list.contains(":2377"));
    agent.restart();
    let command = agent.must(&["cluster", "join-token", "worker"]);
    assert!(command.contains(":12377"), "{command}");
    drop(swarm);
    agent.kill("-TERM");
    agent.restart();
    assert!(agent.host.run("ss", &["-ltn"]).contains(":12377"));
}
