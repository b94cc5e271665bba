//! Tests the nodes' overlay addresses, and what a firewall flush exposes while no agent repairs it.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use shoal_tests::{Agent, Host, TestCluster, serial_guard, skip, until};

use super::fixture::{
    Capture, Connection, Container, MARKER, PORT, create_network, inside, set_encryption,
};

pub(super) const FLUSH_ALL: &str = "nft flush ruleset
    for table in raw mangle nat filter; do iptables -t $table -F; ip6tables -t $table -F; done";
/// How long to wait for a packet that must not arrive.
const SILENCE: Duration = Duration::from_millis(200);

fn must(agent: &Agent, command: &str) -> String {
    agent.must(&command.split_whitespace().collect::<Vec<_>>())
}

fn shell(host: &Host, script: &str) {
    let _ = host.run("sh", &["-c", script]);
}

fn overlay_address(manager: &Agent, node: &str) -> Ipv4Addr {
    let shown: Value = serde_json::from_str(&manager.must(&["node", "inspect", node])).unwrap();
    shown[0]["Status"]["OverlayAddr"].as_str().unwrap().parse().unwrap()
}

fn socket(namespace: &Path, address: Ipv4Addr) -> UdpSocket {
    let bind = || inside(namespace, || UdpSocket::bind((address, 0)));
    let socket = until("the address is configured", bind, Result::is_ok).unwrap();
    socket.set_read_timeout(Some(SILENCE)).unwrap();
    socket
}

/// Sends a datagram, and returns its source as `to` sees it if it arrives.
fn deliver(from: &UdpSocket, to: &UdpSocket) -> Option<String> {
    let mut buffer = [0; 64];
    while to.recv(&mut buffer).is_ok() {}
    let _ = from.send_to(b"probe", to.local_addr().unwrap());
    to.recv_from(&mut buffer).ok().map(|(_, source)| source.ip().to_string())
}

#[test]
fn only_nodes_use_overlay_addresses() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    set_encryption(manager, "on");
    create_network(manager);
    let [here, there] = ["m1", "w1"].map(|node| overlay_address(manager, node));
    assert!(must(manager, "node inspect --pretty w1").contains(&there.to_string()));
    let (near, far) = (Container::run(manager), Container::run(worker));
    let (namespace, service) = (manager.host.namespace(), socket(&worker.host.namespace(), there));
    let capture = Capture::start(&cluster);

    // Host processes get the address, whichever source they choose.
    for source in [Ipv4Addr::UNSPECIFIED, Ipv4Addr::new(10, 77, 0, 1)] {
        let process = socket(&namespace, source);
        for to in [&far.socket, &service] {
            let is_own = |seen: &Option<String>| *seen == Some(here.to_string());
            until("the overlay address is the source", || deliver(&process, to), is_own);
        }
    }
    let listener = inside(&worker.host.namespace(), || TcpListener::bind((there, 0)).unwrap());
    let address = listener.local_addr().unwrap();
    let between_nodes = Connection::through(&namespace, address, &listener);

    let lan = cluster.switch.host(9);
    shell(&lan, &format!("ip route add 169.254.0.0/16 via {}", worker.host.address()));
    shell(&lan, &format!("ip address add {here} dev lo"));
    let intruders = [lan.address().parse().unwrap(), here].map(|at| socket(&lan.namespace(), at));
    for from in intruders.iter().chain([&near.socket, &far.socket]) {
        assert_eq!(deliver(from, &service), None, "{from:?}");
    }
    let spoofers = [(&near, here), (&far, here)].map(|(container, address)| {
        let add =
            format!("--net={} ip address add {address} dev lo", container.namespace.display());
        shell(&lan, &format!("nsenter {add}"));
        socket(&container.namespace, address)
    });
    for from in &spoofers {
        assert_eq!(deliver(from, &service), None, "{from:?}");
    }

    // Nodes need neither an agent nor a firewall to reach each other, and containers still cannot.
    for agent in cluster.managers.iter_mut().chain(&mut cluster.workers) {
        agent.kill("-9");
        shell(&agent.host, FLUSH_ALL);
    }
    between_nodes.exchange("without agents and firewalls");
    for container in [&near, &far] {
        let connect = || TcpStream::connect_timeout(&address, SILENCE);
        assert!(inside(&container.namespace, connect).is_err());
    }
    assert!(!capture.has_marker(&cluster.managers[0].host), "plaintext has crossed the switch");
    cluster.managers[0].restart();
    cluster.workers[0].restart_worker();
    assert_eq!(overlay_address(&cluster.managers[0], "w1"), there);
    between_nodes.exchange("after the agents have restarted");
}

#[test]
fn a_firewall_flush_exposes_no_traffic_and_no_container() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    set_encryption(manager, "on");
    create_network(manager);
    must(manager, "network create --ipv6 --subnet fd00:77::/64 other");
    must(
        manager,
        "service create --name web --network app --constraint node.hostname==w1 --publish 8080:80 \
         --stop-grace-period 0s --update-monitor 0s busybox sleep 10000",
    );
    let web = Container::find(worker, &must(worker, "ps -q --filter name=web"));
    let outsider = must(worker, "run -d --network other --ip6 fd00:77::9 busybox sleep 10000");
    let outsider = Container::find(worker, &outsider);
    let lan = cluster.switch.host(9);
    shell(&lan, "ip address add 10.77.0.200 dev lo");
    let intruders = [lan.address().parse().unwrap(), Ipv4Addr::new(10, 77, 0, 200)]
        .map(|address| socket(&lan.namespace(), address));
    lan.add_ipv6();
    shell(&lan, &format!("ip route add fd00:77::/64 via {}", worker.host.add_ipv6()));
    let intruder6 = inside(&lan.namespace(), || UdpSocket::bind("[::]:0").unwrap());
    let victim6 = inside(&outsider.namespace, || UdpSocket::bind("[fd00:77::9]:0").unwrap());
    victim6.set_read_timeout(Some(SILENCE)).unwrap();
    let assert_closed = |router: &Host, when: &str| {
        shell(&lan, &format!("ip route replace {} via {}", web.address, router.address()));
        for from in intruders.iter().chain([&outsider.socket]) {
            let _ = from.send_to(b"intrusion", (web.address, PORT));
        }
        assert!(!web.has_received(b"intrusion"), "the container is open after {when}");
        assert_eq!(deliver(&intruder6, &victim6), None, "IPv6 is open after {when}");
    };

    // The paths of the HTTP ingress and of the routing mesh.
    let ingress = Connection::open(&manager.host.namespace(), &web);
    let listener = inside(&web.namespace, || TcpListener::bind((web.address, 80)).unwrap());
    let port: SocketAddr = format!("{}:8080", manager.host.address()).parse().unwrap();
    let mesh = Connection::through(&lan.namespace(), port, &listener);
    let exchange =
        |when: &str| [&ingress, &mesh].iter().for_each(|connection| connection.exchange(when));

    // Each script, the node that runs it, and whether it stops the routing mesh. While the mesh
    // works, its replies are readable between the manager and the client.
    let mut cases = vec![(FLUSH_ALL, 1, true), (FLUSH_ALL, 0, true)];
    if shoal_tests::firewall().is_some_and(|kind| kind == "iptables") {
        cases.extend([
            ("iptables -t mangle -F; ip6tables -t mangle -F", 1, true),
            ("iptables -F; ip6tables -F", 1, false),
        ]);
    }
    for (script, index, stops_mesh) in cases {
        let capture = Capture::start(&cluster);
        let agent = cluster.managers.iter_mut().chain(&mut cluster.workers).nth(index).unwrap();
        agent.kill("-9");
        shell(&agent.host, script);
        for Connection([_, server]) in [&ingress].into_iter().chain(stops_mesh.then_some(&mesh)) {
            let mut server: &TcpStream = server;
            server.write_all(MARKER).unwrap();
        }
        assert_closed(&agent.host, script);
        assert!(!capture.has_marker(&agent.host), "plaintext has crossed the switch: {script}");
        agent.restart_worker();
        exchange(&format!("once node {index} has recovered from {script}"));
    }
}
