//! Tests that raw frames with spoofed addresses or checksum offsets from a container are filtered.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{self, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, sendto, setsockopt};
use nix::{libc, setsockopt_impl, sockopt_impl};
use rustix::net::{AddressFamily, SocketType, ipproto};
use shoal_network::{AttachRequest, Desired, InterfaceSettings, Network};

use crate::fixture::{self, FIREWALLS, idle, neighbour, network, reaches, run};

const OWN: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);
const NODE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);

sockopt_impl!(VnetHeader, SetOnly, libc::SOL_PACKET, libc::PACKET_VNET_HDR, bool);

/// Sends a packet with the given `EtherType` to a MAC address.
fn send(host: &Path, link: &'static str, kind: u16, packet: &[u8], to: [u8; 6]) {
    send_with_offload(host, link, (kind, packet), to, None);
}

/// Sends a raw frame. `checksum` is the packet offset at which to request checksum offload
/// (`struct virtio_net_hdr`).
fn send_with_offload(
    host: &Path,
    link: &'static str,
    (kind, packet): (u16, &[u8]),
    to: [u8; 6],
    checksum: Option<u16>,
) {
    let [low, high] = checksum.map_or(0, |at| 14 + at).to_le_bytes();
    let header = [u8::from(checksum.is_some()), 0, 0, 0, 0, 0, low, high, 0, 0];
    let frame = [&header[..], &to, &[2, 0, 0, 0, 0, 1], &kind.to_be_bytes(), packet].concat();
    fixture::in_namespace(host, move || {
        let mut own = getifaddrs().unwrap().filter(|entry| entry.interface_name == link);
        let link = own.find_map(|entry| entry.address?.as_link_addr().copied()).unwrap();
        let socket = rustix::net::socket(AddressFamily::PACKET, SocketType::RAW, None).unwrap();
        setsockopt(&socket, VnetHeader, &true).unwrap();
        sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::empty()).unwrap();
    });
}

/// Returns the MAC address of the host interface that routes to `address`.
fn host_mac_for(address: Ipv4Addr) -> [u8; 6] {
    let route = run("ip", &["route", "get", &address.to_string()]);
    let device = route.split_whitespace().skip_while(|word| *word != "dev").nth(1).unwrap();
    let mut own = getifaddrs().unwrap().filter(|entry| entry.interface_name == device);
    own.find_map(|entry| entry.address?.as_link_addr()?.addr()).unwrap()
}

/// Builds one of the two fragments of a 16-byte datagram from the neighbor to the node's port 7000.
fn fragment(is_first: bool, text: [u8; 8]) -> Vec<u8> {
    let (flags_offset, data) = match is_first {
        true => ([0x20, 0], [[0, 1, 0x1b, 0x58, 0, 24, 0, 0], text].concat()),
        false => ([0, 2], text.to_vec()),
    };
    fixture::packet(OUTSIDE, NODE, flags_offset, &data)
}

/// Builds an IPv6 packet with an unknown hop-by-hop option that triggers an ICMP error to the
/// sender (RFC 8200, section 4.2).
fn with_unknown_option(from: Ipv6Addr, to: Ipv6Addr) -> Vec<u8> {
    let options = [59, 0, 0x9e, 4, 0, 0, 0, 0];
    [&[0x60, 0, 0, 0, 0, 8, 0, 64][..], &from.octets(), &to.octets(), &options].concat()
}

/// Builds an IPv4 packet with no-op options from the container to the node.
fn with_options(data: &[u8]) -> Vec<u8> {
    let mut packet = fixture::packet(OWN, NODE, [0, 0], &[&[1, 1, 1, 0], data].concat());
    (packet[0], packet[10], packet[11]) = (0x46, 0, 0);
    let words = packet[..24].chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1]));
    let sum: u32 = words.sum();
    packet[10..12].copy_from_slice(&(!((sum + (sum >> 16)) as u16)).to_be_bytes());
    packet
}

fn counter(file: &str, name: &str) -> u32 {
    let text = std::fs::read_to_string(file).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.trim().parse().unwrap()
}

pub(crate) fn spoofed_packets_do_not_reach_host_stack() {
    let outside = neighbour("up0", "192.0.2");
    let dual = Network { subnet6: Some("fd00:64::/64".parse().unwrap()), ..network() };
    let (own, gateway) = (dual.ipv6_for(OWN).unwrap(), dual.ipv6_for(dual.gateway).unwrap());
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
            let (veth, uplink) = (host_mac_for(OWN), host_mac_for(OUTSIDE));
            let wait_for_delivery = || assert!(reaches(&container, &gateway.to_string()), "{kind}");

            let host = UdpSocket::bind((NODE, 7000)).unwrap();
            send(&container, "eth0", 0x0800, &fragment(true, *b"forged, "), veth);
            wait_for_delivery();
            send(&outside, "up0", 0x0800, &fragment(true, *b"honest, "), uplink);
            send(&outside, "up0", 0x0800, &fragment(false, *b"and more"), uplink);
            assert_eq!(fixture::receive(&host).unwrap().0, b"honest, and more", "{kind}");

            let errors = || counter("/proc/thread-self/net/snmp6", "Ip6InHdrErrors");
            let before = errors();
            for (from, seen) in [("fd00:64::77".parse().unwrap(), 0), (own, 1)] {
                send(&container, "eth0", 0x86dd, &with_unknown_option(from, gateway), veth);
                wait_for_delivery();
                assert_eq!((errors() - before).min(1), seen, "{kind}: from {from}");
            }
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn drops_forged_checksum_offload() {
    let _outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FIREWALLS[0], dir.path()).await;
        engine.apply(&crate::host_protection::desired()).await.unwrap();
        let host = UdpSocket::bind((NODE, 7000)).unwrap();
        for (is_router, first) in [(true, b"u"), (false, b"w")] {
            let container = idle();
            let settings = InterfaceSettings { is_router, ..InterfaceSettings::default() };
            let request = AttachRequest { network: network(), address: OWN, mtu: None, settings };
            engine.attach("one", &container, &[request]).await.unwrap();
            if !is_router {
                // Send packets with IP options, with and without a payload.
                let raw = crate::port_shadowing::raw_socket(
                    Path::new("/proc/thread-self/ns/net"),
                    ipproto::UDP,
                );
                for data in [&[0, 1, 0x1b, 0x58, 0, 9, 0, 0, b'o'][..], &[]] {
                    send(&container, "eth0", 0x0800, &with_options(data), host_mac_for(OWN));
                }
                let plain = fixture::packet(OWN, NODE, [0, 0], &[0, 1, 0, 9, 0, 8, 0, 0]);
                send(&container, "eth0", 0x0800, &plain, host_mac_for(OWN));
                assert_eq!(fixture::receive(&raw).unwrap().0[0], 0x45);
            }
            // Send one packet with checksum offload aimed at the destination port, then a normal
            // packet.
            for (text, checksum) in [(b'u', Some(22)), (b'w', None)] {
                let packet =
                    fixture::packet(OWN, NODE, [0, 0], &[0, 1, 0x1b, 0x58, 0, 9, 0, 0, text]);
                send_with_offload(
                    &container,
                    "eth0",
                    (0x0800, &packet),
                    host_mac_for(OWN),
                    checksum,
                );
            }
            assert_eq!(fixture::receive(&host).unwrap().0, first, "is_router: {is_router}");
            if is_router {
                fixture::receive(&host).unwrap();
            }
            engine.detach("one").await.unwrap();
        }
        engine.remove_all().await.unwrap();
    });
}

/// Packets that a container forwards have no owning socket, like packets that the kernel segments.
pub(crate) fn drops_forged_checksum_offload_in_forwarded_ipv6() {
    let _outside = neighbour("up0", "192.0.2");
    let dual = Network { subnet6: Some("fd00:64::/64".parse().unwrap()), ..network() };
    let (own, gateway) = (dual.ipv6_for(OWN).unwrap(), dual.ipv6_for(dual.gateway).unwrap());
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FIREWALLS[0], dir.path()).await;
        let desired = Desired { networks: vec![dual.clone()], ..crate::host_protection::desired() };
        engine.apply(&desired).await.unwrap();
        let (container, settings) = (idle(), InterfaceSettings::default());
        let request = AttachRequest { network: dual.clone(), address: OWN, mtu: None, settings };
        engine.attach("one", &container, &[request]).await.unwrap();
        assert!(reaches(&container, &gateway.to_string()) && reaches(&container, "192.0.2.1"));
        fixture::in_namespace(&container, || {
            for (name, value) in [
                ("ipv4/conf/all/forwarding", "1"),
                ("ipv4/conf/all/accept_local", "1"),
                ("ipv4/conf/all/rp_filter", "0"),
                ("ipv4/conf/default/rp_filter", "0"),
                ("ipv6/conf/all/forwarding", "1"),
                ("ipv6/conf/default/disable_ipv6", "0"),
            ] {
                std::fs::write(format!("/proc/sys/net/{name}"), value).unwrap();
            }
        });
        for command in [
            "link add in type veth peer name router address 02:00:00:00:00:02",
            "link set in up",
            "link set router up",
        ] {
            fixture::run_in(&container, "ip", &command.split(' ').collect::<Vec<_>>());
        }
        // The kernel detects the carrier asynchronously, and drops outgoing frames until then.
        let link = || fixture::in_namespace(&container, || run("ip", &["link", "show", "in"]));
        fixture::until("the link has a carrier", link, |link| link.contains("state UP")).await;
        let forward = |packet: (u16, Vec<u8>), checksum| {
            let router = [2, 0, 0, 0, 0, 2];
            send_with_offload(&container, "in", (packet.0, &packet.1), router, checksum);
        };
        let datagram = |text| [0, 1, 0x1b, 0x58, 0, 9, 0, 1, text];
        let four = |text| (0x0800, fixture::packet(OWN, NODE, [0, 0], &datagram(text)));
        let six = |next, options: &[u8], text| {
            let header = [0x60, 0, 0, 0, 0, 9 + options.len() as u8, next, 64];
            (
                0x86dd,
                [&header[..], &own.octets(), &gateway.octets(), options, &datagram(text)].concat(),
            )
        };
        let host = UdpSocket::bind("[::]:7000").unwrap();
        forward(four(b'4'), Some(26));
        assert_eq!(fixture::receive(&host).unwrap().0, b"4");
        forward(six(60, &[17, 0, 1, 4, 0, 0, 0, 0], b'o'), Some(48));
        forward(six(17, &[], b'p'), Some(40));
        fixture::in_namespace(&container, move || {
            UdpSocket::bind("[::]:0")?.send_to(b"6", (gateway, 7000))
        })
        .unwrap();
        assert_eq!(fixture::receive(&host).unwrap().0, b"6");
        // A TCP reset from the kernel has no socket either, and must still pass.
        let refused = TcpStream::connect_timeout(&(own, 9).into(), Duration::from_secs(20));
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::ConnectionRefused);
        engine.detach("one").await.unwrap();
        engine.remove_all().await.unwrap();
    });
}

/// A running container with NET_ADMIN can bring its end of the veth pair up as soon as it appears.
pub(crate) fn filter_is_installed_before_link_is_up() {
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FIREWALLS[0], dir.path()).await;
        engine.apply(&crate::host_protection::desired()).await.unwrap();
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let (family, kind) = (socket::AddressFamily::Netlink, socket::SockType::Raw);
        let events = socket::socket(family, kind, flags, SockProtocol::NetlinkRoute).unwrap();
        let groups = (libc::RTMGRP_LINK | libc::RTMGRP_TC).cast_unsigned();
        socket::bind(events.as_raw_fd(), &NetlinkAddr::new(0, groups)).unwrap();
        fixture::attach(&engine, "one", &idle(), OWN).await;
        let (mut message, mut order) = ([0; 8192], Vec::new());
        while socket::recv(events.as_raw_fd(), &mut message, MsgFlags::empty()).is_ok() {
            // `struct nlmsghdr`, and the flags of `struct ifinfomsg`.
            let word = |at: usize| i32::from_ne_bytes(message[at..at + 4].try_into().unwrap());
            match u16::from_ne_bytes([message[4], message[5]]) {
                libc::RTM_NEWTFILTER => order.push("filter"),
                libc::RTM_NEWLINK if word(24) & libc::IFF_UP != 0 => order.push("up"),
                _ => {}
            }
        }
        order.dedup();
        assert_eq!(order, ["filter", "up"]);
        engine.detach("one").await.unwrap();
        engine.remove_all().await.unwrap();
    });
}
