//! Connections from the agent to a port in a container's network namespace.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::net::{TcpSocket, TcpStream};

/// Connects to `port` on the IPv4 or else the IPv6 loopback address of the namespace `netns`.
pub(crate) async fn connect(netns: File, port: u16) -> io::Result<TcpStream> {
    let (ipv4, ipv6) = open_sockets(netns).await?;
    match (ipv4.connect((IpAddr::from(Ipv4Addr::LOCALHOST), port).into()).await, ipv6) {
        (Err(error), Ok(ipv6)) => {
            ipv6.connect((IpAddr::from(Ipv6Addr::LOCALHOST), port).into()).await.or(Err(error))
        }
        (result, _) => result,
    }
}

/// Connects to `address` from within the namespace `netns`.
pub(crate) async fn connect_to(netns: File, address: SocketAddr) -> io::Result<TcpStream> {
    let (ipv4, ipv6) = open_sockets(netns).await?;
    let socket = if address.is_ipv4() { ipv4 } else { ipv6? };
    socket.connect(address).await
}

/// Returns an IPv4 and an IPv6 socket in the namespace `netns`.
async fn open_sockets(netns: File) -> io::Result<(TcpSocket, io::Result<TcpSocket>)> {
    // A socket stays in the namespace that it was created in, so a temporary thread is enough.
    let open = move || -> io::Result<_> {
        move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network))?;
        Ok((TcpSocket::new_v4()?, TcpSocket::new_v6()))
    };
    let (done, opened) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name("netns".to_owned()).spawn(move || drop(done.send(open())))?;
    opened.await.map_err(io::Error::other)?
}
