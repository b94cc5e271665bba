//! Tests for published ports, including conflicts with host processes.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use shoal_network::{
    Desired, Endpoint, Network, PortConflict, PortHolder, PortMode, PortSpan, Protocol,
    PublishedPort, Service,
};

use crate::fixture::{self, FIREWALLS, attach, namespace, neighbour, network, run, run_in, until};

pub(crate) const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);

/// Sends `word` to each of the first `times` clients.
fn serve(listener: TcpListener, word: &str, times: usize) {
    for client in listener.incoming().take(times) {
        // The client may have disconnected.
        let _ = client.unwrap().write_all(word.as_bytes());
    }
}

fn fetch(from: &Path, port: u16) -> String {
    let mut client = Command::new("nsenter");
    client.arg(format!("--net={}", from.display()));
    stdout_of(client.args(["busybox", "nc", "-w", "1", "192.0.2.1", &port.to_string()]))
}

fn fetch_via_loopback(port: u16) -> String {
    stdout_of(Command::new("busybox").args(["nc", "-w", "1", "127.0.0.1", &port.to_string()]))
}

fn stdout_of(client: &mut Command) -> String {
    String::from_utf8(client.stdin(Stdio::null()).output().unwrap().stdout).unwrap()
}

pub(crate) fn published(port: u16) -> PublishedPort {
    PublishedPort {
        protocol: Protocol::Tcp,
        target: 80,
        published: port,
        host_ip: None,
        mode: PortMode::Ingress,
        proxy_protocol: false,
        span: Default::default(),
    }
}

fn web() -> PortHolder {
    PortHolder::Service { id: "web".to_owned(), name: "web".to_owned() }
}

/// Returns a desired state with one service that publishes `ports` and has a local task.
pub(crate) fn desired(ports: Vec<PublishedPort>) -> Desired {
    let endpoint = Endpoint {
        task: "task".to_owned(),
        slot: 1,
        local: true,
        addresses: [("net".to_owned(), ADDRESS)].into(),
        default_network: None,
        ..Default::default()
    };
    let service = Service {
        id: "web".to_owned(),
        name: "web".to_owned(),
        short_name: "web".to_owned(),
        ports,
        endpoints: vec![endpoint],
        ..Service::default()
    };
    Desired { networks: vec![network()], services: Service::by_id([service]), ..Desired::default() }
}

pub(crate) fn host_process_keeps_its_bound_port() {
    let outside = neighbour("up0", "192.0.2");
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        let everywhere = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 8080)).unwrap();
        let _inside = TcpListener::bind((Ipv4Addr::LOCALHOST, 8081)).unwrap();
        let program = thread::spawn(|| serve(everywhere, "program", 2));
        let container = namespace(|| {
            serve(TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)).unwrap(), "container", usize::MAX);
        });
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            let desired = desired(vec![published(8080), published(8081)]);
            engine.apply(&desired).await.unwrap();
            attach(&engine, "one", &container, ADDRESS).await;
            assert_eq!(fetch(&outside, 8080), "program", "{kind}");
            assert_eq!(
                fetch(&outside, 8081),
                "container",
                "{kind}: the host process only bound loopback"
            );
            let conflicts: Vec<PortConflict> = engine.port_conflicts().borrow().clone();
            let conflicts: Vec<(u16, bool)> =
                conflicts.iter().map(|conflict| (conflict.port, conflict.loopback)).collect();
            assert_eq!(conflicts, [(8080, false), (8081, true)], "{kind}");
            // The host listener closes after this client.
            assert_eq!(fetch(&outside, 8080), "program", "{kind}");
            let response = || fetch(&outside, 8080);
            until(
                &format!("{kind}: the released port forwards to the container"),
                response,
                |response| response == "container",
            )
            .await;
            let taken = || engine.port_conflicts().borrow().len();
            until(&format!("{kind}: only the loopback conflict remains"), taken, |count| {
                *count == 1
            })
            .await;
            let mut contested = desired.clone();
            let ports = vec![published(8080)];
            contested.insert_service(Service { id: "a".to_owned(), ports, ..Service::default() });
            engine.apply(&contested).await.unwrap();
            assert_eq!(response(), "container", "{kind}: a service with a lower ID took the port");
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
        program.join().unwrap();
    }
}

/// The desired state only requests a port, whatever was forwarded or claimed before.
pub(crate) fn desired_state_cannot_take_a_held_port() {
    let outside = neighbour("up0", "192.0.2");
    let serve_at = |address: &str| {
        let listener = TcpListener::bind(address).unwrap();
        thread::spawn(|| serve(listener, "holder", usize::MAX));
    };
    ["[::]:9001", "192.0.2.1:9002"].into_iter().for_each(serve_at);
    let container = || {
        namespace(|| {
            serve(TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)).unwrap(), "container", usize::MAX);
        })
    };
    for kind in FIREWALLS {
        let (dir, container) = (tempfile::tempdir().unwrap(), container());
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            let host = |number| PublishedPort { mode: PortMode::Host, ..published(number) };
            // Nothing listens on these two ports.
            engine.reserve_port("API", &host(9003)).await;
            engine.apply(&desired(Vec::new())).await.unwrap();
            let other = PortHolder::Service { id: "other".into(), name: "other".into() };
            engine.claim_ports("starting", &other, &[host(9004)]).await.unwrap();
            attach(&engine, "task", &container, ADDRESS).await;
            for mode in [PortMode::Host, PortMode::Ingress] {
                for address in ["127.0.0.1", "192.0.2.1", "0.0.0.0", ""] {
                    for extra in [5, 500] {
                        let span = PortSpan { extra, single_target: true };
                        let host_ip = address.parse().ok();
                        let port = PublishedPort { mode, host_ip, span, ..published(9000) };
                        engine.apply(&desired(vec![port])).await.unwrap();
                        let free = if address == "127.0.0.1" { "" } else { "container" };
                        assert_eq!(
                            [9000, 9001, 9002, 9003, 9004].map(|port| fetch(&outside, port)),
                            [free, "holder", "holder", "", ""],
                            "{kind}, {mode:?}, {address}, {extra}"
                        );
                    }
                }
            }
            // The service's own socket must not hide the host process on the wider address.
            let narrow = PublishedPort { host_ip: "127.0.0.1".parse().ok(), ..host(9002) };
            engine.apply(&desired(vec![narrow])).await.unwrap();
            let refused = engine.claim_ports("next", &web(), &[host(9002)]).await.unwrap_err();
            assert!(refused.to_string().contains("at 192.0.2.1:9002"), "{kind}: {refused}");
            // The host gets an address after the port was published on it.
            let floating = PublishedPort { host_ip: "192.0.2.7".parse().ok(), ..published(9001) };
            assert!(engine.apply(&desired(vec![floating])).await.unwrap().ports.is_empty());
            run("ip", &["address", "add", "192.0.2.7/24", "dev", "up0"]);
            let connect = || TcpStream::connect("192.0.2.7:9001").unwrap();
            let response = io::read_to_string(fixture::in_namespace(&outside, connect));
            assert_eq!(response.unwrap(), "holder", "{kind}");
            run("ip", &["address", "del", "192.0.2.7/24", "dev", "up0"]);
            engine.detach("task").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn rebound_port_is_reachable_immediately() {
    let loopback = Some(IpAddr::from(Ipv4Addr::LOCALHOST));
    let all_of_ipv4 = Some(IpAddr::from(Ipv4Addr::UNSPECIFIED));
    let port = |mode, host_ip| PublishedPort { mode, host_ip, ..published(8080) };
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        let container = namespace(|| {
            serve(TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)).unwrap(), "container", usize::MAX);
        });
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&desired(Vec::new())).await.unwrap();
            attach(&engine, "task", &container, ADDRESS).await;
            for mode in [PortMode::Ingress, PortMode::Host] {
                // The task claims the port before it starts, and keeps running while its service's
                // ports change.
                engine.claim_ports("task", &web(), &[port(mode, None)]).await.unwrap();
                for host_ip in [None, loopback, None, all_of_ipv4, loopback] {
                    let moved = port(mode, host_ip);
                    // A second task is about to start.
                    engine.claim_ports("next", &web(), std::slice::from_ref(&moved)).await.unwrap();
                    let report = engine.apply(&desired(vec![moved])).await.unwrap();
                    assert!(report.ports.is_empty(), "{kind}, {mode:?}, {host_ip:?}: {report:?}");
                    engine.release_ports("next").await;
                    assert_eq!(
                        fetch_via_loopback(8080),
                        "container",
                        "{kind}, {mode:?}, {host_ip:?}"
                    );
                }
                engine.apply(&desired(Vec::new())).await.unwrap();
                // A firewall command that is just starting has a copy of the socket until its exec.
                let bind = || TcpListener::bind((Ipv4Addr::UNSPECIFIED, 8080)).map(drop);
                until("the port is released", bind, Result::is_ok).await.unwrap();
                engine.release_ports("task").await;
            }
            // A standalone container claims the port on one address and then exits.
            let single = PortHolder::Container { id: "single".into(), name: "single".into() };
            engine.claim_ports("single", &single, &[port(PortMode::Host, loopback)]).await.unwrap();
            let everywhere = desired(vec![port(PortMode::Ingress, None)]);
            assert_eq!(engine.apply(&everywhere).await.unwrap().ports.len(), 1);
            engine.release_ports("single").await;
            assert_eq!(fetch_via_loopback(8080), "container", "{kind}");
            engine.detach("task").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// Opens a TCP connection, or sends a UDP datagram and waits for a reply.
fn probe(protocol: Protocol, to: SocketAddr) -> io::Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(2);
    if protocol == Protocol::Tcp {
        return TcpStream::connect_timeout(&to, TIMEOUT).map(drop);
    }
    let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(to)?;
    socket.send(b"who")?;
    socket.recv(&mut [0; 8]).map(drop)
}

/// Probes `port` on every address and protocol, and lists the probes that were not refused.
fn unrefused_probes(outside: &Path, port: u16) -> Vec<String> {
    let own = Path::new("/proc/self/ns/net");
    let targets = [
        (outside, "192.0.2.1"),
        (outside, "2001:db8::1"),
        (own, "192.0.2.1"),
        (own, "127.0.0.1"),
        (own, "2001:db8::1"),
        (own, "::1"),
    ];
    let mut open = Vec::new();
    for (from, address) in targets {
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let to = SocketAddr::new(address.parse().unwrap(), port);
            let response = fixture::in_namespace(from, move || probe(protocol, to));
            if !matches!(&response, Err(error) if error.kind() == io::ErrorKind::ConnectionRefused)
            {
                open.push(format!("{to}/{protocol} from {}: {response:?}", from.display()));
            }
        }
    }
    open
}

pub(crate) fn port_without_endpoints_refuses_connections() {
    let outside = neighbour("up0", "192.0.2");
    run("ip", &["address", "add", "2001:db8::1/64", "dev", "up0", "nodad"]);
    run_in(&outside, "ip", &["address", "add", "2001:db8::2/64", "dev", "up0", "nodad"]);
    // Disable ICMP rate limits because the probes are sent back to back.
    for limit in ["ipv4/icmp_ratelimit", "ipv6/icmp/ratelimit"] {
        fs::write(Path::new("/proc/sys/net").join(limit), "0").unwrap();
    }
    // Simulate a host firewall with a default drop policy.
    run("iptables", &["-A", "INPUT", "-i", "lo", "-j", "ACCEPT"]);
    run("iptables", &["-P", "INPUT", "DROP"]);
    let both =
        |port: PublishedPort| [port.clone(), PublishedPort { protocol: Protocol::Udp, ..port }];
    let six = Network { subnet6: Some("fd00:64::/64".parse().unwrap()), ..network() };
    let networks = [network(), six];
    let with_each = |kind| networks.clone().map(|network| (kind, network));
    for (kind, network) in FIREWALLS.into_iter().flat_map(with_each) {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            let mut desired = desired(both(published(8080)).into());
            desired.networks = vec![network];
            desired.service_mut("web").unwrap().endpoints.clear();
            // A container that is about to start claims a port.
            let next = both(PublishedPort { mode: PortMode::Host, ..published(9090) });
            engine.claim_ports("next", &web(), &next).await.unwrap();
            engine.apply(&desired).await.unwrap();
            for port in [8080, 9090] {
                assert_eq!(unrefused_probes(&outside, port), Vec::<String>::new(), "{kind}");
            }
            // The container never starts, and a host process binds the port.
            engine.release_ports("next").await;
            let program = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 9090)).unwrap();
            TcpStream::connect((Ipv4Addr::LOCALHOST, 9090)).unwrap();
            drop(program);
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn established_connection_survives_endpoint_removal() {
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        let container = namespace(|| {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)).unwrap();
            let (client, _) = listener.accept().unwrap();
            io::copy(&mut &client, &mut &client).unwrap();
        });
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            let mut desired = desired(vec![published(8080)]);
            engine.apply(&desired).await.unwrap();
            attach(&engine, "task", &container, ADDRESS).await;
            let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, 8080)).unwrap();
            let mut assert_echo = |word: &[u8; 4]| {
                let mut response = [0; 4];
                client.write_all(word).and_then(|()| client.read_exact(&mut response)).unwrap();
                assert_eq!(&response, word, "{kind}");
            };
            assert_echo(b"one ");
            desired.service_mut("web").unwrap().endpoints.clear();
            engine.apply(&desired).await.unwrap();
            assert_echo(b"more");
            let error = TcpStream::connect((Ipv4Addr::LOCALHOST, 8080)).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused, "{kind}");
            engine.detach("task").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// Connects to `to` from namespace `from` and returns the client and server streams.
fn connect(from: &Path, to: &'static str, listener: &TcpListener) -> (TcpStream, TcpStream) {
    let client = fixture::in_namespace(from, move || TcpStream::connect(to).unwrap());
    client.set_nonblocking(true).unwrap();
    (client, listener.accept().unwrap().0)
}

fn is_closed(mut client: &TcpStream) -> bool {
    client
        .read(&mut [0])
        .map_or_else(|error| error.kind() != io::ErrorKind::WouldBlock, |read| read == 0)
}

fn with_container(ports: &[u16]) -> Desired {
    let services = desired(ports.iter().copied().map(published).collect()).services;
    Desired { services, ..crate::host_protection::desired() }
}

pub(crate) fn host_connections_close_on_container_removal() {
    for kind in FIREWALLS {
        let (dir, container) = (tempfile::tempdir().unwrap(), fixture::idle());
        let listener =
            fixture::in_namespace(&container, || TcpListener::bind("0.0.0.0:80").unwrap());
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&with_container(&[8080])).await.unwrap();
            engine.finish_recovery();
            attach(&engine, "task", &container, ADDRESS).await;
            let addresses = ["127.0.0.1:8080", "10.64.0.9:80", "[::ffff:10.64.0.9]:80"];
            let open = addresses.map(|to| connect(Path::new("/proc/self/ns/net"), to, &listener));
            engine.detach("task").await.unwrap();
            engine
                .apply(&Desired { networks: vec![network()], ..Desired::default() })
                .await
                .unwrap();
            for (client, _) in &open {
                until("the connection is closed", || is_closed(client), |is| *is).await;
            }
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn connections_close_when_port_is_unpublished() {
    let outside = neighbour("up0", "192.0.2");
    for kind in FIREWALLS {
        let (dir, container) = (tempfile::tempdir().unwrap(), fixture::idle());
        let listener =
            fixture::in_namespace(&container, || TcpListener::bind("0.0.0.0:80").unwrap());
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&with_container(&[8080, 9090])).await.unwrap();
            engine.finish_recovery();
            attach(&engine, "task", &container, ADDRESS).await;
            let (lost, _server) = connect(&outside, "192.0.2.1:8080", &listener);
            let (mut kept, mut server) = connect(&outside, "192.0.2.1:9090", &listener);
            engine.apply(&with_container(&[9090])).await.unwrap();
            until("the connection is closed", || (&lost).write(b"a").is_err(), |is| *is).await;
            kept.write_all(b"a").and_then(|()| server.read_exact(&mut [0])).unwrap();
            engine.detach("task").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// The service does not change, so only the new address can cause the bind.
pub(crate) fn port_opens_once_the_host_has_its_address() {
    let (dir, address) = (tempfile::tempdir().unwrap(), IpAddr::from([192, 0, 2, 7]));
    fixture::block_on(async {
        let engine = fixture::engine(FIREWALLS[0], dir.path()).await;
        let desired = desired(vec![PublishedPort { host_ip: Some(address), ..published(8080) }]);
        engine.apply(&desired).await.unwrap();
        run("ip", &["address", "add", "192.0.2.7/32", "dev", "lo"]);
        engine.apply(&desired).await.unwrap();
        let bound = TcpListener::bind((address, 8080));
        engine.remove_all().await.unwrap();
        assert_eq!(bound.unwrap_err().kind(), io::ErrorKind::AddrInUse);
    });
}
