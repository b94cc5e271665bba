//! Opens the sockets with which the DNS server sends queries from a container's network namespace.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::sched::{CloneFlags, setns};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};

use super::sockets::Socket;

/// Number of sockets of each kind, which limits a namespace's concurrent upstream queries.
const POOL_SIZES: [(AddressFamily, SocketType, usize); 5] = [
    (AddressFamily::INET, SocketType::DGRAM, 16),
    (AddressFamily::INET, SocketType::STREAM, 4),
    (AddressFamily::INET6, SocketType::DGRAM, 8),
    (AddressFamily::INET6, SocketType::STREAM, 2),
    // This socket looks up routes. The proxy lacks the capability to change them.
    (AddressFamily::NETLINK, SocketType::RAW, 1),
];

/// Unbound sockets in one network namespace. They keep the namespace alive.
#[derive(Clone, Default)]
pub(crate) struct NamespaceSockets(pub(super) Vec<Socket>);

impl NamespaceSockets {
    /// Opens the sockets on a temporary thread that enters `netns`.
    pub(crate) async fn open(netns: &Path) -> io::Result<Self> {
        let netns = File::open(netns)?;
        let (done, outcome) = tokio::sync::oneshot::channel();
        let work = move || drop(done.send(Self::enter_and_open(&netns)));
        std::thread::Builder::new().name("netns".to_owned()).spawn(work)?;
        outcome.await.map_err(io::Error::other)?
    }

    fn enter_and_open(netns: &File) -> io::Result<Self> {
        setns(netns, CloneFlags::CLONE_NEWNET)?;
        let mut sockets = Vec::new();
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        for (family, kind, count) in POOL_SIZES {
            for _ in 0..count {
                match socket_with(family, kind, flags, None) {
                    // The kernel has no IPv6.
                    Err(Errno::AFNOSUPPORT) => break,
                    socket => sockets.push(Socket::new(socket?)?),
                }
            }
        }
        Ok(Self(sockets))
    }
}
