//! Aborts TCP connections of the proxy and other host processes through sock_diag(7)
//! (linux/inet_diag.h). These connections use no DNAT, so deleting their conntrack entries does not
//! close them.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::ops::Range;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_SOCK_DIAG;

use crate::kernel::netlink::{delete_entry, dump_table, request};
use crate::model::firewall::Family;

const GET: u16 = 20;
const DESTROY: u16 = 21;
const TCP: u8 = 6;
/// States in which a socket may still send data: `ESTABLISHED`, `SYN_SENT`, `FIN_WAIT1`,
/// `CLOSE_WAIT`, `LAST_ACK`, `CLOSING`.
const SENDING: u32 = 1 << 1 | 1 << 2 | 1 << 4 | 1 << 8 | 1 << 9 | 1 << 11;

/// `inet_diag_sockid`: both socket addresses and a unique cookie.
type SocketId = [u8; 48];
/// Byte range of the socket ID in `inet_diag_msg`.
const ID: Range<usize> = 4..52;
/// Offset of the peer address in the socket ID.
const PEER: usize = 20;

/// Aborts all TCP connections to `peers`. Data that was already received remains readable.
///
/// # Errors
///
/// Returns an error if the kernel lacks `CONFIG_INET_DIAG_DESTROY`.
pub(super) fn abort(peers: &BTreeSet<IpAddr>) -> io::Result<()> {
    if peers.is_empty() {
        return Ok(());
    }

    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    for family in [Family::V4, Family::V6] {
        let mut found = Vec::new();
        dump_table(&socket, &message(GET, NLM_F_DUMP, family, &[0; 48]), |frame| {
            let id = frame.payload().get(ID).and_then(|id| SocketId::try_from(id).ok());
            found.extend(
                id.filter(|id| peer(family, id).is_some_and(|address| peers.contains(&address))),
            );
        })?;
        for id in found {
            delete_entry(&socket, &message(DESTROY, NLM_F_ACK, family, &id))?;
        }
    }
    Ok(())
}

fn peer(family: Family, id: &SocketId) -> Option<IpAddr> {
    Some(match family {
        Family::V4 => IpAddr::from(*id[PEER..].first_chunk::<4>()?),
        Family::V6 => Ipv6Addr::from(*id[PEER..].first_chunk::<16>()?).to_canonical(),
    })
}

/// Builds a netlink message with an `inet_diag_req_v2` payload.
fn message(kind: u16, flags: u16, family: Family, id: &SocketId) -> Vec<u8> {
    let body = [&[family.number(), TCP, 0, 0][..], &SENDING.to_ne_bytes(), id].concat();
    request(kind, flags, &body)
}
