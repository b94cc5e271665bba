//! Packets that are part of no connection which the kernel has seen begin.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;

use rustix::net::ipproto;
use shoal_network::Protocol;

use crate::fixture::{self, FIREWALLS, attach, idle, neighbour, run_in};
use crate::port_shadowing::{NODE, SERVER, THIEF, publishing, raw};

const OUTSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const FIN: u8 = 1;
const SYN: u8 = 2;
const RST: u8 = 4;
const PSH: u8 = 8;
const ACK: u8 = 16;

/// Sends and receives segments of TCP, on a host whose kernel says nothing to them.
struct Wire {
    socket: UdpSocket,
    from: Ipv4Addr,
    to: Ipv4Addr,
}

impl Wire {
    fn new(host: &Path, from: Ipv4Addr, to: Ipv4Addr) -> Self {
        let quiet = "table ip quiet { chain out { type filter hook output priority 0; tcp window 0 drop; }; }";
        run_in(host, "nft", &[quiet]);
        Self { socket: raw(host, ipproto::TCP), from, to }
    }

    /// RFC 9293, section 3.1. Both sides begin at number 0.
    fn send(&self, [from, to]: [u16; 2], flags: u8) {
        let (number, next) = (u16::from(flags & SYN == 0), u16::from(flags & ACK != 0));
        let mut words = [from, to, 0, number, 0, next, 0x5000 | u16::from(flags), 9999, 0, 0];
        let ends = [self.from, self.to].map(|end| u64::from(end.to_bits()));
        let sum: u64 = words.map(u64::from).into_iter().chain(ends).chain([6, 20]).sum();
        words[8] = !((sum % 0xffff) as u16);
        self.socket.send_to(words.map(u16::to_be_bytes).as_flattened(), (self.to, 0)).unwrap();
    }
}

/// Those of the next segment that comes.
fn flags(socket: &UdpSocket) -> u8 {
    fixture::receive(socket).unwrap().0[33]
}

/// The server may have such a connection with the host, from before the rules, or with a container that has gone.
pub(crate) fn no_container_goes_on_with_a_connection_that_it_has_not_begun() {
    let outside = neighbour("up0", "192.0.2");
    for (kind, port) in FIREWALLS.into_iter().zip(40_000..) {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            let mut desired = publishing(&[33_000]);
            desired.services[0].ports[0].protocol = Protocol::Tcp;
            desired.services[0].endpoints[0].addresses.insert("net".to_owned(), THIEF);
            engine.apply(&desired).await.unwrap();
            let thief = idle();
            attach(&engine, "thief", &thief, THIEF).await;
            let (thief, server) =
                (Wire::new(&thief, THIEF, OUTSIDE), Wire::new(&outside, OUTSIDE, NODE));
            thief.send([port, 80], ACK);
            thief.send([port, 81], FIN | ACK);
            thief.send([port, 82], SYN);
            assert_eq!(flags(&server.socket), SYN, "{kind}");
            assert_eq!(flags(&thief.socket), RST, "{kind}: an honest one would wait");

            // An honest one needs the second, to end what is left of an old connection (RFC 9293, section 3.5.1).
            server.send([82, port], PSH | ACK);
            server.send([82, port], ACK);
            assert_eq!(flags(&thief.socket), ACK, "{kind}");
            thief.send([port, 82], RST);
            assert_eq!(flags(&server.socket), RST, "{kind}");
            thief.send([port, 82], ACK);
            thief.send([port, 83], SYN);
            assert_eq!(flags(&server.socket), SYN, "{kind}");

            // The end of a handshake may be that of the connection too.
            server.send([83, port], SYN | ACK);
            thief.send([port, 83], FIN | ACK);
            assert_eq!(flags(&server.socket), FIN | ACK, "{kind}");

            server.send([84, 33_000], ACK);
            assert_eq!(flags(&server.socket), RST, "{kind}: by a published port");
            engine.detach("thief").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// No rule leads them, and the proxy would pass them on as the node's own.
pub(crate) fn no_invalid_packet_comes_to_a_published_port_of_the_nodes() {
    let outside = neighbour("up0", "192.0.2");
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            let mut desired = publishing(&[80, 80]);
            desired.services[0].ports[0].protocol = Protocol::Tcp;
            engine.apply(&desired).await.unwrap();
            attach(&engine, "server", &idle(), SERVER).await;
            let here = Path::new("/proc/thread-self/ns/net");
            let [segments, datagrams] = [ipproto::TCP, ipproto::UDP].map(|one| raw(here, one));
            let client = Wire::new(&outside, OUTSIDE, NODE);
            for port in [80, 81] {
                client.send([1, port.into()], SYN | FIN);
                let too_short = [0, 1, 0, port, 0, 9, 0, 0];
                raw(&outside, ipproto::UDP).send_to(&too_short, (NODE, 0)).unwrap();
            }
            for socket in [segments, datagrams] {
                assert_eq!(fixture::receive(&socket).unwrap().0[23], 81, "{kind}");
            }
            engine.detach("server").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}
