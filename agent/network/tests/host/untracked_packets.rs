//! Tests for packets that belong to no connection tracked by conntrack.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;

use rustix::net::ipproto;
use shoal_network::Protocol;

use crate::fixture::{self, FIREWALLS, attach, idle, neighbour, run_in};
use crate::port_shadowing::{ATTACKER, NODE, SERVER, publishing, raw_socket};

const OUTSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const FIN: u8 = 1;
const SYN: u8 = 2;
const RST: u8 = 4;
const PSH: u8 = 8;
const ACK: u8 = 16;

/// A raw socket for TCP segments, in a namespace where the kernel's own resets are suppressed.
struct RawTcpSocket {
    socket: UdpSocket,
    from: Ipv4Addr,
    to: Ipv4Addr,
}

impl RawTcpSocket {
    fn new(host: &Path, from: Ipv4Addr, to: Ipv4Addr) -> Self {
        let quiet = "table ip quiet { chain out { type filter hook output priority 0; tcp window 0 drop; }; }";
        run_in(host, "nft", &[quiet]);
        Self { socket: raw_socket(host, ipproto::TCP), from, to }
    }

    /// Sends a TCP segment (RFC 9293, section 3.1). Both sides use initial sequence number 0.
    fn send(&self, [from, to]: [u16; 2], flags: u8) {
        let (number, next) = (u16::from(flags & SYN == 0), u16::from(flags & ACK != 0));
        let mut words = [from, to, 0, number, 0, next, 0x5000 | u16::from(flags), 9999, 0, 0];
        let ends = [self.from, self.to].map(|end| u64::from(end.to_bits()));
        let sum: u64 = words.map(u64::from).into_iter().chain(ends).chain([6, 20]).sum();
        words[8] = !((sum % 0xffff) as u16);
        self.socket.send_to(words.map(u16::to_be_bytes).as_flattened(), (self.to, 0)).unwrap();
    }
}

/// Returns the TCP flags of the next received segment.
fn receive_flags(socket: &UdpSocket) -> u8 {
    fixture::receive(socket).unwrap().0[33]
}

/// The remote server may have a matching connection with a removed container, or with the host from
/// before the rules were applied.
pub(crate) fn container_cannot_hijack_untracked_connection() {
    let outside = neighbour("up0", "192.0.2");
    for (kind, port) in FIREWALLS.into_iter().zip(40_000..) {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            let mut desired = publishing(&[33_000]);
            desired.service_mut("sip").unwrap().ports[0].protocol = Protocol::Tcp;
            desired.service_mut("sip").unwrap().endpoints[0]
                .addresses
                .insert("net".to_owned(), ATTACKER);
            engine.apply(&desired).await.unwrap();
            let attacker = idle();
            attach(&engine, "thief", &attacker, ATTACKER).await;
            let (attacker, server) = (
                RawTcpSocket::new(&attacker, ATTACKER, OUTSIDE),
                RawTcpSocket::new(&outside, OUTSIDE, NODE),
            );
            attacker.send([port, 80], ACK);
            attacker.send([port, 81], FIN | ACK);
            attacker.send([port, 82], SYN);
            assert_eq!(receive_flags(&server.socket), SYN, "{kind}");
            assert_eq!(
                receive_flags(&attacker.socket),
                RST,
                "{kind}: expected a reset so that a legitimate sender does not hang"
            );

            // A legitimate client needs the bare ACK to reset a half-open connection (RFC 9293,
            // section 3.5.1).
            server.send([82, port], PSH | ACK);
            server.send([82, port], ACK);
            assert_eq!(receive_flags(&attacker.socket), ACK, "{kind}");
            attacker.send([port, 82], RST);
            assert_eq!(receive_flags(&server.socket), RST, "{kind}");
            attacker.send([port, 82], ACK);
            attacker.send([port, 83], SYN);
            assert_eq!(receive_flags(&server.socket), SYN, "{kind}");

            // The final ACK of a handshake may also carry FIN.
            server.send([83, port], SYN | ACK);
            attacker.send([port, 83], FIN | ACK);
            assert_eq!(receive_flags(&server.socket), FIN | ACK, "{kind}");

            server.send([84, 33_000], ACK);
            assert_eq!(
                receive_flags(&server.socket),
                RST,
                "{kind}: expected a reset from the published port"
            );
            engine.detach("thief").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// Invalid packets bypass DNAT, and the proxy would forward them with the node's source address.
pub(crate) fn invalid_packets_to_published_ports_are_dropped() {
    let outside = neighbour("up0", "192.0.2");
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            let mut desired = publishing(&[80, 80]);
            desired.service_mut("sip").unwrap().ports[0].protocol = Protocol::Tcp;
            engine.apply(&desired).await.unwrap();
            attach(&engine, "server", &idle(), SERVER).await;
            let here = Path::new("/proc/thread-self/ns/net");
            let [segments, datagrams] =
                [ipproto::TCP, ipproto::UDP].map(|protocol| raw_socket(here, protocol));
            let client = RawTcpSocket::new(&outside, OUTSIDE, NODE);
            for port in [80, 81] {
                client.send([1, port.into()], SYN | FIN);
                let too_short = [0, 1, 0, port, 0, 9, 0, 0];
                raw_socket(&outside, ipproto::UDP).send_to(&too_short, (NODE, 0)).unwrap();
            }
            for socket in [segments, datagrams] {
                assert_eq!(fixture::receive(&socket).unwrap().0[23], 81, "{kind}");
            }
            engine.detach("server").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}
