//! Tells remote clients from local ones, so that only local clients reach a backend from the
//! network's gateway. See [`crate::model::relay`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use crate::model::relay;

/// Returns the TTL with which to connect on behalf of `client`, or `None` for a local client.
pub(super) fn ttl_for(client: SocketAddr) -> Option<u32> {
    let client = client.ip().to_canonical();
    let is_local = client.is_loopback() || route_source(client) == Some(client);
    (!is_local).then_some(relay::TTL)
}

/// Returns the source address of the host's packets to `destination`.
fn route_source(destination: IpAddr) -> Option<IpAddr> {
    let any = match destination {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    // Connecting a UDP socket looks up the route and sends nothing.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((destination, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
