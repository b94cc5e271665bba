//! Sends upstream queries from a client's own network namespace, so that they follow its routes.
//!
//! The proxy cannot enter a namespace. It reuses a fixed set of sockets that the agent opened there.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::net::sockopt::{socket_domain, socket_error, socket_type};
use rustix::net::{AddressFamily, SocketType, connect_unspec};
use shoal_lock::Mutex;
use tokio::net::{TcpSocket, UdpSocket};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::resolvers::{matches_query, query_tcp, random_id};
use super::{egress, locked};

/// The pool of each client address that has one.
pub(crate) type PoolsByClient = HashMap<IpAddr, Arc<SocketPool>>;

/// The sockets of one network namespace. Each serves one query at a time.
pub(crate) struct SocketPool(HashMap<(AddressFamily, SocketType), IdleSockets>);

struct IdleSockets {
    sockets: Mutex<Vec<OwnedFd>>,
    available: Semaphore,
}

/// A socket in use. Dropping the lease returns it to the pool.
struct Lease<'a> {
    socket: Option<OwnedFd>,
    idle: &'a IdleSockets,
    _permit: SemaphorePermit<'a>,
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        if let Some(socket) = self.socket.take() {
            // The next user tries again and handles the error.
            let _ = reset(&socket);
            locked(&self.idle.sockets).push(socket);
        }
    }
}

/// Disconnects a socket, so that its next connection gets a new route, source address and port.
fn reset(socket: &OwnedFd) -> io::Result<()> {
    connect_unspec(socket)?;
    // Reading the pending error clears it.
    let _ = socket_error(socket)?;
    Ok(())
}

impl SocketPool {
    /// Creates a pool of unbound, nonblocking sockets.
    pub(crate) fn new(sockets: Vec<OwnedFd>) -> io::Result<Self> {
        let mut kinds = HashMap::new();
        for socket in sockets {
            let empty = || IdleSockets { sockets: Mutex::default(), available: Semaphore::new(0) };
            let kind = (socket_domain(&socket)?, socket_type(&socket)?);
            let idle = kinds.entry(kind).or_insert_with(empty);
            locked(&idle.sockets).push(socket);
            idle.available.add_permits(1);
        }
        Ok(Self(kinds))
    }

    async fn lease(&self, family: AddressFamily, kind: SocketType) -> Option<Lease<'_>> {
        let idle = self.0.get(&(family, kind))?;
        let permit = idle.available.acquire().await.ok()?;
        Some(Lease { socket: locked(&idle.sockets).pop(), idle, _permit: permit })
    }

    /// Returns whether a query to the Internet would leave the namespace through one of `gateways`,
    /// rather than through a tunnel or another container.
    pub(super) async fn has_direct_route(&self, gateways: &[Ipv4Addr]) -> bool {
        let netlink = self.lease(AddressFamily::NETLINK, SocketType::RAW).await;
        let gateway = netlink.and_then(|lease| egress::gateway(lease.socket.as_ref()?));
        if !gateway.is_some_and(|gateway| gateways.contains(&gateway)) {
            return false;
        }

        let udp = self.lease(AddressFamily::INET, SocketType::DGRAM).await;
        udp.is_some_and(|lease| lease.socket.as_ref().is_some_and(egress::may_send_query))
    }

    /// Sends `question`, a query without its ID, and waits for the response without a timeout.
    /// Returns `None` if the resolver is unreachable or the pool has no suitable sockets.
    pub(super) async fn query(
        &self,
        server: SocketAddr,
        question: &[u8],
        datagram: bool,
    ) -> Option<Vec<u8>> {
        let server = SocketAddr::new(server.ip().to_canonical(), server.port());
        let family = if server.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let kind = if datagram { SocketType::DGRAM } else { SocketType::STREAM };
        let lease = self.lease(family, kind).await?;
        let socket = lease.socket.as_ref()?.try_clone().ok()?;
        // A proxy that crashed may have left the socket connected.
        reset(&socket).ok()?;
        if datagram {
            return query_udp(socket.into(), server, question).await.ok();
        }
        let stream = TcpSocket::from_std_stream(socket.into()).connect(server).await.ok()?;
        query_tcp(stream, question).await
    }
}

async fn query_udp(
    socket: std::net::UdpSocket,
    server: SocketAddr,
    question: &[u8],
) -> io::Result<Vec<u8>> {
    let query = [&random_id().to_be_bytes(), question].concat();
    socket.connect(server)?;
    socket.send(&query)?;
    let socket = UdpSocket::from_std(socket)?;
    let mut buffer = vec![0; u16::MAX.into()];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Some(response) =
            buffer.get(..length).filter(|response| matches_query(&query, response))
        {
            return Ok(response.to_vec());
        }
    }
}
