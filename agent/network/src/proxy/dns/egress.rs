//! Finds out whether a client that can change its routes still reaches the Internet directly.
//!
//! The answer is not cached, because a tunnel can come up between two queries.

use std::io::IoSlice;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsRawFd, OwnedFd};

use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrIn, sendmsg};
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute};
use rustix::net::{RecvFlags, SendFlags, recv, send};

/// An address from RFC 5737 that stands for a resolver on the Internet.
const PROBE: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(203, 0, 113, 53), 53);
const MAX_REPLY_LEN: usize = 1024;

/// Returns the gateway through which the namespace of the `netlink` socket reaches the Internet.
/// Returns `None` if there is no route, or if it has no gateway, as that of a tunnel device.
pub(super) fn gateway(netlink: &OwnedFd) -> Option<Ipv4Addr> {
    let route = RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(*PROBE.ip(), 32).build();
    let mut request = NetlinkMessage::from(RouteNetlinkMessage::GetRoute(route));
    request.header.flags = NLM_F_REQUEST;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);

    // A proxy that crashed may have left a reply unread.
    let mut reply = [0; MAX_REPLY_LEN];
    while recv(netlink, &mut reply[..], RecvFlags::DONTWAIT).is_ok() {}
    // The kernel queues its reply before the call returns.
    send(netlink, &bytes, SendFlags::empty()).ok()?;
    let (length, _) = recv(netlink, &mut reply[..], RecvFlags::DONTWAIT).ok()?;

    let reply = NetlinkMessage::<RouteNetlinkMessage>::deserialize(&reply[..length]).ok()?;
    let NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewRoute(route)) = reply.payload else {
        return None;
    };
    route.attributes.into_iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(RouteAddress::Inet(gateway)) => Some(gateway),
        _ => None,
    })
}

/// Returns whether the firewall in the namespace of the `udp` socket lets a query leave. The kill
/// switch of a VPN does not. The probe is empty, and expires at the first hop.
pub(super) fn may_send_query(udp: &OwnedFd) -> bool {
    let (hop_limit, to) = ([ControlMessage::Ipv4Ttl(&1)], SockaddrIn::from(PROBE));
    sendmsg(udp.as_raw_fd(), &[IoSlice::new(&[])], &hop_limit, MsgFlags::empty(), Some(&to)).is_ok()
}
