//! Tests dual-stack networks on three nodes. Containers reach each other, services and external
//! hosts, and published ports preserve an IPv6 client's source address.

#![allow(clippy::unwrap_used)]

use serde_json::Value;
use shoal_tests::{Agent, Host, Output, TestCluster, serial_guard, skip, until};

fn exec(agent: &Agent, container: &str, command: &str) -> Option<String> {
    let output = agent.ctl(&["exec", container, "sh", "-c", command]);
    (output.code == 0).then(|| output.stdout.trim().to_owned())
}

/// Requests /whoami over IPv6 from `host`. Returns `None` if the request fails.
fn get(host: &Host, address: &str) -> Option<String> {
    let url = format!("http://[{address}]:8080/whoami");
    let output = host.command("curl").args(["-gfsS", "-m", "3", &url]).output().unwrap();
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns a container's address on its first network.
fn address(agent: &Agent, name: &str, field: &str) -> String {
    let shown: Value =
        serde_json::from_str(&agent.must(&["inspect", "--format", "api", name])).unwrap();
    let address = shown[0]["networks"][0][field].as_str().unwrap();
    address.split('/').next().unwrap().to_owned()
}

fn ipv6_address(agent: &Agent, name: &str) -> String {
    address(agent, name, "address6")
}

/// Shell command that prints the number of ICMP echo requests received.
const ECHOES: &str = "awk '$1 == \"Icmp:\" && n { print $n } \
    $1 == \"Icmp:\" { for (i = 1; i <= NF; i++) if ($i == \"InEchos\") n = i }' /proc/net/snmp";

#[test]
fn dual_stack_connectivity_on_all_nodes() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    cluster.agents().into_iter().for_each(Agent::import_hello);
    let client = cluster.switch.host(9);
    let from = client.add_ipv6();
    let nodes: Vec<String> =
        cluster.agents().into_iter().map(|agent| agent.host.add_ipv6()).collect();
    let manager = &cluster.managers[0];
    manager.must(&["node", "update", "--label-add", "web=yes", "w2"]);
    manager.must(&["network", "create", "--ipv6", "--subnet", "fd00:77::/64", "six"]);
    manager.must(&["network", "create", "--ipv6", "--internal", "shut"]);
    let service = ["service", "create", "--name", "web", "--network", "six", "-p", "8080:8080"];
    let placement =
        ["--constraint", "node.labels.web==yes", "--stop-grace-period", "0s", "--detach"];
    manager.must(&[&service[..], &placement, &["shoal-hello", "/hello", "web"]].concat());
    let four = ["service", "create", "--name", "four", "-p", "8081:8080"];
    manager.must(&[&four[..], &placement, &["shoal-hello", "/hello", "web"]].concat());
    // The web service depends on the counter service for its page view count.
    let counter = ["service", "create", "--name", "counter", "--network", "six"];
    manager.must(&[&counter[..], &placement[2..], &["shoal-hello", "/hello", "counter"]].concat());
    for (agent, name) in cluster.agents().into_iter().zip(["a", "b", "c"]) {
        for (name, network) in [(name.to_owned(), "six"), (format!("{name}-shut"), "shut")] {
            let run = ["run", "-d", "--name", &name, "--network", network];
            agent.must(&[&run[..], &["busybox", "sleep", "1000"]].concat());
        }
    }
    let all: Vec<(&str, String, String)> = cluster
        .agents()
        .into_iter()
        .zip(["a", "b", "c"])
        .map(|(agent, name)| {
            (name, ipv6_address(agent, name), ipv6_address(agent, &format!("{name}-shut")))
        })
        .collect();
    let ping = |agent: &Agent, own: &str, to: &str, size: u32| {
        exec(agent, own, &format!("ping -6 -c 1 -W 2 -s {size} {to}")).is_some()
    };
    let check = |cluster: &TestCluster, what: &str| {
        for (agent, (own, _, _)) in cluster.agents().into_iter().zip(&all) {
            let shut = format!("{own}-shut");
            let names = "nslookup -type=aaaa web | grep -c 'Address: fd00:77:'";
            let names = || exec(agent, own, names);
            until("the service has an AAAA record", names, |count| count.as_deref() == Some("1"));
            for (other, six, inside) in &all {
                let reached = || ping(agent, own, six, 56);
                until(&format!("{what}: {own} pings {other}"), reached, |reached| *reached);
                assert!(ping(agent, own, six, 8000), "{what}: {own} to {other}, large packets");
                assert!(
                    ping(agent, &shut, inside, 56),
                    "{what}: {shut} to {other}'s internal address"
                );
            }
            assert!(ping(agent, own, &from, 56), "{what}: {own} to an external host");
            // Nothing enters or leaves the internal network. Each of these pings has to time out.
            let entering = all.iter().map(|(_, _, inside)| (*own, inside));
            std::thread::scope(|scope| {
                for (source, target) in entering.chain([(shut.as_str(), &from)]) {
                    scope.spawn(move || {
                        assert!(
                            !ping(agent, source, target, 56),
                            "{what}: {source} reached {target}"
                        );
                    });
                }
            });
        }
        // Every node's published port preserves the client address, wherever the task runs.
        let expected = format!(r#""client":"{from}""#);
        for address in &nodes {
            let response = || get(&client, address).unwrap_or_default();
            until(&format!("{what}: via {address}"), response, |response| {
                response.contains(&expected)
            });

            // A network without IPv6 sees an address that is no neighbor's.
            let relayed = || {
                let (mut curl, url) =
                    (client.command("curl"), format!("http://[{address}]:8081/whoami"));
                Output::of(curl.args(["-gsS", "-m", "5", "--noproxy", "*", &url])).stdout
            };
            until(&format!("{what}: relayed by {address}"), relayed, |response| {
                response.contains(r#""client":"192.0.0.8""#)
            });
        }
        for agent in cluster.agents() {
            assert!(get(&agent.host, "::1").is_some(), "{what}: via loopback");
        }
    };
    check(&cluster, "initially");
    // Packets with a spoofed source address are dropped.
    let spoof = "ip -6 addr add fd00:77::dead/128 dev eth0; ping -6 -c 1 -W 1 -I fd00:77::dead";
    let spoof = format!("{spoof} {}; code=$?", all[1].1);
    let spoof = format!("{spoof}; ip -6 addr del fd00:77::dead/128 dev eth0; exit $code");
    manager.must(&["rm", "-f", "a"]);
    let run = ["run", "-d", "--name", "a", "--cap-add", "NET_ADMIN", "--network", "six"];
    manager.must(&[&run[..], &["--ip6", &all[0].1, "busybox", "sleep", "1000"]].concat());
    assert_eq!(
        ipv6_address(manager, "a"),
        all[0].1,
        "the container should get the requested address"
    );
    assert_eq!(exec(manager, "a", &spoof), None);
    // Spoofing the routable address of a container on another node fails too.
    let echoes = || exec(&cluster.workers[0], "b", ECHOES).unwrap();
    let [victim, target] = [(&cluster.workers[1], "c"), (&cluster.workers[0], "b")]
        .map(|(agent, name)| address(agent, name, "address"));
    let first = echoes();
    let reached = || exec(manager, "a", &format!("ping -c 1 -W 2 {target}"));
    until("a ping from the container's real address succeeds", reached, Option::is_some);
    let before = echoes();
    assert_ne!(before, first);
    let claim = format!("ip addr add {victim}/32 dev eth0; ping -c 2 -W 1 -I {victim} {target}");
    assert_eq!(exec(manager, "a", &claim), None);
    assert_eq!(echoes(), before, "a spoofed ping was delivered");
    let remove_address = format!("ip addr del {victim}/32 dev eth0");
    exec(manager, "a", &remove_address).unwrap();
    cluster.workers[0].kill("-9");
    cluster.workers[0].restart_worker();
    check(&cluster, "after an agent restart");
    for (agent, (own, _, _)) in cluster.agents().into_iter().zip(&all) {
        agent.must(&["rm", "-f", own, &format!("{own}-shut")]);
    }
    cluster.managers[0].must(&["service", "rm", "web", "counter", "four"]);
}

/// Hairpin NAT: an application calls its own public address through a proxy that is on several
/// networks.
#[test]
fn published_port_is_reachable_from_all_container_networks() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let six = format!("[{}]", agent.host.add_ipv6());
    for network in ["front", "back", "later"] {
        agent.must(&["network", "create", "--ipv6", network]);
    }
    let run = ["run", "-d", "--name", "proxy", "--network", "front", "--network", "back"];
    agent.must(&[&run[..], &["-p", "8080:80", "busybox", "httpd", "-f", "-h", "/etc"]].concat());
    agent.must(&["network", "connect", "later", "proxy"]);
    for network in ["front", "back", "later"] {
        agent.must(&[
            "run",
            "-d",
            "--name",
            network,
            "--network",
            network,
            "busybox",
            "sleep",
            "1000",
        ]);
        for node in [agent.host.address(), &six] {
            let request = format!("timeout -s KILL 2 wget -qO- http://{node}:8080/hostname");
            until(
                &format!("from {network} via {node}"),
                || exec(&agent, network, &request),
                Option::is_some,
            );
        }
    }
}
