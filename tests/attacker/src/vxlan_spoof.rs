//! Packets wrapped as the nodes wrap them for each other (VXLAN, RFC 7348), by somebody who is no node.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};

/// Of the nodes' network, and its port.
const NETWORK: u32 = 2377;
const PORT: u16 = 2377;
/// Nobody listens there: the victim counts what comes.
const CLOSED: u16 = 7;

/// Sends a datagram to a container by its node, which takes it for another node's.
pub(crate) fn wrapped(node: &str, victim: &str) -> io::Result<()> {
    let (node, victim) = (address(node)?, address(victim)?);
    let mut packet = vec![8, 0, 0, 0];
    packet.extend((NETWORK << 8).to_be_bytes());
    // The nodes' cards on that network are called by their addresses.
    for card in [node, Ipv4Addr::LOCALHOST] {
        packet.extend([2, 0x42]);
        packet.extend(card.octets());
    }
    packet.extend([8, 0]);
    let mut head = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    // Its network's first address is the sender: the victim need not answer.
    let [a, b, c, _] = victim.octets();
    head[12..16].copy_from_slice(&[a, b, c, 1]);
    head[16..].copy_from_slice(&victim.octets());
    let sum: u32 = head.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
    let sum = !((sum & 0xffff) + (sum >> 16)) as u16;
    head[10..12].copy_from_slice(&sum.to_be_bytes());
    packet.extend(head);
    for field in [CLOSED, CLOSED, 8, 0] {
        packet.extend(field.to_be_bytes());
    }
    send(SocketAddrV4::new(node, PORT), &packet)
}

/// The same datagram the plain way.
pub(crate) fn plain(victim: &str) -> io::Result<()> {
    send(SocketAddrV4::new(address(victim)?, CLOSED), &[])
}

fn send(to: SocketAddrV4, packet: &[u8]) -> io::Result<()> {
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?.send_to(packet, to).map(drop)
}

fn address(text: &str) -> io::Result<Ipv4Addr> {
    text.parse().map_err(io::Error::other)
}
