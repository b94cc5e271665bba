//! Tests that a container cannot hijack traffic by sending from ports or addresses it does not own
//! (port shadowing).

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::path::Path;

use rustix::net::{AddressFamily, SocketType, ipproto};
use shoal_network::{Container, Desired, Endpoint, PortMode, Protocol, PublishedPort, Service};

use crate::fixture::{self, FIREWALLS, attach, idle, neighbour, network, run_in, until};

pub(crate) const SERVER: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);
pub(crate) const ATTACKER: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 10);
pub(crate) const NODE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
/// ICMP "destination unreachable" codes.
const PORT_UNREACHABLE: u8 = 3;
const FRAGMENTATION_NEEDED: u8 = 4;

/// Returns a desired state that publishes each UDP port to the same port on the server container.
pub(crate) fn publishing(ports: &[u16]) -> Desired {
    let port = |port: &u16| PublishedPort {
        protocol: Protocol::Udp,
        target: *port,
        published: *port,
        host_ip: None,
        mode: PortMode::Host,
        proxy_protocol: false,
        span: Default::default(),
    };
    let endpoint = Endpoint {
        task: "task".to_owned(),
        slot: 1,
        local: true,
        addresses: [("net".to_owned(), SERVER)].into(),
        default_network: None,
        ..Default::default()
    };
    let service = Service {
        id: "sip".to_owned(),
        ports: ports.iter().map(port).collect(),
        endpoints: vec![endpoint],
        ..Service::default()
    };
    let mut desired =
        Desired { services: Service::by_id([service]), ..crate::host_protection::desired() };
    let mut attacker = Container { id: "thief".to_owned(), ..desired.containers[0].clone() };
    attacker.attachments[0].address = ATTACKER;
    desired.containers.push(attacker);
    desired
}

fn socket(host: &Path, port: u16) -> UdpSocket {
    fixture::in_namespace(host, move || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap())
}

pub(crate) fn raw_socket(host: &Path, protocol: rustix::net::Protocol) -> UdpSocket {
    let open = move || rustix::net::socket(AddressFamily::INET, SocketType::RAW, Some(protocol));
    fixture::in_namespace(host, open).unwrap().into()
}

/// Sends a datagram from `port` in the container and returns the source address that the external
/// client sees.
fn observed_source(client: &UdpSocket, container: &Path, port: u16) -> SocketAddr {
    socket(container, port)
        .send_to(&[], ("192.0.2.2", client.local_addr().unwrap().port()))
        .unwrap();
    fixture::receive(client).unwrap().1
}

pub(crate) fn masquerade_avoids_published_and_reserved_ports() {
    let outside = neighbour("up0", "192.0.2");
    fs::write("/proc/sys/net/ipv4/ip_local_reserved_ports", "41641,65000-65535").unwrap();
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&publishing(&[5060, 33_000])).await.unwrap();
            engine.finish_recovery();
            let (server, attacker, client) = (idle(), idle(), socket(&outside, 0));
            attach(&engine, "server", &server, SERVER).await;
            attach(&engine, "thief", &attacker, ATTACKER).await;
            for port in [53, 5060, 33_000, 41_641, 65_100] {
                let source = observed_source(&client, &attacker, port).port();
                assert!((41_642..65_000).contains(&source), "{kind}: {port} as {source}");
            }
            assert_eq!(
                observed_source(&client, &server, 5060),
                (NODE, 5060).into(),
                "{kind}: the server should keep its published source port"
            );

            // Publish a port that another container already uses as its masqueraded source port.
            let client = socket(&outside, 0);
            assert_eq!(observed_source(&client, &attacker, 50_000).port(), 50_000, "{kind}");
            engine.apply(&publishing(&[50_000])).await.unwrap();
            let served = socket(&server, 50_000);
            served.set_nonblocking(true).unwrap();
            let send_and_receive =
                || client.send_to(&[], (NODE, 50_000)).and_then(|_| served.recv(&mut []));
            until(
                &format!("{kind}: the server receives the datagram"),
                send_and_receive,
                Result::is_ok,
            )
            .await
            .unwrap();

            // The server sends from a port before that port is published.
            assert_ne!(observed_source(&client, &server, 5061).port(), 5061, "{kind}");
            engine.apply(&publishing(&[5061])).await.unwrap();
            let source = || observed_source(&client, &server, 5061).port();
            until(&format!("{kind}: the server sends from its published port"), source, |port| {
                *port == 5061
            })
            .await;

            // GRE has no ports.
            let peer = raw_socket(&outside, ipproto::GRE);
            raw_socket(&attacker, ipproto::GRE).send_to(&[0; 4], "192.0.2.2:0").unwrap();
            observed_source(&client, &attacker, 0);
            peer.set_nonblocking(true).unwrap();
            assert!(peer.recv(&mut []).is_err(), "{kind}");
            for container in ["server", "thief"] {
                engine.detach(container).await.unwrap();
            }
            engine.remove_all().await.unwrap();
        });
    }
}

/// The kernel remaps a colliding flow to an arbitrary source port. The test forces the choice with
/// an SNAT rule.
pub(crate) fn host_flow_is_not_remapped_to_published_port() {
    let outside = neighbour("up0", "192.0.2");
    let moves = "table ip moves { chain out { type nat hook postrouting priority 99; udp sport 7001 snat to :5060; }; }";
    fixture::run("nft", &[moves]);
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&publishing(&[5060])).await.unwrap();
            let (server, client) = (idle(), socket(&outside, 0));
            attach(&engine, "server", &server, SERVER).await;
            let to = ("192.0.2.2", client.local_addr().unwrap().port());
            UdpSocket::bind((network().gateway, 0)).unwrap().send_to(&[], to).unwrap();
            let seen_as = fixture::receive(&client).unwrap().1.ip();
            assert_eq!(
                seen_as,
                network().gateway,
                "{kind}: host traffic should not be masqueraded"
            );

            let (attacker, served) =
                (UdpSocket::bind((NODE, 7001)).unwrap(), socket(&server, 5060));
            let _ = attacker.send_to(&[], to);
            for client in [client, socket(&outside, 0)] {
                client.send_to(&[], (NODE, 5060)).unwrap();
            }
            fixture::receive(&served).unwrap();
            attacker.set_nonblocking(true).unwrap();
            assert!(attacker.recv(&mut []).is_err(), "{kind}");
            engine.detach("server").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// Causes collisions by sending from one source port to both a service's VIP and its endpoint.
pub(crate) fn colliding_host_flows_use_ephemeral_ports() {
    let vip = Ipv4Addr::new(10, 64, 0, 2);
    let mut desired = publishing(&[]);
    desired.service_mut("sip").unwrap().vips.insert(network().id, vip);
    for (kind, first) in FIREWALLS.into_iter().zip([0, 100]) {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&desired).await.unwrap();
            let server = idle();
            attach(&engine, "server", &server, SERVER).await;
            let served = socket(&server, 7000);
            for number in first..first + 30 {
                for (port, order) in [(5000, [SERVER, vip]), (40_000, [vip, SERVER])] {
                    let own = UdpSocket::bind((network().gateway, port + number)).unwrap();
                    let [_, moved] = order.map(|to| {
                        own.send_to(&[], (to, 7000)).unwrap();
                        fixture::receive(&served).unwrap().1.port()
                    });
                    assert!(moved >= 32_768, "{kind}: remapped to port {moved}");
                }
            }
            engine.detach("server").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn replies_do_not_reach_next_address_owner() {
    let outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FIREWALLS[0], dir.path()).await;
        engine.apply(&publishing(&[])).await.unwrap();
        engine.finish_recovery();
        let (first, client) = (idle(), socket(&outside, 0));
        attach(&engine, "one", &first, SERVER).await;
        let source = observed_source(&client, &first, 5432);
        let mut next = publishing(&[]);
        next.containers[0].id = "next".to_owned();
        engine.apply(&next).await.unwrap();
        let host = UdpSocket::bind(source).unwrap();
        client.send_to(&[], source).unwrap();
        fixture::receive(&host).expect("the host should receive on the port again");
        engine.detach("one").await.unwrap();
        engine.remove_all().await.unwrap();
    });
}

pub(crate) fn published_port_flow_is_flushed_with_either_endpoint() {
    let outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FIREWALLS[0], dir.path()).await;
        let mut desired = publishing(&[7000]);
        engine.apply(&desired).await.unwrap();
        engine.finish_recovery();
        let (server, first) = (idle(), idle());
        attach(&engine, "one", &server, SERVER).await;
        attach(&engine, "thief", &first, ATTACKER).await;
        let (served, requester) = (socket(&server, 7000), socket(&first, 5432));
        requester.send_to(&[], (NODE, 7000)).unwrap();
        let client = fixture::receive(&served).unwrap().1;
        desired.containers[1].id = "next".to_owned();
        engine.apply(&desired).await.unwrap();
        served.send_to(&[], client).unwrap();
        // The firewall only allows such direct traffic within one network.
        assert_eq!(
            fixture::receive(&requester).unwrap().1.ip(),
            SERVER,
            "the packet should no longer match the old flow"
        );

        // Reassign the server's address to an endpoint that publishes no ports. The external client
        // must not reach it.
        let client = socket(&outside, 0);
        client.send_to(b"first", (NODE, 7000)).unwrap();
        fixture::receive(&served).unwrap();
        (desired.containers[0].id, desired.service_mut("sip").unwrap().ports) =
            ("last".to_owned(), Vec::new());
        engine.apply(&desired).await.unwrap();
        client.send_to(b"client's", (NODE, 7000)).unwrap();
        assert!(
            fixture::reaches(&outside, "192.0.2.1"),
            "the node should be reachable after the datagram was sent"
        );
        requester.send_to(b"neighbour's", (SERVER, 7000)).unwrap();
        assert_eq!(fixture::receive(&served).unwrap().0, b"neighbour's");
        for container in ["one", "thief"] {
            engine.detach(container).await.unwrap();
        }
        engine.remove_all().await.unwrap();
    });
}

/// Checksum offload could rewrite the destination port of an encapsulated packet to the overlay
/// port.
pub(crate) fn encapsulated_egress_is_dropped_on_any_port() {
    let outside = neighbour("up0", "192.0.2");
    let node = socket(&outside, 9);
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&publishing(&[])).await.unwrap();
            let attacker = idle();
            attach(&engine, "thief", &attacker, ATTACKER).await;
            let (encapsulated, other) = ([8, 0, 0, 0, 0, 9, 0x49, 0], [8, 0, 0, 0, 0, 9, 0x48, 0]);
            let sender = socket(&attacker, 0);
            for packet in [other, encapsulated, other] {
                sender.send_to(&packet, "192.0.2.2:9").unwrap();
            }
            for _ in 0..2 {
                assert_eq!(fixture::receive(&node).unwrap().0, other, "{kind}");
            }
            engine.detach("thief").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// Builds an ICMP "destination unreachable" message (RFC 792) for a datagram from `from` to `to`.
fn icmp_unreachable(code: u8, from: SocketAddrV4, to: SocketAddrV4) -> Vec<u8> {
    let mut error = vec![3, code, 0, 0, 0, 0, 2, 88, 0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0];
    error.extend([from, to].iter().flat_map(|end| end.ip().octets()));
    error.extend([from.port(), to.port(), 8, 0].iter().flat_map(|field| field.to_be_bytes()));
    let sum: u32 = error.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
    error[2..4].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
    error
}

pub(crate) fn container_sends_icmp_errors_only_for_own_flows() {
    let outside = neighbour("up0", "192.0.2");
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&publishing(&[5060])).await.unwrap();
            let server = idle();
            attach(&engine, "server", &server, SERVER).await;
            let [others, own] = [7777, 5060].map(|port| {
                let client = socket(&outside, 0);
                client.connect((NODE, port)).unwrap();
                client
            });
            let host = UdpSocket::bind((NODE, 7777)).unwrap();
            others.send(&[]).unwrap();
            let SocketAddr::V4(client) = fixture::receive(&host).unwrap().1 else { panic!("IPv6") };
            let error = icmp_unreachable(PORT_UNREACHABLE, client, SocketAddrV4::new(NODE, 7777));
            raw_socket(&server, ipproto::ICMP).send_to(&error, client).unwrap();
            // Nothing listens on the published port, so the container sends a legitimate ICMP
            // error.
            let is_refused = || own.send(&[]).is_err();
            until(
                &format!("{kind}: the ICMP error for the container's own flow arrives"),
                is_refused,
                |is| *is,
            )
            .await;
            assert!(others.take_error().unwrap().is_none(), "{kind}");
            engine.detach("server").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn container_cannot_lower_path_mtu_to_node() {
    let outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FIREWALLS[0], dir.path()).await;
        engine.apply(&publishing(&[5060])).await.unwrap();
        let (server, client) = (idle(), socket(&outside, 0));
        attach(&engine, "server", &server, SERVER).await;
        let served = socket(&server, 5060);
        client.connect((NODE, 5060)).unwrap();
        client.send(&[]).unwrap();
        let SocketAddr::V4(from) = fixture::receive(&served).unwrap().1 else { panic!("IPv6") };
        for code in [FRAGMENTATION_NEEDED, PORT_UNREACHABLE] {
            let error = icmp_unreachable(code, from, SocketAddrV4::new(SERVER, 5060));
            raw_socket(&server, ipproto::ICMP).send_to(&error, from).unwrap();
        }
        let socket_error = || client.take_error().unwrap().map(|error| error.kind());
        until("the port unreachable error arrives", socket_error, |kind| {
            *kind == Some(ErrorKind::ConnectionRefused)
        })
        .await;
        let route =
            fixture::in_namespace(&outside, || fixture::run("ip", &["route", "get", "192.0.2.1"]));
        assert!(!route.contains("mtu"), "{route}");
        engine.detach("server").await.unwrap();
        engine.remove_all().await.unwrap();
    });
}

/// The kernel accepts source address 0.0.0.0 unchecked, for DHCP. The address belongs to no
/// network, and replies to it go to the host's loopback interface.
pub(crate) fn container_cannot_send_from_unspecified_address() {
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&publishing(&[])).await.unwrap();
            let attacker = idle();
            attach(&engine, "thief", &attacker, ATTACKER).await;
            let host = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 67)).unwrap();
            let dhcp_request = "busybox udhcpc -i eth0 -n -t 1 -T 1 -s /bin/true || true";
            run_in(&attacker, "sh", &["-c", dhcp_request]);
            socket(&attacker, 0).send_to(&[], (network().gateway, 67)).unwrap();
            let first = fixture::receive(&host).unwrap().1.ip();
            assert_eq!(first, ATTACKER, "{kind}");

            // The container also cannot act as a DHCP server for a host that broadcasts on every
            // interface.
            let (server, client) = (socket(&attacker, 67), UdpSocket::bind("0.0.0.0:68").unwrap());
            let dhcp_request = format!(
                "set -- $(ip route get {ATTACKER}); busybox udhcpc -i $3 -n -t 1 -T 1 -s /bin/true || true"
            );
            fixture::run("sh", &["-c", &dhcp_request]);
            host.send_to(b"to it", (ATTACKER, 67)).unwrap();
            assert_eq!(fixture::receive(&server).unwrap().0, b"to it", "{kind}");
            for port in [68, 67] {
                server.send_to(&[], (network().gateway, port)).unwrap();
            }
            fixture::receive(&host).unwrap();
            client.set_nonblocking(true).unwrap();
            assert!(client.recv(&mut [0]).is_err(), "{kind}");
            engine.detach("thief").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn udp_flows_follow_reassigned_port() {
    let outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FIREWALLS[0], dir.path()).await;
        let mut desired = publishing(&[7000]);
        let mut second =
            Service { id: "next".to_owned(), ..Service::clone(&desired.services["sip"]) };
        second.endpoints[0].addresses.insert("net".to_owned(), ATTACKER);
        // Use a target port that differs from the published port for both services.
        desired.service_mut("sip").unwrap().ports[0].target = 7;
        second.ports.clear();
        desired.insert_service(second);
        engine.apply(&desired).await.unwrap();
        engine.finish_recovery();
        let (first, next) = (idle(), idle());
        attach(&engine, "one", &first, SERVER).await;
        attach(&engine, "thief", &next, ATTACKER).await;
        let (before, after, client) = (socket(&first, 7), socket(&next, 7), socket(&outside, 0));
        client.send_to(&[], (NODE, 7000)).unwrap();
        fixture::receive(&before).unwrap();
        desired.service_mut("next").unwrap().ports =
            std::mem::take(&mut desired.service_mut("sip").unwrap().ports);
        engine.apply(&desired).await.unwrap();
        after.set_nonblocking(true).unwrap();
        let send_and_receive =
            || client.send_to(&[], (NODE, 7000)).is_ok() && after.recv(&mut [0]).is_ok();
        until("the second service receives the datagram", send_and_receive, |received| *received)
            .await;

        // A client that sent to the port before it was published must still be forwarded by DNAT
        // with its source preserved, not through the proxy.
        client.send_to(&[], (NODE, 7001)).unwrap();
        let late = PublishedPort { published: 7001, ..desired.services["next"].ports[0].clone() };
        desired.service_mut("sip").unwrap().ports.push(late);
        engine.apply(&desired).await.unwrap();
        before.set_nonblocking(true).unwrap();
        let sender = || {
            client.send_to(&[], (NODE, 7001)).unwrap();
            before.recv_from(&mut [0]).ok().map(|(_, from)| from.port())
        };
        let own = client.local_addr().unwrap().port();
        until("the client's source port is preserved", sender, |port| *port == Some(own)).await;
        for container in ["one", "thief"] {
            engine.detach(container).await.unwrap();
        }
        engine.remove_all().await.unwrap();
    });
}

/// Otherwise an attacker who spoofs a client's SYN could connect to that client's port from the
/// node's published port.
pub(crate) fn syn_in_reply_direction_is_dropped() {
    let outside = neighbour("up0", "192.0.2");
    let send_syn = |host: &Path, port: u16, to: SocketAddrV4| {
        fixture::in_namespace(host, move || {
            let socket =
                rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
            rustix::io::ioctl_fionbio(&socket, true).unwrap();
            rustix::net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port)).unwrap();
            assert_eq!(rustix::net::connect(&socket, &to), Err(rustix::io::Errno::INPROGRESS));
            socket
        })
    };
    for (kind, port) in FIREWALLS.into_iter().zip([2049, 2050]) {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            let mut desired = publishing(&[443]);
            desired.service_mut("sip").unwrap().ports[0].protocol = Protocol::Tcp;
            engine.apply(&desired).await.unwrap();
            let server = idle();
            attach(&engine, "one", &server, SERVER).await;
            let drop_tcp = "table ip t { chain c { type filter hook input priority 0; ip protocol tcp drop; }; }";
            run_in(&server, "nft", &[drop_tcp]);
            let _client = send_syn(&outside, port, SocketAddrV4::new(NODE, 443));
            let flows = || fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
            until("the flow appears in the conntrack table", flows, |all| {
                all.contains(&format!("sport={port} "))
            })
            .await;
            let capture = raw_socket(&outside, ipproto::TCP);
            let at = |port| SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 2), port);
            let _both = (send_syn(&server, 443, at(port)), send_syn(&server, 0, at(9)));
            assert_eq!(fixture::receive(&capture).unwrap().0[22..24], [0, 9], "{kind}");
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}
