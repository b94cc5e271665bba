//! Resets the TCP connections of an address (sock_diag(7)). Once the address is gone, the host
//! cannot send from it, and a client that only reads would wait forever.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use nix::libc;

use super::frame;
use crate::kernel::netlink;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
/// The TCP states `ESTABLISHED`, `FIN_WAIT1` and `CLOSE_WAIT`, in which the peer expects more.
const STATES: u32 = (1 << 1) | (1 << 4) | (1 << 8);
/// Size of `struct inet_diag_sockid`.
const ID_LEN: usize = 48;

/// Fails if the kernel lacks `CONFIG_INET_DIAG_DESTROY`.
pub(super) fn reset(address: IpAddr) -> io::Result<()> {
    reset_family(address)?;
    match address {
        // Dual-stack listeners accept IPv4 clients on IPv6 sockets.
        IpAddr::V4(v4) => reset_family(v4.to_ipv6_mapped().into()),
        IpAddr::V6(_) => Ok(()),
    }
}

fn reset_family(address: IpAddr) -> io::Result<()> {
    let family = if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    // With a socket ID, this is `struct inet_diag_req_v2`.
    let head = [[family as u8, libc::IPPROTO_TCP as u8, 0, 0], STATES.to_ne_bytes()].concat();
    let request = |kind: u16, flags: u16, id: &[u8]| {
        netlink::request(kind, flags, &[head.as_slice(), id].concat())
    };

    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    let local = frame::octets(address);
    let mut resets: Vec<Vec<u8>> = Vec::new();
    netlink::dump_table(
        &socket,
        &request(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, &[0; ID_LEN]),
        |entry| {
            // The ID follows four bytes of state, and its local address follows the two ports.
            let id = entry.payload().get(4..4 + ID_LEN).filter(|id| id[4..].starts_with(&local));
            resets.extend(id.map(|id| request(SOCK_DESTROY, NLM_F_ACK, id)));
        },
    )?;
    resets.iter().try_for_each(|reset| netlink::delete_entry(&socket, reset))
}
