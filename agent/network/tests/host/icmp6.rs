//! Tests filtering of ICMPv6 messages (RFC 4443) that do not belong to a container's connections.

use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;

use rustix::net::{AddressFamily, Protocol, SocketType, ipproto};
use shoal_network::{AttachRequest, Desired, InterfaceSettings, Network};

use crate::fixture::{self, FIREWALLS, idle, neighbour, network, reaches};

const OWN: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);
const NODE: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
const OUTSIDE: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 2);
const ECHO: u8 = 128;
/// MLD and neighbor discovery message types, which conntrack does not track.
const LINK_LOCAL_TYPES: [u8; 8] = [130, 131, 132, 133, 134, 135, 136, 143];
const MARK: &[u8] = b"the container's.";

pub(crate) fn raw(host: &Path, protocol: Protocol) -> UdpSocket {
    let open = move || rustix::net::socket(AddressFamily::INET6, SocketType::RAW, Some(protocol));
    fixture::in_namespace(host, open).unwrap().into()
}

/// Builds a "port unreachable" error for an external datagram to the node, hidden behind an
/// Authentication Header (RFC 4302).
fn hidden_error(from: Ipv6Addr, ports: [u16; 2]) -> Vec<u8> {
    let [client, server] = ports.map(u16::to_be_bytes);
    let header = [1, 4, 0, 0, 0, 0, 0, 0, 0x60, 0, 0, 0, 0, 24, 17, 64];
    let (outside, node) = (OUTSIDE.octets(), NODE.octets());
    let mut error = [&header[..], &outside, &node, &client, &server, &[0, 24, 0, 0], MARK].concat();
    let summed = [&from.octets()[..], &outside, &[0, error.len() as u8, 0, 58], &error].concat();
    let sum: u32 = summed.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
    error[2..4].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
    [&[58, 2][..], &[0; 14], &error].concat()
}

pub(crate) fn drops_link_local_and_forged_icmpv6() {
    let outside = neighbour("up0", "192.0.2");
    fixture::run("ip", &["address", "add", &format!("{NODE}/64"), "dev", "up0", "nodad"]);
    let address = format!("{OUTSIDE}/64");
    fixture::run_in(&outside, "ip", &["address", "add", &address, "dev", "up0", "nodad"]);
    let dual = Network { subnet6: Some("fd00:64::/64".parse().unwrap()), ..network() };
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            let desired =
                Desired { networks: vec![dual.clone()], ..crate::host_protection::desired() };
            engine.apply(&desired).await.unwrap();
            let (container, settings) = (idle(), InterfaceSettings::default());
            let request =
                AttachRequest { network: dual.clone(), address: OWN, mtu: None, settings };
            engine.attach("one", &container, &[request]).await.unwrap();
            assert!(reaches(&container, &OUTSIDE.to_string()), "{kind}");
            let host = UdpSocket::bind((NODE, 7777)).unwrap();
            let client = fixture::in_namespace(&outside, || UdpSocket::bind((OUTSIDE, 0)).unwrap());
            client.send_to(&[], (NODE, 7777)).unwrap();
            let port = fixture::receive(&host).unwrap().1.port();

            let [hidden, plain] =
                [ipproto::AH, ipproto::ICMPV6].map(|protocol| raw(&outside, protocol));
            let error = hidden_error(dual.ipv6_for(OWN).unwrap(), [port, 7777]);
            raw(&container, ipproto::AH).send_to(&error, (OUTSIDE, 0)).unwrap();
            let own = raw(&container, ipproto::ICMPV6);
            for first in LINK_LOCAL_TYPES.into_iter().chain([ECHO]) {
                own.send_to(&[&[first][..], &[0; 7], MARK].concat(), (OUTSIDE, 0)).unwrap();
            }
            let mut messages = std::iter::repeat_with(|| fixture::receive(&plain).unwrap().0);
            assert_eq!(
                messages.find(|message| message.ends_with(MARK)).unwrap()[0],
                ECHO,
                "{kind}"
            );
            hidden.set_nonblocking(true).unwrap();
            assert!(
                hidden.recv(&mut [0]).is_err(),
                "{kind}: the forged ICMPv6 error was forwarded"
            );
            // Packets behind an Authentication Header must not create conntrack entries either.
            let datagram = [&[17, 2][..], &[0; 14], &[0, 1, 0x1e, 0x62, 0, 8, 0, 0]].concat();
            std::fs::write("/proc/sys/net/netfilter/nf_conntrack_checksum", "0").unwrap();
            for from in [&container, &outside] {
                raw(from, ipproto::AH).send_to(&datagram, (NODE, 0)).unwrap();
                assert!(reaches(from, &NODE.to_string()));
            }
            let flows = std::fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
            assert!(!flows.contains("dport=7778 "), "{kind}: {flows}");
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}
