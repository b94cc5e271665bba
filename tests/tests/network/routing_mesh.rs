//! Tests multi-host networking: overlay connectivity, published ports that preserve the client
//! address on every node, link failures and agent restarts.

#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Stdio};

use shoal_tests::connectivity::{fetch, get, request, running, vip};
use shoal_tests::{Agent, Host, TestCluster, serial_guard, skip, test_artifact, until};

#[test]
fn containers_reach_each_other_on_all_pairs_of_nodes() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    let agent = &cluster.managers[0];
    let file = agent.file(
        "all.yml",
        "services:\n  all:\n    image: busybox\n    stop_grace_period: 0s\n    command:\n      - sh\n      - -c\n      \
         - mkdir -p /www && hostname > /www/name && head -c 3000000 /dev/zero > /www/large && exec httpd -f -h /www\n    \
         deploy: {mode: global}\n",
    );
    agent.must(&["stack", "deploy", "-f", &file, "net", "--timeout", "60s"]);
    let tasks = running(&cluster, "net_all");
    assert_eq!(tasks.len(), 3, "{tasks:?}");
    let vip = vip(agent, "net_all");
    for (_, address) in tasks.values() {
        let own = &tasks["m1"].0;
        let command = fetch(address, "/large");
        let size = || agent.ctl(&["exec", own, "sh", "-c", &command]).stdout;
        until("the task's server is up", size, |size| size.trim() == "3000000");
    }
    let check = |cluster: &TestCluster, what: &str| {
        for (agent, name) in cluster.agents().into_iter().zip(["m1", "w1", "w2"]) {
            let own = &tasks[name].0;
            for (other, address) in tasks.values() {
                let exec = |command: &str| agent.ctl(&["exec", own, "sh", "-c", command]);
                let ping = exec(&format!("ping -c 1 -W 2 {address}"));
                assert_eq!(ping.code, 0, "{what}: {own} pings {other}: {ping:#?}");
                let fragments = exec(&format!("ping -c 1 -W 2 -s 20000 {address}"));
                assert_eq!(fragments.code, 0, "{what}: large packets, {own} to {other}");
                let size = exec(&fetch(address, "/large"));
                assert_eq!(size.stdout.trim(), "3000000", "{what}: {own} reads from {other}");
            }
            // The VIP balances round-robin across all tasks.
            let request_name = request(&vip, "/name");
            let names = format!(
                "for i in 1 2 3 4 5 6; do {request_name} | tail -n 1; done | sort -u | wc -l"
            );
            let names = agent.must(&["exec", own, "sh", "-c", &names]);
            assert_eq!(names.trim(), "3", "{what}: {own} should reach all tasks through the VIP");
        }
    };
    check(&cluster, "initially");
    // Disconnect a node and reconnect it.
    cluster.switch.plug(2, false);
    let own = &tasks["m1"].0;
    let ping = |address: &str| {
        let command = format!("ping -c 1 -W 1 {address}");
        cluster.managers[0].ctl(&["exec", own, "sh", "-c", &command]).code
    };
    assert_ne!(ping(&tasks["w1"].1), 0, "the disconnected node should be unreachable");
    assert_eq!(ping(&tasks["w2"].1), 0, "other nodes should stay reachable");
    cluster.switch.plug(2, true);
    until("the node is reachable again", || ping(&tasks["w1"].1), |code| *code == 0);
    until("all tasks are running", || running(&cluster, "net_all").len(), |count| *count == 3);
    // Delete the VXLAN device externally.
    for device in cluster.managers[0].host.run("ip", &["-br", "link"]).lines() {
        if let Some(name) = device.split_whitespace().next().filter(|name| name.contains("vx-")) {
            let _ = cluster.managers[0].host.run("ip", &["link", "delete", name]);
        }
    }
    until("the VXLAN device is recreated", || ping(&tasks["w2"].1), |code| *code == 0);
    // Kill and restart an agent.
    cluster.workers[1].kill("-9");
    assert_eq!(ping(&tasks["w2"].1), 0, "traffic should continue while the agent is down");
    cluster.workers[1].restart_worker();
    check(&cluster, "after an agent restart");
    cluster.managers[0].must(&["stack", "rm", "net"]);
}

#[test]
fn published_port_preserves_client_address_on_every_node() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    cluster.agents().into_iter().for_each(Agent::import_hello);
    let agent = &cluster.managers[0];
    agent.must(&["node", "update", "--label-add", "web=yes", "w2"]);
    let file = agent.file(
        "web.yml",
        "services:\n  web:\n    image: shoal-hello\n    command: [/hello, web]\n    ports: [\"8080:8080\"]\n    \
         healthcheck: {test: [CMD, /hello, check, \"http://127.0.0.1:8080/health\"], interval: 1s}\n    \
         deploy: {placement: {constraints: [node.labels.web==yes]}}\n  counter:\n    image: shoal-hello\n    \
         command: [/hello, counter]\n    deploy: {placement: {constraints: [node.labels.web!=yes]}}\n",
    );
    agent.must(&["stack", "deploy", "-f", &file, "web", "--timeout", "60s"]);
    let client = cluster.switch.host(9);
    for agent in cluster.agents() {
        let address = agent.host.address();
        let url = format!("http://{address}:8080/whoami");
        let response = until("the port is open", || get(&client, &url), Option::is_some).unwrap();
        let expected = format!(r#""client":"{}""#, client.address());
        assert!(response.contains(&expected), "via {address}: {response}");
        assert!(
            !response.contains(r#""count":null"#),
            "the counter on another node should be reachable: {response}"
        );
        assert!(get(&agent.host, &url).is_some(), "from the node {address} itself");
        let loopback = get(&agent.host, "http://127.0.0.1:8080/whoami");
        assert!(loopback.is_some(), "via loopback on {address}");
        for other in cluster.agents() {
            assert!(
                get(&other.host, &url).is_some(),
                "from {} via {address}",
                other.host.address()
            );
        }
    }
    agent.must(&["stack", "rm", "web"]);
}

/// Every node knows the networks of all published services, but only those remote tasks on them
/// that it can reach.
#[test]
fn task_reaches_remote_service_through_local_published_port() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let agent = &cluster.managers[0];
    let networks = ["front", "back"];
    networks.iter().for_each(|name| drop(agent.must(&["network", "create", name])));
    let serve = |name: &str, network: &str, node: &str, options: &[&str]| {
        let create = ["service", "create", "--name", name, "--network", network];
        let placement =
            ["--constraint", &format!("node.hostname=={node}"), "--stop-grace-period", "0s"];
        let echo = ["busybox", "nc", "-ll", "-p", "8080", "-e", "cat"];
        agent.must(&[&create[..], &placement, options, &echo].concat());
    };
    serve("web", "front", "w1", &["-p", "8080:8080"]);
    serve("beside", "back", "m1", &["-p", "8081:8080"]);
    serve("caller", "back", "m1", &[]);
    let call = format!("echo hello | timeout 2 nc {} 8080", agent.host.address());
    let response = || agent.ctl(&["exec", "caller.1", "sh", "-c", &call]).stdout;
    until("the service responds", response, |response| response == "hello\n");
    agent.must(&["service", "rm", "web", "beside", "caller"]);
    networks.iter().for_each(|name| {
        until(
            "the network is unused",
            || agent.ctl(&["network", "rm", name]).code,
            |code| *code == 0,
        );
    });
}

/// An echo client that keeps a connection open from a chosen source port.
struct EchoClient {
    process: Child,
    answers: BufReader<ChildStdout>,
}

impl EchoClient {
    fn start(host: &Host, port: u16, to: &str) -> Self {
        let args = ["nc", "-p", &port.to_string(), to, "8080"];
        let mut command = host.command("busybox");
        let command = command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let answers = BufReader::new(process.stdout.take().unwrap());
        Self { process, answers }
    }

    fn echo(&mut self, line_text: &str) -> String {
        writeln!(self.process.stdin.as_mut().unwrap(), "{line_text}").unwrap();
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        line.trim().to_owned()
    }
}

impl Drop for EchoClient {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn client_can_reuse_source_port_across_nodes() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let agent = &cluster.managers[0];
    agent.must(&["node", "update", "--label-add", "echo=yes", "w2"]);
    let create = ["service", "create", "--name", "echo", "-p", "8080:8080"];
    let placement = ["--constraint", "node.labels.echo==yes", "--stop-grace-period", "0s"];
    let echo = ["busybox", "nc", "-ll", "-p", "8080", "-e", "cat"];
    agent.must(&[&create[..], &placement, &echo].concat());
    let client = cluster.switch.host(9);
    let nodes = cluster.agents().into_iter().map(|agent| agent.host.address());
    let nodes: Vec<&str> = nodes.collect();
    for node in &nodes {
        let response = || EchoClient::start(&client, 0, node).echo("hello");
        until("the port is open", response, |response| response == "hello");
    }
    // With the same source port, the task's replies on these connections could be confused.
    let mut callers: Vec<EchoClient> =
        nodes.iter().map(|to| EchoClient::start(&client, 40_000, to)).collect();
    for _ in 0..3 {
        for (caller, node) in callers.iter_mut().zip(&nodes) {
            assert_eq!(caller.echo(node), *node);
        }
    }
    drop(callers);
    agent.must(&["service", "rm", "echo"]);
}

#[test]
fn standalone_containers_reach_each_other_and_services_across_hosts() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    let manager = &cluster.managers[0];
    manager.must(&["network", "create", "app"]);
    let quick = ["--stop-grace-period", "0s", "--network", "app", "--detach"];
    manager.must(
        &[&["service", "create", "--name", "web"], &quick[..], &["busybox", "sleep", "1000"]]
            .concat(),
    );
    for (agent, name) in cluster.agents().into_iter().zip(["m1", "w1", "w2"]) {
        let run = ["run", "-d", "--name", name, "--network", "app", "--network-alias", "all"];
        agent.must(&[&run[..], &["busybox", "sleep", "1000"]].concat());
    }
    let addresses = |agent: &Agent, from: &str, name: &str| -> Vec<String> {
        let output = agent.ctl(&["exec", from, "nslookup", name]).stdout;
        let response = output.split("Name:").skip(1).collect::<String>();
        let lines = response.lines().filter_map(|line| line.strip_prefix("Address"));
        lines.filter_map(|line| Some(line.split_whitespace().last()?.to_owned())).collect()
    };
    let check = |cluster: &TestCluster, what: &str| {
        for (agent, own) in cluster.agents().into_iter().zip(["m1", "w1", "w2"]) {
            for other in ["m1", "w1", "w2", "web"] {
                let lookup = || addresses(agent, own, other);
                let found = until("the name resolves", lookup, |found| found.len() == 1);
                if other != "web" {
                    let ping = agent.ctl(&["exec", own, "ping", "-c", "1", "-W", "2", &found[0]]);
                    assert_eq!(ping.code, 0, "{what}: {own} pings {other}");
                }
            }
            let all = || addresses(agent, own, "all").len();
            until("the alias resolves to all containers", all, |count| *count == 3);
        }
    };
    check(&cluster, "initially");
    cluster.workers[0].kill("-9");
    cluster.workers[0].restart_worker();
    check(&cluster, "after an agent restart");
    // A stopped container is removed from DNS on all nodes.
    cluster.workers[1].must(&["stop", "-t", "0", "w2"]);
    let gone = || addresses(&cluster.managers[0], "m1", "w2").len();
    until("the name no longer resolves", gone, |count| *count == 0);
    cluster.workers[1].must(&["start", "w2"]);
    check(&cluster, "after a container restart");
    // The address of a container removed during a partition is released when its node reconnects.
    cluster.switch.plug(3, false);
    cluster.workers[1].must(&["rm", "-f", "w2"]);
    let refused = cluster.workers[1].ctl(&["create", "--network", "app", "busybox"]);
    assert!(refused.stderr.contains("cannot allocate an IP address"), "{refused:#?}");
    cluster.switch.plug(3, true);
    let manager = &cluster.managers[0];
    let held = || manager.must(&["network", "inspect", "--format", "api", "app"]);
    until("the address is released", held, |text| !text.contains("container w2"));
    manager.must(&["service", "rm", "web"]);
    for (agent, name) in cluster.agents().into_iter().zip(["m1", "w1"]) {
        agent.must(&["rm", "-f", name]);
    }
    let remove = || manager.ctl(&["network", "rm", "app"]).code;
    until("the network is unused", remove, |code| *code == 0);
}

/// Nodes trust VXLAN packets from their peers, so neither containers nor local users may send them.
#[test]
fn only_nodes_can_send_vxlan_packets() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let (here, there) = (&cluster.managers[0], &cluster.workers[0]);
    here.must(&["cluster", "update", "--encryption", "off"]);
    // This node has no containers, but its peers still trust it.
    let bare = &cluster.workers[1].host;
    let guard = || bare.run("sh", &["-c", "nft list ruleset; iptables-save -t raw"]);
    until("the overlay port is filtered", guard, |rules| rules.contains("2377"));
    let attacker = test_artifact("attacker");
    let volume = format!("{}:/attacker:ro", attacker.display());
    for network in ["own", "other"] {
        here.must(&["network", "create", network]);
    }
    let run = |agent: &Agent, name: &str, network: &str| {
        let run = ["run", "-d", "--name", name, "--network", network, "-v", &volume];
        agent.must(&[&run[..], &["busybox", "sleep", "1000"]].concat());
    };
    run(there, "victim", "own");
    run(here, "friend", "own");
    run(here, "outsider", "other");
    let shown: serde_json::Value =
        serde_json::from_str(&there.must(&["inspect", "--format", "api", "victim"])).unwrap();
    let address = shown[0]["networks"][0]["address"].as_str().unwrap();
    let address = address.split('/').next().unwrap().to_owned();
    // Counts the datagrams that the victim has received on closed ports.
    let received = || {
        let counted = there.must(&["exec", "victim", "cat", "/proc/net/snmp"]);
        let mut lines = counted.lines().filter_map(|line| line.strip_prefix("Udp: "));
        let names = lines.next().unwrap().split(' ');
        let values = lines.next().unwrap().split(' ');
        let none = names.zip(values).find(|(name, _)| *name == "NoPorts");
        none.unwrap().1.parse::<u32>().unwrap()
    };
    let node = there.host.address();
    here.must(&["exec", "outsider", "/attacker", "vxlan", node, &address]);
    here.must(&["exec", "-u", "1000", "friend", "/attacker", "vxlan", node, &address]);
    let as_user = ["--reuid", "1000", "--regid", "1000", "--clear-groups"];
    let program = attacker.to_string_lossy();
    // A local user's packet is silently dropped.
    for host in [&here.host, bare] {
        let mut command = host.command("setpriv");
        command.args(as_user).args([&program, "vxlan", node, &address]);
        let _ = command.output().unwrap();
    }
    // Legitimate datagrams, from a container and from the node, are sent last and so arrive after
    // any forged packet.
    here.must(&["exec", "friend", "/attacker", "datagram", &address]);
    until("the container's datagram arrives", received, |count| *count >= 1);
    let _ = here.host.run(&program, &["datagram", &address]);
    until("the node's datagram arrives", received, |count| *count >= 2);
    assert_eq!(received(), 2, "only the legitimate datagrams should arrive");

    // A compromised node must not be able to route through a peer to an external host.
    let external = cluster.switch.host(9);
    let device = there.host.run("sh", &["-c", "ip -br link | grep -o '^shoalvx-[^ ]*'"]);
    let (to, by) = (external.address(), here.host.address());
    let _ = there.host.run("ip", &["route", "add", to, "via", by, "dev", device.trim(), "onlink"]);
    let unchanged =
        "table ip mine { chain p { type nat hook postrouting priority 50; snat to ip saddr; }; }";
    let _ = there.host.run("nft", &[unchanged]);
    let echoes = || external.run("awk", &["$1 == \"Icmp:\" { print $2 }", "/proc/net/snmp"]);
    let before = echoes();
    let _ = there.ctl(&["exec", "victim", "ping", "-c", "2", "-W", "1", to]);
    assert_eq!(echoes(), before);
    // Nor may it use the overlay to reach the peer's host and bypass the firewall on its uplink.
    let closed = || here.host.run("awk", &["$1 == \"Udp:\" { print $3 }", "/proc/net/snmp"]);
    let before = closed();
    let from_there = format!("ip route add {by} via {by} dev {} onlink table 7", device.trim());
    let _ = there
        .host
        .run("sh", &["-c", &format!("{from_there} && ip rule add ipproto udp dport 7 table 7")]);
    let _ = there.host.run(&program, &["datagram", by]);
    there.must(&["exec", "victim", "ping", "-c", "1", "friend"]);
    assert_eq!(closed(), before);
}

/// Sends eight sequential requests. Returns the number that failed and the highest curl exit code.
fn failed_requests(client: &Host, node: &Host, port: u16) -> (usize, i32) {
    let url = format!("http://{}:{port}/", node.address());
    let codes = (0..8).map(|_| {
        let mut request = client.command("curl");
        let output = request.args(["-s", "-o", "/dev/null", "-m", "1", &url]).output().unwrap();
        output.status.code().unwrap()
    });
    let failed: Vec<i32> = codes.filter(|code| *code != 0).collect();
    (failed.len(), failed.into_iter().max().unwrap_or_default())
}

#[test]
fn load_balancer_skips_dead_node_without_leader() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(2, 1);
    let agent = &cluster.managers[0];
    let client = cluster.switch.host(9);
    let serve = |name: &str, port: &str, placement: &str, replicas: &str| {
        let create = ["service", "create", "--name", name, "-p", port, "--replicas", replicas];
        let quick = ["--constraint", placement, "--stop-grace-period", "0s", "busybox"];
        agent.must(&[&create[..], &quick, &["httpd", "-f", "-p", "80"]].concat());
    };
    serve("both", "8080:80", "node.hostname!=m1", "2");
    serve("alone", "8081:80", "node.hostname==m2", "1");
    let probe = |port: u16| failed_requests(&client, &agent.host, port);
    until("all requests succeed", || [probe(8080), probe(8081)], |all| *all == [(0, 0); 2]);
    // Losing one of two managers breaks quorum.
    cluster.switch.plug(2, false);
    until("the remaining task serves all requests", || probe(8080), |failed| failed.0 == 0);
    // curl exits with 7 if the connection is refused.
    until(
        "a service without reachable tasks refuses connections",
        || probe(8081),
        |failed| *failed == (8, 7),
    );
    cluster.switch.plug(2, true);
    until("the node is reachable again", || probe(8081), |failed| failed.0 == 0);
    cluster.wait_until_healthy();
    agent.must(&["service", "rm", "both", "alone"]);
}

#[test]
fn large_packets_pass_over_reduced_path_mtu() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    cluster.switch.limit_path_mtu([2, 3], 1410);
    cluster.managers[0].must(&["network", "create", "--ipv6", "app"]);
    for (agent, name) in cluster.workers.iter().zip(["a", "b"]) {
        agent.must(&["run", "-d", "--name", name, "--network", "app", "busybox", "sleep", "1000"]);
    }
    let shown: serde_json::Value =
        serde_json::from_str(&cluster.workers[1].must(&["inspect", "--format", "api", "b"]))
            .unwrap();
    let address = |field: &str| {
        let address = shown[0]["networks"][0][field].as_str().unwrap();
        address.split('/').next().unwrap().to_owned()
    };
    let (four, six) = (address("address"), address("address6"));
    let ping = |to: &str| {
        let large = ["exec", "a", "ping", "-c", "1", "-W", "1", "-s", "1380", to];
        cluster.workers[0].ctl(&large).code
    };
    until("a large ping succeeds", || [ping(&four), ping(&six)], |codes| *codes == [0; 2]);
    for agent in &cluster.workers {
        assert!(agent.log().contains("drops packets larger than this size"), "{}", agent.log());
    }
    for (agent, name) in cluster.workers.iter().zip(["a", "b"]) {
        agent.must(&["rm", "-f", name]);
    }
}

#[test]
fn overlay_works_with_broken_checksum_offload() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (here, there) = (&cluster.managers[0], &cluster.workers[0]);
    // With encryption, the card never sees the inner packets.
    here.must(&["cluster", "update", "--encryption", "off"]);
    let _card = cluster.switch.faulty_nic(&there.host, 2);
    here.must(&["network", "create", "app"]);
    let echo = ["busybox", "nc", "-ll", "-p", "80", "-e", "cat"];
    for (agent, name) in [(here, "a"), (there, "b")] {
        agent.must(&[&["run", "-d", "--name", name, "--network", "app"][..], &echo].concat());
    }
    let call = |from: &Agent, own: &str, to: &str| {
        let call = format!("echo hello | timeout 2 nc {to} 80");
        from.ctl(&["exec", own, "sh", "-c", &call]).stdout
    };
    let address = |agent: &Agent, name: &str| {
        let shown = agent.must(&["inspect", "--format", "api", name]);
        let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
        let address = shown[0]["networks"][0]["address"].as_str().unwrap();
        address.split('/').next().unwrap().to_owned()
    };
    let (a, b) = (address(here, "a"), address(there, "b"));
    let both = || [call(here, "a", &b), call(there, "b", &a)];
    until("connections pass", both, |replies| {
        replies.iter().all(|line_text| line_text == "hello\n")
    });
    assert!(there.log().contains("computes wrong checksums"), "{}", there.log());
    here.must(&["rm", "-f", "a"]);
    there.must(&["rm", "-f", "b"]);
}

#[test]
fn service_reports_port_conflict_on_another_node() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (agent, other) = (&cluster.managers[0], &cluster.workers[0]);
    let _program = other.host.start("busybox", &["nc", "-ll", "-p", "8080", "-e", "echo", "own"]);
    let listens = || other.host.run("busybox", &["netstat", "-ltn"]);
    until("the host process is listening", listens, |text| text.contains(":8080 "));
    let create =
        ["service", "create", "--name", "web", "-p", "8080:80", "--stop-grace-period", "0s"];
    let placement = ["--constraint", "node.hostname==m1", "busybox", "httpd", "-f", "-p", "80"];
    let created = agent.expect_exit(1, &[&create[..], &placement].concat());
    // The search for the process's name has a time budget, which a busy host can exceed.
    let line_text = "on node w1, port 8080/tcp is in use by ";
    assert!(created.stderr.contains(line_text), "{created:#?}");
    assert!(agent.expect_exit(0, &["service", "ps", "web"]).stderr.contains(line_text));
    let client = cluster.switch.host(9);
    let probe = ["nc", "-w", "1", other.host.address(), "8080"];
    assert_eq!(client.run("busybox", &probe), "own\n", "the host process should keep the port");

    let update = |options: &[&'static str]| [&["service", "update"], options, &["web"]].concat();
    let responds = |port| {
        let url = format!("http://{}:{port}/", agent.host.address());
        let status = || client.run("curl", &["-sm3", "-o/dev/null", "-w%{http_code}", &url]);
        until(&format!("port {port} responds"), status, |status| status == "404");
    };
    agent.must(&update(&["--publish-rm", "80", "--publish-add", "8081:80"]));
    let held = ["--publish-rm", "80", "--publish-add", "8080:80"];
    let options = [&held[..], &["--update-failure-action", "rollback"]].concat();
    let failed = agent.expect_exit(1, &update(&options));
    assert!(failed.stderr.contains("was rolled back"), "{failed:#?}");
    responds(8081);
    let failed = agent.expect_exit(1, &update(&held));
    assert!(failed.stderr.contains("\"ctl service rollback web\""), "{failed:#?}");

    // Once the service has converged with the port, a conflict is only a warning.
    agent.must(&["node", "update", "--availability", "drain", "w1"]);
    agent.must(&update(&[]));
    agent.must(&["node", "update", "--availability", "active", "w1"]);
    let updated = agent.expect_exit(0, &update(&["--force", "--update-monitor", "0s"]));
    assert!(updated.stderr.contains(line_text), "{updated:#?}");
    responds(8080);
    agent.must(&["service", "rm", "web"]);
}
