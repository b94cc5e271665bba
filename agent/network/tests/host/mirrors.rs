//! Tests the confinement of the ports of mirrored volumes. The reset from a closed port stands in
//! for DRBD's packets, because it also comes from a socket of the kernel.

use std::io::ErrorKind::{self, ConnectionRefused, TimedOut};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use shoal_network::{
    Desired, Overlay, Peer, PortHolder, PortMode, Protocol, PublishedPort, hardware_address,
};

use crate::fixture::{self, FIREWALLS, neighbour, run, until};

const NODE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const PEER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const NODE_INSIDE: Ipv4Addr = Ipv4Addr::new(169, 254, 192, 1);
const PEER_INSIDE: Ipv4Addr = Ipv4Addr::new(169, 254, 192, 2);
const THIRD_INSIDE: Ipv4Addr = Ipv4Addr::new(169, 254, 192, 3);

fn desired(mirrors: &[(u16, Option<Ipv4Addr>)]) -> Desired {
    let overlay = Overlay {
        local_addr: NODE,
        peers: [(PEER, Peer { port: 2377, is_unresponsive: false })].into(),
        routes: Default::default(),
        addresses: [(NODE, NODE_INSIDE), (PEER, PEER_INSIDE)].into(),
        mirrors: mirrors.iter().copied().collect(),
    };
    Desired { overlay: Some(overlay), ..Desired::default() }
}

/// Creates a host that is on the overlay and has no firewall.
fn peer() -> PathBuf {
    let host = neighbour("up0", "192.0.2");
    let mac = |node| hardware_address(node).map(|byte| format!("{byte:02x}")).join(":");
    let (own, other) = (mac(PEER), mac(NODE));
    let script = format!(
        "ip link add vx address {own} up type vxlan id 2377 remote {NODE} dstport 2377
         ip address add {PEER_INSIDE}/19 dev vx
         ip neighbor add {NODE_INSIDE} lladdr {other} dev vx"
    );
    fixture::shell(&host, &script);
    host
}

fn connect(to: Ipv4Addr, port: u16) -> Option<ErrorKind> {
    let connected = TcpStream::connect_timeout(&(to, port).into(), Duration::from_millis(100));
    connected.err().map(|error| error.kind())
}

pub(crate) fn mirror_port_is_left_to_the_kernels_of_the_pair() {
    let peer = peer();
    let from_peer = |port| fixture::in_namespace(&peer, move || connect(NODE_INSIDE, port));
    let is_refused = |error: &Option<ErrorKind>| *error == Some(ConnectionRefused);
    let blackholes = || run("ip", &["route", "show", "type", "blackhole"]);
    let host_firewall = "iptables -P INPUT DROP; iptables -A INPUT -p udp -j ACCEPT
        iptables -A INPUT -i lo -j ACCEPT
        iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT";
    run("sh", &["-ec", host_firewall]);
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            let mirrors = [(700, Some(PEER_INSIDE)), (701, Some(THIRD_INSIDE)), (702, None)];
            engine.apply(&desired(&mirrors)).await.unwrap();
            assert!(engine.guards_mirror(700, PEER_INSIDE), "{kind}");
            until("the peer reaches the port", || from_peer(700), is_refused).await;
            assert_eq!([701, 702].map(from_peer), [Some(TimedOut); 2], "{kind}");
            for to in [NODE_INSIDE, PEER_INSIDE] {
                until("a process reaches another port", || connect(to, 703), is_refused).await;
                assert_eq!(connect(to, 700), Some(TimedOut), "{kind}: a process reached {to}");
            }
            let squatter = TcpListener::bind((NODE_INSIDE, 700)).unwrap();
            assert_eq!(from_peer(700), Some(TimedOut), "{kind}: a process answered the peer");
            drop(squatter);

            let holder = PortHolder::Container { id: "one".to_owned(), name: "one".to_owned() };
            let ports = [PublishedPort {
                protocol: Protocol::Tcp,
                target: 80,
                published: 701,
                host_ip: None,
                mode: PortMode::Host,
                proxy_protocol: false,
                span: Default::default(),
            }];
            let error = engine.claim_ports("one", &holder, &ports).await.unwrap_err();
            assert!(error.to_string().contains("mirrored volume"), "{kind}: {error}");
            assert!(blackholes().contains("169.254.192.0/19"), "{kind}");

            engine.apply(&desired(&[])).await.unwrap();
            engine.claim_ports("one", &holder, &ports).await.unwrap();
            assert_eq!(blackholes(), "", "{kind}");
            engine.remove_all().await.unwrap();
        });
    }
}
