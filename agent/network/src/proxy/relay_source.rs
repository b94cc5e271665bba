//! Selects the address from which the proxy connects to a backend.
//!
//! The host's routes select the network's gateway, which applications trust as a reverse proxy or a
//! local client. A remote client must not gain that trust, so it is relayed from the node's address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// An address that only a default route covers (RFC 5737). No packet is sent to it.
const INTERNET: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// Returns the address to bind before connecting to `backend` on behalf of `client`, or `None` to
/// let the route select it.
pub(super) fn for_client(client: SocketAddr, backend: SocketAddr) -> Option<IpAddr> {
    let client = client.ip().to_canonical();
    let is_local = client.is_loopback() || route_source(client) == Some(client);
    if is_local {
        return None;
    }
    match route_source(backend.ip())? {
        // Backends on other nodes are reached from the overlay address, which is link-local.
        IpAddr::V4(source) if !source.is_link_local() => route_source(INTERNET.into()),
        _ => None,
    }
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
