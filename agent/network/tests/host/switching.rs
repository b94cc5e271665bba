//! Tests gateway containers, broadcast, multicast and floating addresses on one node.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};

use rustix::net::ipproto;
use shoal_network::{
    AttachRequest, Desired, Endpoint, Engine, FirewallKind, InterfaceSettings, Network, Service,
};

use crate::fixture::{self, FIREWALLS, expect_reachable, in_namespace, reaches, shell, until};

const PORT: u16 = 7000;
const FORWARD: &str = "for one in /proc/sys/net/ipv[46]/conf/all/forwarding; do echo 1 >$one; done";

/// Returns the network with the subnets `10.NUMBER.0.0/24` and `fd00:NUMBER::/64`.
fn network(number: u8) -> Network {
    Network {
        id: format!("net{number}"),
        subnet: format!("10.{number}.0.0/24").parse().unwrap(),
        gateway: Ipv4Addr::new(10, number, 0, 1),
        subnet6: format!("fd00:{number}::/64").parse().ok(),
        ..fixture::network()
    }
}

/// Returns two networks, and a service with the VIP 10.1.0.8 and the endpoint 10.1.0.3.
pub(crate) fn desired() -> Desired {
    let at = |host| [(network(1).id, Ipv4Addr::new(10, 1, 0, host))].into();
    let endpoints = vec![Endpoint { local: true, addresses: at(3), ..Endpoint::default() }];
    let service = Service { id: "vpn".to_owned(), vips: at(8), endpoints, ..Service::default() };
    Desired {
        networks: vec![network(1), network(2)],
        services: Service::by_id([service]),
        ..Desired::default()
    }
}

fn with_engine(kind: FirewallKind, test: impl AsyncFnOnce(&Engine)) {
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(kind, dir.path()).await;
        engine.apply(&desired()).await.unwrap();
        test(&engine).await;
        engine.remove_all().await.unwrap();
    });
}

/// Attaches a container that has the host number `host` and a custom MAC address on each network.
pub(crate) async fn container(
    engine: &Engine,
    host: u8,
    networks: &[u8],
    is_router: bool,
) -> PathBuf {
    let sysctls = vec![("net.ipv6.conf.IFNAME.accept_dad".to_owned(), "0".to_owned())];
    let mac = Some([2, 0, 0, 0, 0, host]);
    let settings = InterfaceSettings { is_router, mac, sysctls, ..InterfaceSettings::default() };
    let request = |number: &u8| AttachRequest {
        network: network(*number),
        address: Ipv4Addr::new(10, *number, 0, host),
        mtu: None,
        settings: settings.clone(),
    };
    let (namespace, requests) = (fixture::idle(), Vec::from_iter(networks.iter().map(request)));
    engine.attach(&host.to_string(), &namespace, &requests).await.unwrap();
    namespace
}

fn socket(namespace: &Path) -> UdpSocket {
    let socket = in_namespace(namespace, || UdpSocket::bind(("::", PORT))).unwrap();
    socket.set_broadcast(true).unwrap();
    socket
}

/// Sends a datagram that contains its destination address.
fn send(socket: &UdpSocket, to: &str) {
    socket.send_to(to.as_bytes(), (to, PORT)).unwrap();
}

fn receive(socket: &UdpSocket) -> String {
    String::from_utf8(fixture::receive(socket).unwrap().0).unwrap()
}

/// Asserts that `socket` has received nothing before a datagram that the host sends to `address`.
#[track_caller]
fn assert_nothing_received(socket: &UdpSocket, address: &str) {
    UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"last", (address, PORT)).unwrap();
    assert_eq!(receive(socket), "last");
}

fn route_via(namespace: &Path, host: u8) {
    shell(namespace, &format!("ip route replace default via 10.1.0.{host}"));
    shell(namespace, &format!("ip -6 route replace default via fd00:1::{host}"));
}

pub(crate) fn next_hop_is_honored_or_packet_is_dropped() {
    const LAN: [&str; 2] = ["192.0.2.2", "2001:db8::2"];
    let outside = fixture::neighbour("up0", "192.0.2");
    fixture::run("ip", &["address", "add", "2001:db8::1/64", "dev", "up0", "nodad"]);
    shell(&outside, "ip address add 2001:db8::2/64 dev up0 nodad");
    with_engine(FirewallKind::Nftables, async |engine| {
        let gateway = container(engine, 3, &[1], true).await;
        shell(&gateway, "ip address add 203.0.113.5 dev lo; ip address add 2001:db8:5::5 dev lo");
        // A gateway that filters still sends ICMP redirects.
        shell(&gateway, FORWARD);
        shell(
            &gateway,
            "nft 'table inet t { chain c { type filter hook forward priority 0; drop; }; }'",
        );
        let lan = socket(&outside);
        for (host, is_router) in [(4, true), (5, false)] {
            let app = container(engine, host, &[1], is_router).await;
            let client = socket(&app);
            // An address without a local container, the gateway container, and its VIP.
            for next_hop in [9, 3, 8] {
                route_via(&app, next_hop);
                LAN.iter().for_each(|to| send(&client, to));
                if next_hop != 9 {
                    expect_reachable(&app, &["203.0.113.5", "2001:db8:5::5"]).await;
                    LAN.iter().for_each(|to| send(&client, to));
                }
            }
            route_via(&app, 1);
            expect_reachable(&app, &LAN).await;
            assert_nothing_received(&lan, LAN[0]);
        }
    });
}

pub(crate) fn router_connects_two_networks() {
    for kind in FIREWALLS {
        with_engine(kind, async |engine| {
            let app = container(engine, 2, &[1], true).await;
            let router = container(engine, 3, &[1, 2], true).await;
            let server = container(engine, 4, &[2], false).await;
            shell(&router, FORWARD);
            let chain = "type nat hook postrouting priority 100; oif eth1 masquerade";
            shell(&router, &format!("nft 'table inet t {{ chain c {{ {chain}; }}; }}'"));
            route_via(&app, 3);
            expect_reachable(&app, &["10.2.0.4", "fd00:2::4"]).await;
            // Without NAT, the server needs a route back.
            shell(&router, "nft flush ruleset");
            shell(
                &server,
                "ip route add 10.1.0.0/24 via 10.2.0.3; ip route add fd00:1::/64 via fd00:2::3",
            );
            expect_reachable(&server, &["10.1.0.2", "fd00:1::2"]).await;
        });
    }
}

pub(crate) fn broadcast_and_multicast_stay_in_their_network() {
    with_engine(FirewallKind::Nftables, async |engine| {
        let sender = container(engine, 2, &[1], false).await;
        let mut sockets = Vec::new();
        for (host, network, is_router) in [(3, 1, false), (4, 1, true), (5, 2, true)] {
            let socket = socket(&container(engine, host, &[network], is_router).await);
            for group in [[239, 1, 1, 1], [224, 0, 0, 251]] {
                socket.join_multicast_v4(&group.into(), &Ipv4Addr::UNSPECIFIED).unwrap();
            }
            sockets.push(socket);
        }
        expect_reachable(&sender, &["fe80::ff:fe00:3%eth0", "fe80::ff:fe00:4%eth0"]).await;
        let (client, host) = (socket(&sender), UdpSocket::bind(("::", PORT)).unwrap());
        for to in ["239.1.1.1", "224.0.0.251", "10.1.0.255", "255.255.255.255", "ff02::1"] {
            send(&client, to);
            sockets[..2].iter().for_each(|socket| assert_eq!(receive(socket), to));
        }
        assert_nothing_received(&sockets[2], "10.2.0.5");
        assert_nothing_received(&host, "127.0.0.1");

        let anchor = fixture::run("bash", &["-c", "ip -br link show type bridge | cut -d' ' -f1"]);
        fixture::run("ip", &["link", "delete", anchor.trim()]);
        expect_reachable(&sender, &["fe80::ff:fe00:3%eth0"]).await;
    });
}

pub(crate) fn floating_address_follows_latest_claim() {
    const FLOATING: [&str; 2] = ["10.1.0.100", "fd00:1::100"];
    let change = |namespace: &Path, verb: &str| {
        FLOATING
            .iter()
            .for_each(|address| shell(namespace, &format!("ip address {verb} {address} dev eth0")));
    };
    let expect_owner = async |owner: &str| {
        let device = |address: &str| {
            let route = fixture::run("ip", &["route", "get", address]);
            route.split(' ').skip_while(|word| *word != "dev").nth(1).map(str::to_owned)
        };
        until(owner, || FLOATING.map(device), |all| all.iter().all(|mac| *mac == device(owner)))
            .await;
    };
    let dir = tempfile::tempdir().unwrap();
    let (client, first, second) = fixture::block_on(async {
        let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
        engine.apply(&desired()).await.unwrap();
        let client = container(&engine, 2, &[1], false).await;
        let first = container(&engine, 3, &[1], true).await;
        change(&first, "add");
        expect_reachable(&client, &FLOATING).await;
        (client, first, container(&engine, 4, &[1], true).await)
    });
    fixture::block_on(async {
        let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
        engine.apply(&desired()).await.unwrap();
        // Neither another container's address nor an address of another network can be claimed.
        shell(
            &second,
            "for one in 10.1.0.3 10.2.0.7 203.0.113.5; do ip address add $one dev lo; done",
        );
        change(&second, "add");
        expect_owner("10.1.0.4").await;
        assert_eq!(fixture::run("ip", &["route", "show", "10.2.0.7"]), "");
        assert_nothing_received(&socket(&first), "10.1.0.3");
        route_via(&client, 100);
        expect_reachable(&client, &["203.0.113.5"]).await;
        engine.detach("4").await.unwrap();
        expect_owner("10.1.0.3").await;
        expect_reachable(&client, &FLOATING).await;
        change(&first, "del");
        expect_owner("10.1.0.99").await;
        engine.remove_all().await.unwrap();
    });
}

/// The test changes the attacker's addresses and routes to get the frames that `NET_RAW` permits.
pub(crate) fn default_container_cannot_abuse_the_switch() {
    const ROUTER_ADVERTISEMENT: [u8; 16] = [134, 0, 0, 0, 64, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    with_engine(FirewallKind::Nftables, async |engine| {
        let attacker = container(engine, 2, &[1], false).await;
        let victim = container(engine, 3, &[1, 2], false).await;
        let other_network = socket(&container(engine, 4, &[2], true).await);
        let router = container(engine, 5, &[1], true).await;
        expect_reachable(&attacker, &["fe80::ff:fe00:3%eth0", "fd00:1::3", "10.1.0.3"]).await;
        let (client, server) = (socket(&attacker), socket(&victim));
        shell(&victim, FORWARD);
        route_via(&attacker, 3);
        ["10.2.0.3", "fd00:2::3", "10.2.0.4"].iter().for_each(|to| send(&client, to));
        for mac in ["02:42:0a:02:00:04", "ff:ff:ff:ff:ff:ff"] {
            shell(&attacker, &format!("ip neighbor replace 10.1.0.3 dev eth0 lladdr {mac}"));
            ["10.2.0.3", "10.2.0.4"].iter().for_each(|to| send(&client, to));
        }
        for (from, to) in [("10.1.0.7", "10.1.0.255"), ("fd00:1::7", "ff02::1")] {
            shell(&attacker, &format!("ip address replace {from} dev eth0 nodad"));
            let from: IpAddr = from.parse().unwrap();
            let forger = in_namespace(&attacker, move || UdpSocket::bind((from, 0))).unwrap();
            forger.set_broadcast(true).unwrap();
            send(&forger, to);
        }
        let raw = crate::icmp6::raw(&attacker, ipproto::ICMPV6);
        socket2::SockRef::from(&raw).set_multicast_hops_v6(255).unwrap();
        raw.send_to(&ROUTER_ADVERTISEMENT, ("ff02::1", 0)).unwrap();
        assert!(!reaches(&router, "10.1.0.7"), "a default container holds a floating address");
        for target in [&victim, &router] {
            shell(target, "grep -q 'Icmp6InRouterAdvertisements[[:space:]]*0$' /proc/net/snmp6");
        }
        assert_nothing_received(&server, "10.1.0.3");
        assert_nothing_received(&other_network, "10.2.0.4");
    });
}
