//! Spreads a gateway's UDP DNS queries over several sockets by source address
//! (docs/internals/dns-and-proxy.md#receive-queues), and keeps foreign sockets out of the group.
//!
//! `SO_REUSEPORT` lets any socket of the same user join the group and steer its traffic
//! (socket(7)), and a container's root is the host's root. The sockets are therefore owned by an
//! unallocated UID. A container on the host network with `SETUID` can still discover and assume
//! that UID, so the group also has two guard sockets with `SO_REUSEPORT` cleared. The kernel checks
//! a new bind against the newest socket for IPv4 and the oldest for IPv6, and the guards make that
//! check fail.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::IpTransparent;
use rustix::fs::fchown;
use rustix::net::connect;
use rustix::net::sockopt::{set_socket_recv_buffer_size_force, set_socket_reuseport};

use super::{ListenAddr, Socket};
use crate::proxy::reuseport;

/// Receive buffer size in bytes. The default holds only about 200 queries.
const RECV_BUFFER_SIZE: usize = 1 << 20;
/// Number of queues, so that a flooding client affects few others. A prime spreads consecutive and
/// evenly spaced addresses well.
const QUEUES: u8 = 17;
/// Total number of sockets, including the first and last, which are guards.
pub(super) const COUNT: u8 = QUEUES + 2;
/// The discard port, which never sends (RFC 863).
const DISCARD: u16 = 9;

/// Opens the socket group for an address.
///
/// # Errors
///
/// Returns an error if any other socket is bound there, even one that allows reuse.
pub(super) fn open(listen_addr: ListenAddr) -> io::Result<Vec<Socket>> {
    let owner = shoal_proxy_process::random_uid();
    let listen = |reuse_port: bool| {
        listen_addr.listen(|socket| {
            listen_addr.set_freebind(socket)?;
            // If the host is itself a container, this may not be permitted and the default size
            // applies.
            let _ = set_socket_recv_buffer_size_force(socket, RECV_BUFFER_SIZE);
            // The UID may likewise be unmapped.
            let _ = fchown(socket, Some(owner), None);
            set_socket_reuseport(socket, reuse_port)
        })
    };

    // Without `SO_REUSEPORT`, the first bind fails if any other socket has the address.
    let first = listen(false)?;
    // Connect before others join, or the kernel would give this socket's group index to the last
    // one.
    let first_parked = park(&first, listen_addr);
    set_socket_reuseport(&first, true)?;

    let queues = (0..QUEUES).map(|_| listen(true)).collect::<io::Result<Vec<Socket>>>()?;
    let last = listen(true)?;
    // Without steering support, each client's queries are spread over all queues.
    let _ = reuseport::steer_by_source(&first, listen_addr.address, QUEUES);

    let last_parked = park(&last, listen_addr);
    for (guard, parked) in [(&first, first_parked), (&last, last_parked)] {
        match parked {
            Ok(()) => set_socket_reuseport(guard, false)?,
            // An unconnected guard would receive all queries.
            Err(error) => {
                tracing::warn!(
                    %listen_addr,
                    %error,
                    fix = "run only trusted containers on the host network",
                    "cannot protect the DNS sockets; containers on the host network could \
                     intercept queries"
                );
            }
        }
    }
    Ok([first].into_iter().chain(queues).chain([last]).collect())
}

/// Connects a socket to the discard port so that it receives no queries.
fn park(socket: &Socket, listen_addr: ListenAddr) -> rustix::io::Result<()> {
    let host: IpAddr = match listen_addr.address {
        SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    // The gateway address may not be assigned yet, and connecting from it would fail without
    // `IP_TRANSPARENT` (ip(7)).
    let _ = setsockopt(socket, IpTransparent, &true);
    let connected = connect(socket, &SocketAddr::new(host, DISCARD));
    let _ = setsockopt(socket, IpTransparent, &false);
    connected
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use rustix::fs::fstat;
    use rustix::net::sockopt::set_socket_reuseaddr;
    use rustix::process::Uid;

    use super::*;
    use crate::model::desired::Protocol;

    /// Returns a free port on an address that only the calling test uses.
    fn gateway(last: u8) -> ListenAddr {
        let free = UdpSocket::bind(SocketAddr::from(([127, 9, 8, last], 0))).unwrap();
        ListenAddr::new(Protocol::Udp, free.local_addr().unwrap())
    }

    /// Tries to join the group as a container that can assume any UID would.
    fn intrude(listen_addr: ListenAddr, user: u32, shares_address: bool) -> io::Result<Socket> {
        listen_addr.listen(|socket| {
            let _ = fchown(socket, Some(Uid::from_raw(user)), None);
            set_socket_reuseaddr(socket, shares_address)?;
            set_socket_reuseport(socket, true)
        })
    }

    #[test]
    fn steers_queries_by_source_address() {
        let listen_addr = gateway(1);
        let all = open(listen_addr).unwrap();
        assert_eq!(all.len(), usize::from(COUNT));
        for client in 1..=QUEUES {
            for _ in 0..3 {
                let client = UdpSocket::bind(SocketAddr::from(([127, 0, 0, client], 0))).unwrap();
                client.send_to(&[7], listen_addr.address).unwrap();
            }
        }
        for queue in &all[1..=usize::from(QUEUES)] {
            let queue = UdpSocket::from(queue.file.try_clone().unwrap());
            queue.set_nonblocking(false).unwrap();
            queue.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
            let clients = [(); 3].map(|()| queue.recv_from(&mut [0]).unwrap().1.ip());
            assert_eq!(clients, [clients[0]; 3]);
        }
    }

    #[test]
    fn rejects_foreign_sockets_of_any_user() {
        let v6 = ListenAddr::new(Protocol::Udp, (Ipv6Addr::LOCALHOST, gateway(2).address.port()));
        for listen_addr in [gateway(3), v6] {
            let all = match open(listen_addr) {
                // The host has no IPv6.
                Err(_) if listen_addr == v6 => continue,
                all => all.unwrap(),
            };
            for user in [0, fstat(&all[1]).unwrap().st_uid] {
                for shares_address in [false, true] {
                    let error = intrude(listen_addr, user, shares_address).unwrap_err();
                    assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
                }
            }
        }
    }

    #[test]
    fn does_not_join_existing_socket() {
        let listen_addr = gateway(4);
        let squatter = intrude(listen_addr, 0, true).unwrap();
        assert_eq!(open(listen_addr).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        drop(squatter);
        open(listen_addr).unwrap();
    }
}
