//! A UDP socket that replies from the address that each request was sent to.
//!
//! A wildcard socket would otherwise use the route's source address, and the client would discard
//! the reply. The destination of each datagram comes from `IP_PKTINFO` (ip(7); RFC 3542, section
//! 4).

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::sockopt::{Ipv4PacketInfo, Ipv6RecvPacketInfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, SockaddrIn6, SockaddrStorage,
    recvmsg, sendmsg, setsockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

pub(super) struct DatagramSocket {
    socket: UdpSocket,
}

/// The local address that a datagram was sent to. `None` if the socket is bound to a specific
/// address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct LocalAddr(Option<PacketInfo>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum PacketInfo {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

impl AsFd for DatagramSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl DatagramSocket {
    pub(super) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let socket = UdpSocket::from_std(socket)?;
        match socket.local_addr()? {
            // A socket that is bound to one address replies from it anyway.
            address if !address.ip().is_unspecified() => {}
            SocketAddr::V4(_) => setsockopt(&socket, Ipv4PacketInfo, &true)?,
            SocketAddr::V6(_) => setsockopt(&socket, Ipv6RecvPacketInfo, &true)?,
        }
        Ok(Self { socket })
    }

    pub(super) async fn readable(&self) -> io::Result<()> {
        self.socket.readable().await
    }

    /// Receives a datagram and returns its length, its sender and the local address.
    pub(super) async fn receive(
        &self,
        buffer: &mut [u8],
    ) -> io::Result<(usize, SocketAddr, LocalAddr)> {
        self.socket.async_io(Interest::READABLE, || self.try_receive(buffer)).await
    }

    fn try_receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr, LocalAddr)> {
        let mut control = nix::cmsg_space!(in6_pktinfo);
        let mut parts = [IoSliceMut::new(buffer)];
        let socket = self.socket.as_raw_fd();
        let received =
            recvmsg::<SockaddrStorage>(socket, &mut parts, Some(&mut control), MsgFlags::empty())?;
        let local = received.cmsgs()?.find_map(|message| match message {
            ControlMessageOwned::Ipv4PacketInfo(info) => Some(PacketInfo::V4(info)),
            ControlMessageOwned::Ipv6PacketInfo(info) => Some(PacketInfo::V6(info)),
            _ => None,
        });
        let client = received.address.as_ref().and_then(to_socket_addr);
        let client = client.filter(|client| is_valid_source(client.ip(), local));
        let client =
            client.ok_or_else(|| io::Error::other("datagram has no valid source address"))?;
        Ok((received.bytes, client, LocalAddr(local.map(PacketInfo::to_send))))
    }

    /// Sends a datagram to `client` from the local address `local`.
    pub(super) async fn send(
        &self,
        packet: &[u8],
        client: SocketAddr,
        local: LocalAddr,
    ) -> io::Result<()> {
        let to = SockaddrStorage::from(client);
        let send = || {
            let message = local.0.as_ref().map(|local| match local {
                PacketInfo::V4(info) => ControlMessage::Ipv4PacketInfo(info),
                PacketInfo::V6(info) => ControlMessage::Ipv6PacketInfo(info),
            });
            let parts = [IoSlice::new(packet)];
            let socket = self.socket.as_raw_fd();
            Ok(sendmsg(socket, &parts, message.as_slice(), MsgFlags::empty(), Some(&to))?)
        };
        match self.socket.async_io(Interest::WRITABLE, send).await {
            // The request went to a broadcast or multicast address, which is not a valid source.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput && local.0.is_some() => {
                self.socket.send_to(packet, client).await.map(drop)
            }
            sent => sent.map(drop),
        }
    }
}

/// Rejects sources whose replies would reach the host's loopback: the unspecified address, and
/// IPv4-mapped addresses such as `::ffff:127.0.0.1` in an IPv6 packet.
fn is_valid_source(client: IpAddr, local: Option<PacketInfo>) -> bool {
    let came_by_ipv6 = match local {
        Some(PacketInfo::V6(info)) => IpAddr::from(info.ipi6_addr.s6_addr).to_canonical().is_ipv6(),
        Some(PacketInfo::V4(_)) => false,
        None => client.is_ipv6(),
    };
    let client = client.to_canonical();
    !client.is_unspecified() && client.is_ipv6() == came_by_ipv6
}

/// Converts a raw sender address to a socket address.
pub(crate) fn to_socket_addr(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4: &SockaddrIn| SocketAddr::V4((*v4).into()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6: &SockaddrIn6| SocketAddr::V6((*v6).into())))
}

impl PacketInfo {
    /// Converts received packet info for use in a reply. Routing selects the interface, except for
    /// link-local addresses.
    fn to_send(mut self) -> Self {
        match &mut self {
            Self::V4(info) => {
                info.ipi_ifindex = 0;
                info.ipi_spec_dst = info.ipi_addr;
                info.ipi_addr.s_addr = Ipv4Addr::UNSPECIFIED.into();
            }
            Self::V6(info) => {
                let is_link_local = info.ipi6_addr.s6_addr[..2] == [0xfe, 0x80];
                if !is_link_local {
                    info.ipi6_ifindex = 0;
                }
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_sources_that_reflect_to_loopback() {
        let to = |address: &str| {
            let s6_addr = address.parse::<std::net::Ipv6Addr>().unwrap().octets();
            let ipi6_addr = nix::libc::in6_addr { s6_addr };
            Some(PacketInfo::V6(in6_pktinfo { ipi6_addr, ipi6_ifindex: 0 }))
        };
        for (client, local, expected) in [
            ("192.0.2.2", None, true),
            ("::ffff:192.0.2.2", to("::ffff:192.0.2.1"), true),
            ("fd00::2", to("fd00::1"), true),
            ("0.0.0.0", None, false),
            ("::ffff:0.0.0.0", to("::ffff:255.255.255.255"), false),
            ("::", to("ff02::1"), false),
            ("::ffff:127.0.0.1", to("fd00::1"), false),
            ("::ffff:127.0.0.1", None, false),
        ] {
            assert_eq!(is_valid_source(client.parse().unwrap(), local), expected, "{client}");
        }
    }

    #[tokio::test]
    async fn replies_from_request_destination() {
        for (all, target) in [
            ("0.0.0.0", "127.0.0.7"),
            ("[::]", "127.0.0.7"),
            ("[::]", "[::1]"),
            ("127.0.0.7", "127.0.0.7"),
        ] {
            let server = std::net::UdpSocket::bind(format!("{all}:0")).unwrap();
            server.set_nonblocking(true).unwrap();
            let server = DatagramSocket::new(server).unwrap();
            let port = server.socket.local_addr().unwrap().port();
            let any = if target.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" };
            let client = UdpSocket::bind(any).await.unwrap();
            client.send_to(b"who", format!("{target}:{port}")).await.unwrap();
            let mut buffer = [0; 16];
            let (length, from, local) = server.receive(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], b"who");
            server.send(b"me", from, local).await.unwrap();
            let (_, answering) = client.recv_from(&mut buffer).await.unwrap();
            assert_eq!(answering, format!("{target}:{port}").parse().unwrap(), "bound to {all}");
        }
    }
}
