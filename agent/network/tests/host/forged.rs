//! Frames that a container makes by itself, under addresses of others.

use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::Path;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{MsgFlags, sendto, setsockopt};
use nix::{libc, setsockopt_impl, sockopt_impl};
use rustix::net::{AddressFamily, SocketType};
use shoal_network::{AttachRequest, Desired, InterfaceSettings, Network};

use crate::lab::{self, FIREWALLS, idle, neighbour, network, reaches, run};

const OWN: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);
const NODE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);

sockopt_impl!(VnetHeader, SetOnly, libc::SOL_PACKET, libc::PACKET_VNET_HDR, bool);

/// Sends a packet of an `EtherType` to a hardware address.
fn send(host: &Path, link: &'static str, kind: u16, packet: &[u8], to: [u8; 6]) {
    send_unfinished(host, link, (kind, packet), to, None);
}

/// The same; `checksum` is the place in the packet where one is still to be put (`struct virtio_net_hdr`).
fn send_unfinished(
    host: &Path,
    link: &'static str,
    (kind, packet): (u16, &[u8]),
    to: [u8; 6],
    checksum: Option<u16>,
) {
    let [low, high] = checksum.map_or(0, |at| 14 + at).to_le_bytes();
    let header = [u8::from(checksum.is_some()), 0, 0, 0, 0, 0, low, high, 0, 0];
    let frame = [&header[..], &to, &[2, 0, 0, 0, 0, 1], &kind.to_be_bytes(), packet].concat();
    lab::on(host, move || {
        let mut own = getifaddrs().unwrap().filter(|one| one.interface_name == link);
        let link = own.find_map(|one| one.address?.as_link_addr().copied()).unwrap();
        let socket = rustix::net::socket(AddressFamily::PACKET, SocketType::RAW, None).unwrap();
        setsockopt(&socket, VnetHeader, &true).unwrap();
        sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::empty()).unwrap();
    });
}

/// The hardware address of the host's end of the link that leads to an address.
fn end_towards(address: Ipv4Addr) -> [u8; 6] {
    let route = run("ip", &["route", "get", &address.to_string()]);
    let device = route.split_whitespace().skip_while(|word| *word != "dev").nth(1).unwrap();
    let mut own = getifaddrs().unwrap().filter(|one| one.interface_name == device);
    own.find_map(|one| one.address?.as_link_addr()?.addr()).unwrap()
}

/// A half of a datagram of 16 bytes from the neighbour to the node's port 7000.
fn fragment(is_first: bool, text: [u8; 8]) -> Vec<u8> {
    let (place, data) = match is_first {
        true => ([0x20, 0], [[0, 1, 0x1b, 0x58, 0, 24, 0, 0], text].concat()),
        false => ([0, 2], text.to_vec()),
    };
    lab::packet(OUTSIDE, NODE, place, &data)
}

/// With an option for each hop that nobody knows, and that its sender is to be told of (RFC 8200, section 4.2).
fn with_strange_option(from: Ipv6Addr, to: Ipv6Addr) -> Vec<u8> {
    let options = [59, 0, 0x9e, 4, 0, 0, 0, 0];
    [&[0x60, 0, 0, 0, 0, 8, 0, 64][..], &from.octets(), &to.octets(), &options].concat()
}

fn counter(file: &str, name: &str) -> u32 {
    let text = std::fs::read_to_string(file).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.trim().parse().unwrap()
}

pub(crate) fn nothing_under_another_address_gets_to_the_hosts_protocols() {
    let outside = neighbour("up0", "192.0.2");
    let dual = Network { subnet6: Some("fd00:64::/64".parse().unwrap()), ..network() };
    let (own, gateway) = (dual.second(OWN).unwrap(), dual.second(dual.gateway).unwrap());
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        lab::block_on(async {
            let engine = lab::engine(kind, dir.path()).await;
            let desired = Desired { networks: vec![dual.clone()], ..crate::guarded::desired() };
            engine.apply(&desired).await.unwrap();
            let (container, settings) = (idle(), InterfaceSettings::default());
            let request =
                AttachRequest { network: dual.clone(), address: OWN, mtu: None, settings };
            engine.attach("one", &container, &[request]).await.unwrap();
            let (veth, uplink) = (end_towards(OWN), end_towards(OUTSIDE));
            let are_in = || assert!(reaches(&container, &gateway.to_string()), "{kind}");

            let host = UdpSocket::bind((NODE, 7000)).unwrap();
            send(&container, "eth0", 0x0800, &fragment(true, *b"forged, "), veth);
            are_in();
            send(&outside, "up0", 0x0800, &fragment(true, *b"honest, "), uplink);
            send(&outside, "up0", 0x0800, &fragment(false, *b"and more"), uplink);
            assert_eq!(lab::receive(&host).unwrap().0, b"honest, and more", "{kind}");

            let errors = || counter("/proc/thread-self/net/snmp6", "Ip6InHdrErrors");
            let before = errors();
            for (from, seen) in [("fd00:64::77".parse().unwrap(), 0), (own, 1)] {
                send(&container, "eth0", 0x86dd, &with_strange_option(from, gateway), veth);
                are_in();
                assert_eq!((errors() - before).min(1), seen, "{kind}: from {from}");
            }
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn no_checksum_is_put_where_a_container_says() {
    let _outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    lab::block_on(async {
        let engine = lab::engine(FIREWALLS[0], dir.path()).await;
        engine.apply(&crate::guarded::desired()).await.unwrap();
        let host = UdpSocket::bind((NODE, 7000)).unwrap();
        for (is_router, first) in [(true, b"u"), (false, b"w")] {
            let container = idle();
            let settings = InterfaceSettings { is_router, ..InterfaceSettings::default() };
            let request = AttachRequest { network: network(), address: OWN, mtu: None, settings };
            engine.attach("one", &container, &[request]).await.unwrap();
            if !is_router {
                // With options that do nothing.
                let options = [1, 1, 1, 0];
                let data = [&options[..], &[0, 1, 0x1b, 0x58, 0, 9, 0, 0, b'o']].concat();
                let mut packet = lab::packet(OWN, NODE, [0, 0], &data);
                (packet[0], packet[10], packet[11]) = (0x46, 0, 0);
                let words =
                    packet[..24].chunks(2).map(|two| u32::from(two[0]) << 8 | u32::from(two[1]));
                let sum: u32 = words.sum();
                packet[10..12].copy_from_slice(&(!((sum + (sum >> 16)) as u16)).to_be_bytes());
                send_unfinished(&container, "eth0", (0x0800, &packet), end_towards(OWN), None);
            }
            // Unfinished at its port, and whole.
            for (text, checksum) in [(b'u', Some(22)), (b'w', None)] {
                let packet = lab::packet(OWN, NODE, [0, 0], &[0, 1, 0x1b, 0x58, 0, 9, 0, 0, text]);
                send_unfinished(&container, "eth0", (0x0800, &packet), end_towards(OWN), checksum);
            }
            assert_eq!(lab::receive(&host).unwrap().0, first, "a router: {is_router}");
            if is_router {
                lab::receive(&host).unwrap();
            }
            engine.detach("one").await.unwrap();
        }
        engine.remove_all().await.unwrap();
    });
}
