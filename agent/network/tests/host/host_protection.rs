//! Tests that the engine opens no new paths for external traffic, and restores its configuration
//! when another process removes it.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, UdpSocket};

use nix::sys::socket::setsockopt;
use nix::{libc, setsockopt_impl, sockopt_impl};
use shoal_network::{
    AttachRequest, Attachment, Container, Desired, Endpoint, Engine, FirewallKind,
    InterfaceSettings, Network, Overlay, Peer, PortMode, Protocol, PublishedPort, Service,
    hardware_address,
};

use crate::fixture::{self, FIREWALLS, attach, idle, neighbour, network, reaches, run, until};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

sockopt_impl!(IpOptions, SetOnly, libc::IPPROTO_IP, libc::IP_OPTIONS, u32);

pub(crate) fn desired() -> Desired {
    let attachment =
        Attachment { network: "net".to_owned(), address: ADDRESS, aliases: Vec::new() };
    let container = Container {
        id: "one".to_owned(),
        names: vec!["one".to_owned()],
        service: String::new(),
        stack: None,
        dns: Vec::new(),
        links: Default::default(),
        attachments: vec![attachment],
    };
    Desired { networks: vec![network()], containers: vec![container], ..Desired::default() }
}

/// Starts an engine with one container on a host with IP forwarding disabled.
async fn with_container(
    kind: FirewallKind,
    state: &std::path::Path,
) -> (Engine, std::path::PathBuf) {
    fs::write(FORWARDING, "0").unwrap();
    let engine = fixture::engine(kind, state).await;
    engine.apply(&desired()).await.unwrap();
    let container = idle();
    attach(&engine, "one", &container, ADDRESS).await;
    (engine, container)
}

pub(crate) fn does_not_forward_external_traffic() {
    let outside = neighbour("up0", "192.0.2");
    let behind = neighbour("up1", "198.51.100");
    let publish = "type nat hook prerouting priority -100; ip daddr 198.18.0.1 dnat to 203.0.113.2";
    run("nft", &[&format!("table ip other {{ chain publish {{ {publish}; }}; }}")]);
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        let later = format!("later{}", u8::from(kind == FirewallKind::Iptables));
        fixture::block_on(async {
            let (engine, container) = with_container(kind, dir.path()).await;
            let pass = || {
                let pairs = [(&outside, "198.51.100.2"), (&behind, "192.0.2.2")];
                pairs.map(|(from, to)| reaches(from, to))
            };
            assert!(reaches(&container, "192.0.2.2") && reaches(&container, "198.51.100.2"));
            assert_eq!(pass(), [false; 2], "{kind}");
            // Another container engine may add interfaces after this engine has enabled forwarding.
            let theirs = neighbour(&later, "203.0.113");
            // Outbound, published through DNAT, and routed from outside.
            let paths =
                [(&theirs, "192.0.2.2"), (&outside, "198.18.0.1"), (&outside, "203.0.113.2")];
            let their_paths = || paths.map(|(from, to)| reaches(from, to));
            assert_eq!(their_paths(), [true, true, false], "{kind}");
            engine.detach("one").await.unwrap();
            engine.apply(&Desired::default()).await.unwrap();
            assert_eq!(pass(), [false; 2], "{kind}, without a network");
            assert_eq!(their_paths(), [true, true, false], "{kind}, without a network");
            run("ip", &["link", "delete", &later]);
            engine.remove_all().await.unwrap();
            // A host that already had forwarding enabled must keep routing.
            fs::write(FORWARDING, "1").unwrap();
            engine.apply(&desired()).await.unwrap();
            assert_eq!(pass(), [true; 2], "{kind}, on a router");
            engine.remove_all().await.unwrap();
        });
        fs::write(FORWARDING, "0").unwrap();
        fixture::block_on(async {
            let mut config = fixture::config(kind, dir.path());
            config.allow_forwarding = true;
            let engine = Engine::open(config).await.unwrap();
            engine.apply(&desired()).await.unwrap();
            assert!(reaches(&outside, "198.51.100.2"), "{kind}, with forwarding allowed");
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn neighbor_cannot_spoof_container_address() {
    let outside = neighbour("up0", "192.0.2");
    fixture::run_in(&outside, "ip", &["address", "add", "10.64.0.7/32", "dev", "up0"]);
    for device in ["all", "up0"] {
        fs::write(format!("/proc/sys/net/ipv4/conf/{device}/rp_filter"), "0").unwrap();
    }
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let (engine, container) = with_container(kind, dir.path()).await;
            let answers = || reaches(&container, "192.0.2.2");
            until("ARP entries are resolved", answers, |answers| *answers).await;
            let server =
                fixture::in_namespace(&container, || UdpSocket::bind((ADDRESS, 7000)).unwrap());
            let forger =
                fixture::in_namespace(&outside, || UdpSocket::bind("10.64.0.7:0").unwrap());
            forger.send_to(b"forged", (ADDRESS, 7000)).unwrap();
            UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"node's", (ADDRESS, 7000)).unwrap();
            assert_eq!(fixture::receive(&server).unwrap().0, b"node's", "{kind}");
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn removing_network_disconnects_containers() {
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let (engine, container) = with_container(FirewallKind::Nftables, dir.path()).await;
        assert!(reaches(&container, "10.64.0.1"));
        let next = Network { id: "next".to_owned(), ..network() };
        engine.apply(&Desired { networks: vec![next], ..Desired::default() }).await.unwrap();
        assert!(
            !reaches(&container, "10.64.0.1"),
            "the container reaches a new network with the same subnet"
        );
        engine.detach("one").await.unwrap();
        engine.remove_all().await.unwrap();
    });
}

pub(crate) fn overlay_port_squatter_receives_nothing() {
    let other = neighbour("up0", "192.0.2");
    let (local_addr, peer) = (Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 2));
    let peers = [(peer, Peer { port: 2377, is_unresponsive: false })].into();
    let overlay = Overlay {
        mirrors: Default::default(),
        local_addr,
        peers,
        routes: Default::default(),
        addresses: Default::default(),
    };
    let desired = Desired { overlay: Some(overlay), ..desired() };
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let squatter = || UdpSocket::bind("0.0.0.0:2377");
            let squatter = until("the port is free", squatter, Result::is_ok).await.unwrap();
            let engine = fixture::engine(kind, dir.path()).await;
            assert!(engine.apply(&desired).await.unwrap().overlay.is_some(), "{kind}");
            let node = fixture::in_namespace(&other, || UdpSocket::bind("0.0.0.0:0").unwrap());
            node.send_to(b"secret", (local_addr, 2377)).unwrap();
            assert!(
                reaches(&other, "192.0.2.1"),
                "the ping sent after the datagram should succeed"
            );
            squatter.set_nonblocking(true).unwrap();
            assert!(squatter.recv(&mut [0; 8]).is_err(), "{kind}");
            drop(squatter);
            let rules = || run("sh", &["-c", "nft list ruleset; iptables-save -t mangle"]);
            let accepts_peers = |rules: &String| {
                rules.contains("@peers accept") || rules.contains("VXLAN-IN -s 192.0.2.2")
            };
            until(&format!("{kind}: peer traffic is accepted"), rules, accepts_peers).await;
            engine.remove_all().await.unwrap();
        });
    }
}

/// Builds a datagram for the container, encapsulated in VXLAN as by a peer (RFC 7348).
fn encapsulate(from: Ipv4Addr, port: u16) -> Vec<u8> {
    encapsulate_from(PEER, 0x0800, &fixture::packet(from, ADDRESS, [0, 0], &datagram(port)))
}

/// Builds an empty UDP datagram without a checksum.
fn datagram(port: u16) -> Vec<u8> {
    [[0, 1], port.to_be_bytes(), [0, 8], [0, 0]].concat()
}

/// Encapsulates a packet with the given `EtherType` as if `node` had sent it.
fn encapsulate_from(node: Ipv4Addr, kind: u16, packet: &[u8]) -> Vec<u8> {
    let [own, peer] = [NODE, node].map(hardware_address);
    [&[8, 0, 0, 0, 0, 9, 0x49, 0][..], &own, &peer, &kind.to_be_bytes(), packet].concat()
}

const NODE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const PEER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const THIRD: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 3);
/// Address of a container on `PEER`.
const REMOTE_CONTAINER: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 77);

/// Returns a desired state with one peer and a port published to the container's UDP port 53.
fn with_peer() -> Desired {
    let peers = [(PEER, Peer { port: 2377, is_unresponsive: false })].into();
    let overlay = Overlay {
        mirrors: Default::default(),
        local_addr: NODE,
        peers,
        routes: vec![(REMOTE_CONTAINER, PEER)].into(),
        addresses: Default::default(),
    };
    let port = PublishedPort {
        protocol: Protocol::Udp,
        target: 53,
        published: 5300,
        host_ip: None,
        mode: PortMode::Ingress,
        proxy_protocol: false,
        span: Default::default(),
    };
    let name = "names".to_owned();
    let service = Service { id: name.clone(), name, ports: vec![port], ..Service::default() };
    let mut desired =
        Desired { overlay: Some(overlay), services: Service::by_id([service]), ..desired() };
    desired.containers[0].service = "names".to_owned();
    desired
}

pub(crate) fn overlay_accepts_only_permitted_traffic() {
    let other = neighbour("up0", "192.0.2");
    let (desired, external) = (with_peer(), Ipv4Addr::new(10, 99, 0, 7));
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let (engine, container) = with_container(kind, dir.path()).await;
            engine.apply(&desired).await.unwrap();
            let open = |port| {
                fixture::in_namespace(&container, move || UdpSocket::bind((ADDRESS, port)).unwrap())
            };
            let (published, private) = (open(53), open(5432));
            let node = fixture::in_namespace(&other, || UdpSocket::bind("0.0.0.0:0").unwrap());
            for (from, port) in [(external, 5432), (external, 53)] {
                node.send_to(&encapsulate(from, port), (NODE, 2377)).unwrap();
            }
            assert_eq!(fixture::receive(&published).unwrap().1.ip(), external, "{kind}");
            // Mimic a remote container that uses checksum offload to rewrite a datagram's
            // destination to the overlay port.
            let forger = fixture::in_namespace(&other, || UdpSocket::bind("0.0.0.0:0").unwrap());
            setsockopt(&forger, IpOptions, &u32::from_ne_bytes([1, 1, 1, 0])).unwrap();
            forger.send_to(&encapsulate(PEER, 5432), (NODE, 2377)).unwrap();
            for from in [REMOTE_CONTAINER, PEER] {
                node.send_to(&encapsulate(from, 5432), (NODE, 2377)).unwrap();
                assert_eq!(fixture::receive(&private).unwrap().1.ip(), from, "{kind}");
            }

            // When a network is added to this node, its routes are installed before its firewall
            // rules.
            let add_route = format!(
                "ip route add {external} $(ip -o route get {REMOTE_CONTAINER} | grep -o 'via [^ ]* dev [^ ]*') onlink"
            );
            run("sh", &["-c", &add_route]);
            let there = fixture::in_namespace(&other, || UdpSocket::bind((PEER, 2377)).unwrap());
            for to in [external, REMOTE_CONTAINER] {
                private.send_to(&[], (to, 80)).unwrap();
            }
            let inner =
                std::iter::repeat_with(|| fixture::receive(&there).unwrap().0[38..42].to_vec());
            let mut inner = inner.filter(|to| to[0] == 10);
            assert_eq!(inner.next().unwrap(), REMOTE_CONTAINER.octets(), "{kind}");
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// A peer's flows can outlive the local containers that opened them.
pub(crate) fn proxy_only_port_rejects_other_networks() {
    let other = neighbour("up0", "192.0.2");
    for (kind, is_loopback) in FIREWALLS.into_iter().zip([true, false]) {
        let mut desired = with_peer();
        let port = &mut desired.service_mut("names").unwrap().ports[0];
        port.host_ip = is_loopback.then_some(Ipv4Addr::LOCALHOST.into());
        port.proxy_protocol = !is_loopback;
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let (engine, container) = with_container(kind, dir.path()).await;
            engine.apply(&desired).await.unwrap();
            let served =
                fixture::in_namespace(&container, || UdpSocket::bind((ADDRESS, 53)).unwrap());
            let node = fixture::in_namespace(&other, || UdpSocket::bind("0.0.0.0:0").unwrap());
            for from in [Ipv4Addr::new(10, 99, 0, 7), PEER] {
                node.send_to(&encapsulate(from, 53), (NODE, 2377)).unwrap();
            }
            assert_eq!(fixture::receive(&served).unwrap().1.ip(), PEER, "{kind}");
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// An unresponsive node's proxy may still forward to an address that has since been reassigned.
pub(crate) fn unresponsive_node_cannot_reach_reassigned_address() {
    let other = neighbour("up0", "192.0.2");
    let last = Ipv4Addr::new(10, 64, 0, 78);
    let state = |is_unresponsive, id: &str| {
        let mut desired = with_peer();
        let Overlay { peers, routes, .. } = desired.overlay.as_mut().unwrap();
        peers.insert(THIRD, peers[&PEER]);
        peers.insert(PEER, Peer { port: 2377, is_unresponsive });
        routes.insert(last, THIRD);
        id.clone_into(&mut desired.containers[0].service);
        let addresses = [(network().id, ADDRESS)].into();
        let endpoint = (id == "names").then(|| Endpoint { addresses, ..Endpoint::default() });
        desired.service_mut("names").unwrap().endpoints.extend(endpoint);
        desired
    };
    for (kind, first) in FIREWALLS.into_iter().zip([7000, 7100]) {
        let dir = tempfile::tempdir().unwrap();
        let (container, node) =
            (idle(), fixture::in_namespace(&other, || UdpSocket::bind("0.0.0.0:0").unwrap()));
        let is_accepted = |port| {
            let served = fixture::in_namespace(&container, move || {
                UdpSocket::bind((ADDRESS, port)).unwrap()
            });
            let packet = |from| fixture::packet(from, ADDRESS, [0, 0], &datagram(port));
            for (by, from) in [(PEER, PEER), (PEER, REMOTE_CONTAINER), (THIRD, last)] {
                node.send_to(&encapsulate_from(by, 0x0800, &packet(from)), (NODE, 2377)).unwrap();
            }
            fixture::receive(&served).unwrap().1.ip() != last
        };
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&state(false, "names")).await.unwrap();
            attach(&engine, "one", &container, ADDRESS).await;
            engine.apply(&state(true, "names")).await.unwrap();
            assert!(is_accepted(first), "{kind}");
            engine.apply(&state(true, "next")).await.unwrap();
            assert!(!is_accepted(first + 1), "{kind}");
        });
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&state(true, "next")).await.unwrap();
            assert!(!is_accepted(first + 2), "{kind}, after an engine restart");
            engine.apply(&state(false, "next")).await.unwrap();
            assert!(is_accepted(first + 3), "{kind}");
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// A stopped container's sockets may stay open in another container.
pub(crate) fn detach_flushes_late_flows() {
    let _outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    let flows = || {
        let flows = fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
        flows.matches(&format!("src={ADDRESS} dst={PEER} ")).count()
    };
    fixture::block_on(async {
        let (engine, container) = with_container(FirewallKind::Nftables, dir.path()).await;
        engine.finish_recovery();
        let socket = fixture::in_namespace(&container, || UdpSocket::bind("0.0.0.0:5353").unwrap());
        assert!(reaches(&container, "192.0.2.2"));
        // The managers remove the container while it is still running.
        engine.apply(&Desired { containers: Vec::new(), ..desired() }).await.unwrap();
        until("the container's flows are flushed", flows, |count| *count == 0).await;
        socket.send_to(&[], (PEER, 7000)).unwrap();
        engine.detach("one").await.unwrap();
        let _ = socket.send_to(&[], (PEER, 7001));
        let all = fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
        assert!(!all.contains("dport=7001 "), "{all}");
        until("the later flow is flushed too", flows, |count| *count == 0).await;
        engine.remove_all().await.unwrap();
    });
}

pub(crate) fn pending_cleanup_survives_a_restart() {
    let _outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    let has_flow = || {
        let flows = fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
        flows.contains(&format!("src={ADDRESS} dst={PEER} "))
    };
    // The cleanup stays pending, because this engine never finishes its recovery.
    fixture::block_on(async {
        let (engine, container) = with_container(FirewallKind::Nftables, dir.path()).await;
        assert!(reaches(&container, "192.0.2.2"));
        engine.apply(&Desired { containers: Vec::new(), ..desired() }).await.unwrap();
    });
    assert!(has_flow());
    fixture::block_on(async {
        let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
        let mut desired = desired();
        "next".clone_into(&mut desired.containers[0].id);
        engine.apply(&desired).await.unwrap();
        assert!(!has_flow());
        engine.detach("one").await.unwrap();
        engine.remove_all().await.unwrap();
    });
}

pub(crate) fn restart_flushes_flows_of_removed_container() {
    let _outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    let has_flow = || {
        let flows = fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
        flows.contains(&format!("src={ADDRESS} dst={PEER} "))
    };
    fixture::block_on(async {
        let (_engine, container) = with_container(FirewallKind::Nftables, dir.path()).await;
        assert!(reaches(&container, "192.0.2.2") && has_flow());
    });
    for (id, stays) in [("one", true), ("next", false)] {
        fixture::block_on(async {
            let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
            let mut desired = desired();
            engine.apply(&Desired { containers: Vec::new(), ..desired.clone() }).await.unwrap();
            id.clone_into(&mut desired.containers[0].id);
            engine.apply(&desired).await.unwrap();
            assert_eq!(has_flow(), stays, "{id}");
            if !stays {
                engine.detach("one").await.unwrap();
                engine.remove_all().await.unwrap();
            }
        });
    }
}

/// A peer could open a flow with the spoofed source address of a target host or of this host. Its
/// replies on that flow would then bypass the firewall.
pub(crate) fn peer_cannot_forge_flows() {
    let other = neighbour("up0", "192.0.2");
    let private = neighbour("up1", "198.51.100");
    let (hidden, client) = (Ipv4Addr::new(198, 51, 100, 2), Ipv4Addr::new(10, 99, 0, 7));
    let dual = Network { subnet6: Some("fd00:64::/64".parse().unwrap()), ..network() };
    let desired = Desired { networks: vec![dual.clone()], ..with_peer() };
    let four = |node, from, to| {
        encapsulate_from(node, 0x0800, &fixture::packet(from, to, [0, 0], &datagram(53)))
    };
    let six = |from, to| {
        let [from, to] = [from, to].map(|address| dual.ipv6_for(address).unwrap().octets());
        let header = [0x60, 0, 0, 0, 0, 8, 17, 64];
        encapsulate_from(PEER, 0x86dd, &[&header[..], &from, &to, &datagram(53)].concat())
    };
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let (engine, container) = (fixture::engine(kind, dir.path()).await, idle());
            engine.apply(&desired).await.unwrap();
            let settings = InterfaceSettings::default();
            let request =
                AttachRequest { network: dual.clone(), address: ADDRESS, mtu: None, settings };
            engine.attach("one", &container, &[request]).await.unwrap();
            let served =
                fixture::in_namespace(&container, || UdpSocket::bind((ADDRESS, 53)).unwrap());
            let node = fixture::in_namespace(&other, || UdpSocket::bind("0.0.0.0:0").unwrap());
            for packet in [
                four(Ipv4Addr::UNSPECIFIED, Ipv4Addr::new(198, 51, 100, 3), ADDRESS),
                four(PEER, PEER, REMOTE_CONTAINER),
                six(dual.gateway, ADDRESS),
                // These two packets are legitimate.
                six(REMOTE_CONTAINER, ADDRESS),
                four(PEER, client, ADDRESS),
            ] {
                node.send_to(&packet, (NODE, 2377)).unwrap();
            }
            assert_eq!(fixture::receive(&served).unwrap().1.ip(), client, "{kind}");
            let flows = fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
            let flows: Vec<_> = flows
                .lines()
                .filter(|flow| {
                    flow.contains("sport=1 dport=53 ") && !flow.contains(&format!("={hidden} "))
                })
                .collect();
            assert_eq!(flows.len(), 2, "{kind}: {flows:#?}");

            // Nor can the peer forge a reply from the container to which it opened the flow.
            let target =
                fixture::in_namespace(&private, move || UdpSocket::bind((hidden, 1)).unwrap());
            let reply = fixture::packet(ADDRESS, hidden, [0, 0], &[0, 53, 0, 1, 0, 8, 0, 0]);
            let query = four(PEER, hidden, ADDRESS);
            for packet in [&query, &encapsulate_from(PEER, 0x0800, &reply), &query] {
                node.send_to(packet, (NODE, 2377)).unwrap();
            }
            (0..2).for_each(|_| drop(fixture::receive(&served).unwrap()));
            UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"host", (hidden, 1)).unwrap();
            assert_eq!(fixture::receive(&target).unwrap().0, b"host", "{kind}");

            let host = UdpSocket::bind("0.0.0.0:7000").unwrap();
            served.set_broadcast(true).unwrap();
            served.send_to(b"to all", (Ipv4Addr::BROADCAST, 7000)).unwrap();
            served.send_to(b"to it", (NODE, 7000)).unwrap();
            assert_eq!(fixture::receive(&host).unwrap().0, b"to it", "{kind}");
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// A container on the peer may have the same node-local address, and would receive ICMP errors that
/// quote these packets.
pub(crate) fn node_local_addresses_are_masqueraded_to_peers() {
    let other = neighbour("up0", "192.0.2");
    let (subnet, gateway) = ("10.207.0.0/16".parse().unwrap(), Ipv4Addr::new(10, 207, 0, 1));
    let own = Network { id: Network::LOCAL_ID.to_owned(), subnet, gateway, ..network() };
    let address = Ipv4Addr::new(10, 207, 0, 2);
    let mut desired = with_peer();
    desired.networks.push(own.clone());
    desired.containers[0].service.clear();
    desired.containers[0].attachments[0] =
        Attachment { network: own.id.clone(), address, aliases: Vec::new() };
    let addresses = [(network().id, REMOTE_CONTAINER)].into();
    let default_network = Some(network().id);
    desired.service_mut("names").unwrap().endpoints =
        vec![Endpoint { addresses, default_network, ..Endpoint::default() }];
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let (engine, container) = (fixture::engine(kind, dir.path()).await, idle());
            engine.apply(&desired).await.unwrap();
            let settings = InterfaceSettings::default();
            let request = AttachRequest { network: own.clone(), address, mtu: None, settings };
            engine.attach("one", &container, &[request]).await.unwrap();
            let node = fixture::in_namespace(&other, || UdpSocket::bind((PEER, 2377)).unwrap());
            let client =
                fixture::in_namespace(&container, || UdpSocket::bind("0.0.0.0:700").unwrap());
            client.send_to(b"question", (gateway, 5300)).unwrap();
            let mut all = std::iter::repeat_with(|| fixture::receive(&node).unwrap().0);
            let frame = all.find(|frame| frame.ends_with(b"question")).unwrap();
            // Skip the VXLAN and Ethernet headers.
            let packet = &frame[8 + 14..];
            let port = u16::from_be_bytes([packet[20], packet[21]]);
            assert!(packet[12..16] == NODE.octets() && port >= 32768, "{kind}: {packet:?}");

            let [high, low] = port.to_be_bytes();
            let reply = fixture::packet(
                REMOTE_CONTAINER,
                NODE,
                [0, 0],
                &[0, 53, high, low, 0, 9, 0, 0, b'a'],
            );
            node.send_to(&encapsulate_from(PEER, 0x0800, &reply), (NODE, 2377)).unwrap();
            assert_eq!(fixture::receive(&client).unwrap().0, b"a", "{kind}");
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// A remote container's flows must survive the removal of a local container with the same
/// node-local address.
pub(crate) fn remote_flows_are_flushed_with_remote_container() {
    let other = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    let (subnet, gateway) = ("10.207.0.0/16".parse().unwrap(), Ipv4Addr::new(10, 207, 0, 1));
    let twin = Ipv4Addr::new(10, 207, 0, 2);
    let mut desired = with_peer();
    desired.networks.push(Network {
        id: Network::LOCAL_ID.to_owned(),
        subnet,
        gateway,
        ..network()
    });
    let mut second = Container { id: "twin".to_owned(), ..desired.containers[0].clone() };
    second.attachments[0].network = Network::LOCAL_ID.to_owned();
    second.attachments[0].address = twin;
    desired.containers.push(second);
    fixture::block_on(async {
        let (engine, container) = with_container(FirewallKind::Nftables, dir.path()).await;
        engine.apply(&desired).await.unwrap();
        let served = fixture::in_namespace(&container, || UdpSocket::bind((ADDRESS, 53)).unwrap());
        let node = fixture::in_namespace(&other, || UdpSocket::bind("0.0.0.0:0").unwrap());
        for from in [REMOTE_CONTAINER, twin] {
            node.send_to(&encapsulate(from, 53), (NODE, 2377)).unwrap();
            fixture::receive(&served).unwrap();
        }
        // The local container releases the duplicate address and takes over the remote container's
        // address.
        desired.containers[1].attachments[0].network = network().id;
        desired.containers[1].attachments[0].address = REMOTE_CONTAINER;
        desired.overlay.as_mut().unwrap().routes.clear();
        engine.apply(&desired).await.unwrap();
        let flows = fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
        let is_known = |from| flows.contains(&format!("src={from} "));
        assert_eq!([REMOTE_CONTAINER, twin].map(is_known), [false, true], "{flows}");
        engine.detach("one").await.unwrap();
        engine.remove_all().await.unwrap();
    });
}

/// Returns the host's routing rules, routes, IPv4 addresses and forwarding setting.
fn routing_state() -> BTreeSet<String> {
    let all = [
        run("ip", &["rule"]),
        run("ip", &["route", "show", "table", "all"]),
        run("ip", &["-4", "-o", "address"]),
        fs::read_to_string(FORWARDING).unwrap(),
    ];
    // Ignore link-local addresses, which appear only after duplicate address detection.
    let lines = all.iter().flat_map(|text| text.lines()).filter(|line| !line.contains(" fe80::"));
    lines.map(|line| line.trim().to_owned()).collect()
}

/// An interface is down for a moment whenever its container starts or stops.
pub(crate) fn interface_that_is_down_does_not_fail_route_repair() {
    const OTHER: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 10);
    let route = |address: Ipv4Addr| run("ip", &["route", "show", &address.to_string()]);
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let (engine, _) = with_container(FirewallKind::Nftables, dir.path()).await;
        let mut desired = desired();
        let mut second = Container { id: "two".to_owned(), ..desired.containers[0].clone() };
        second.attachments[0].address = OTHER;
        desired.containers.push(second);
        engine.apply(&desired).await.unwrap();
        attach(&engine, "two", &idle(), OTHER).await;
        let first = route(ADDRESS);
        let device = first.split_whitespace().nth(2).unwrap();
        run("ip", &["link", "set", device, "down"]);
        run("ip", &["route", "del", &OTHER.to_string()]);
        until("the other route is restored", || route(OTHER), |route| !route.is_empty()).await;
        run("ip", &["link", "set", device, "up"]);
        until("the first route is restored", || route(ADDRESS), |route| !route.is_empty()).await;
        engine.remove_all().await.unwrap();
    });
}

pub(crate) fn restores_deleted_routes_and_rules() {
    let _outside = neighbour("up0", "192.0.2");
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let (engine, container) = with_container(kind, dir.path()).await;
            // All peers but the first advertise invalid addresses: multicast, broadcast, subnet
            // broadcast and this host's own address.
            let peer_addresses =
                ["192.0.2.2", "224.0.0.1", "255.255.255.255", "192.0.2.255", "10.64.0.1"]
                    .map(|node| node.parse::<Ipv4Addr>().unwrap());
            let overlay = Overlay {
                mirrors: Default::default(),
                local_addr: Ipv4Addr::new(192, 0, 2, 1),
                peers: peer_addresses
                    .map(|node| (node, Peer { port: 2377, is_unresponsive: false }))
                    .into(),
                routes: (77..)
                    .map(|last| Ipv4Addr::new(10, 64, 0, last))
                    .zip(peer_addresses)
                    .collect(),
                addresses: [(NODE, [169, 254, 192, 1].into()), (PEER, [169, 254, 192, 2].into())]
                    .into(),
            };
            let desired = Desired { overlay: Some(overlay), ..desired() };
            let report = engine.apply(&desired).await.unwrap();
            assert!(report.overlay.is_none(), "{:?}", report.overlay);
            let before = routing_state();
            let has = |words: &str| before.iter().any(|line| line.contains(words));
            assert!(has("10.64.0.77 via") && has("fwmark 0x5a100001"), "{before:#?}");
            // Delete the configuration, as an operator or a starting systemd-networkd might.
            let rules = "ip rule | sed -n 's/^\\(5[0-9]*\\):.*/\\1/p' | while read -r one; do ip rule del pref $one; done";
            for command in [
                rules,
                "ip route flush table main proto static",
                "ip route flush table main",
                "ip route flush table all proto static; ip address flush scope global to 10.64.0.1",
                "ip address flush to 169.254.192.1",
                "echo 0 >/proc/sys/net/ipv4/ip_forward",
            ] {
                run("sh", &["-c", command]);
                if command.ends_with("main") {
                    run("ip", &["route", "add", "192.0.2.0/24", "dev", "up0", "src", "192.0.2.1"]);
                }
                let lost = || before.difference(&routing_state()).cloned().collect::<Vec<_>>();
                let is_ours = |line: &String| !line.starts_with("192.0.2.0/24");
                let is_restored = |lost: &Vec<String>| !lost.iter().any(is_ours);
                until(&format!("{kind}: {command}"), lost, is_restored).await;
            }
            assert!(reaches(&container, "192.0.2.2"), "{kind}");
            engine.detach("one").await.unwrap();
            // Removing the last peer removes the routing rules.
            engine.apply(&Desired::default()).await.unwrap();
            assert_eq!(run("ip", &["rule"]).lines().count(), 3, "{kind}");
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn remove_all_restores_host_settings() {
    let _outside = neighbour("up0", "192.0.2");
    let settings = || {
        run(
            "sh",
            &[
                "-c",
                "grep -r . /proc/sys/net/ipv[46]/conf/up0 /proc/sys/net/ipv[46]/conf/all 2>/dev/null; true",
            ],
        )
    };
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fs::write(FORWARDING, "0").unwrap();
        // Forwarding can be enabled on one interface while it is disabled globally.
        fs::write("/proc/sys/net/ipv4/conf/up0/forwarding", "1").unwrap();
        let before = (routing_state(), settings());
        fixture::block_on(async {
            let (engine, _container) = with_container(kind, dir.path()).await;
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
        assert_eq!((routing_state(), settings()), before, "{kind}");
    }
}
