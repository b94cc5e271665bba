//! The proxy's listening sockets. The agent opens them because the proxy lacks the privileges, and
//! both processes keep a copy.

mod dns_queues;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use rustix::net::sockopt::{
    ipv6_v6only, set_ip_freebind, set_ipv6_freebind, set_ipv6_v6only, set_socket_reuseaddr,
    socket_type,
};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, getsockname, listen, socket_with};
use shoal_proto::net::port::addresses_overlap;

use crate::model::DNS_PORT;
use crate::model::desired::{HostPort, Protocol, PublishedPort};

/// Listen backlog. The kernel caps it at somaxconn.
const BACKLOG: i32 = 4096;
/// Number of fallback DNS ports to try. A port that the kernel picks as free for TCP may still be
/// in use for UDP.
const MAX_PORT_ATTEMPTS: usize = 100;

/// A socket's inode number, which identifies it across processes.
pub(super) type SocketId = u64;

/// Protocol and address of a listening socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ListenAddr {
    protocol: Protocol,
    address: SocketAddr,
    /// Whether this is a dual-stack wildcard socket.
    is_dual: bool,
    /// Index among the sockets that share this address.
    queue: u8,
}

impl fmt::Display for ListenAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.protocol)
    }
}

/// A socket for the proxy. Clones share the descriptor.
#[derive(Debug, Clone)]
pub(super) struct Socket {
    id: SocketId,
    file: Arc<OwnedFd>,
}

impl Socket {
    pub(super) fn new(file: OwnedFd) -> io::Result<Self> {
        Ok(Self { id: id(&file)?, file: Arc::new(file) })
    }

    pub(super) fn id(&self) -> SocketId {
        self.id
    }
}

impl PartialEq for Socket {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for Socket {}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

pub(super) fn id(socket: impl AsFd) -> io::Result<SocketId> {
    Ok(rustix::fs::fstat(socket)?.st_ino)
}

impl ListenAddr {
    pub(super) fn new(protocol: Protocol, address: impl Into<SocketAddr>) -> Self {
        Self { protocol, address: address.into(), is_dual: false, queue: 0 }
    }

    /// Returns the keys of all DNS sockets at `address`.
    pub(super) fn for_dns(address: SocketAddr) -> impl Iterator<Item = Self> {
        let queue = move |queue| Self { queue, ..Self::new(Protocol::Udp, address) };
        (0..dns_queues::COUNT).map(queue).chain([Self::new(Protocol::Tcp, address)])
    }

    /// Returns whether the socket competes with `port`, which must be a single port.
    pub(super) fn overlaps(self, port: &PublishedPort) -> bool {
        let (protocol, number, address) = self.port();
        (protocol, number) == (port.protocol, port.published)
            && addresses_overlap(address, port.host_ip)
    }

    /// Returns the wildcard sockets that would listen on all addresses of `port`, which must be a
    /// single port.
    pub(super) fn covering(port: &PublishedPort) -> impl Iterator<Item = Self> + use<> {
        let v4 = Self::new(port.protocol, (Ipv4Addr::UNSPECIFIED, port.published));
        let v6 = Self::new(port.protocol, (Ipv6Addr::UNSPECIFIED, port.published));
        let of_family = port.host_ip.map(|ip| if ip.is_ipv4() { v4 } else { v6 });
        of_family.into_iter().chain([Self { is_dual: true, ..v6 }])
    }

    /// Returns the protocol, port and host address.
    pub(super) fn port(self) -> HostPort {
        let at = (!self.is_dual).then(|| self.address.ip());
        (self.protocol, self.address.port(), at)
    }

    fn from_socket(socket: &OwnedFd) -> io::Result<Self> {
        let protocol = match socket_type(socket)? {
            SocketType::STREAM => Protocol::Tcp,
            SocketType::DGRAM => Protocol::Udp,
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        let address = SocketAddr::try_from(getsockname(socket)?)?;
        let is_dual = address.is_ipv6() && !ipv6_v6only(socket)?;
        Ok(Self { protocol, address, is_dual, queue: 0 })
    }

    fn set_freebind(self, socket: &OwnedFd) -> rustix::io::Result<()> {
        match self.address {
            SocketAddr::V4(_) => set_ip_freebind(socket, true),
            SocketAddr::V6(_) => set_ipv6_freebind(socket, true),
        }
    }

    /// Opens a listening socket. `prepare` sets options before the socket is bound.
    fn listen(
        self,
        prepare: impl FnOnce(&OwnedFd) -> rustix::io::Result<()>,
    ) -> io::Result<Socket> {
        let family = match self.address {
            SocketAddr::V4(_) => AddressFamily::INET,
            SocketAddr::V6(_) => AddressFamily::INET6,
        };
        let is_stream = self.protocol == Protocol::Tcp;
        let kind = if is_stream { SocketType::STREAM } else { SocketType::DGRAM };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(family, kind, flags, None)?;

        if self.address.is_ipv6() {
            set_ipv6_v6only(&socket, !self.is_dual)?;
        }
        prepare(&socket)?;
        if is_stream {
            // Allow binding while connections from a previous listener still exist.
            set_socket_reuseaddr(&socket, true)?;
        }

        bind(&socket, &self.address)?;
        if is_stream {
            listen(&socket, BACKLOG)?;
        }
        Socket::new(socket)
    }
}

/// Returns whether a socket has the port at `address`, or will have it once the host gets that
/// address. Briefly binds the port.
pub(super) fn is_in_use(protocol: Protocol, address: Option<IpAddr>, port: u16) -> bool {
    // The proxy opens no SCTP sockets.
    if protocol == Protocol::Sctp {
        return false;
    }
    let bound = match address {
        Some(address) => {
            let listen_addr = ListenAddr::new(protocol, (address, port));
            listen_addr.listen(|socket| listen_addr.set_freebind(socket)).map(drop)
        }
        None => Sockets::default().listen(protocol, None, port).map(drop),
    };
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// All open listening sockets.
#[derive(Default)]
pub(super) struct Sockets {
    open: BTreeMap<ListenAddr, Socket>,
    /// Addresses whose sockets may be unused, or may differ from the published configuration.
    pub(super) unsettled: BTreeSet<ListenAddr>,
}

impl Sockets {
    /// Adopts the sockets handed over by a previous agent's proxy. Unrecognized descriptors are
    /// closed.
    pub(super) fn adopt(inherited: Vec<OwnedFd>) -> Self {
        let identify =
            |file: OwnedFd| Some((ListenAddr::from_socket(&file).ok()?, Socket::new(file).ok()?));
        let mut sockets = Self::default();
        for (mut listen_addr, socket) in inherited.into_iter().filter_map(identify) {
            // Sockets that share an address are DNS queues. Number them in order.
            while sockets.has(&listen_addr) {
                listen_addr.queue += 1;
            }
            sockets.insert(listen_addr, socket);
        }
        sockets
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&ListenAddr, &Socket)> {
        self.open.iter()
    }

    pub(super) fn has(&self, listen_addr: &ListenAddr) -> bool {
        self.open.contains_key(listen_addr)
    }

    pub(super) fn get(&self, listen_addr: &ListenAddr) -> Option<&Socket> {
        self.open.get(listen_addr)
    }

    fn insert(&mut self, listen_addr: ListenAddr, socket: Socket) {
        self.open.insert(listen_addr, socket);
        self.unsettled.insert(listen_addr);
    }

    /// Closes the unsettled sockets that `is_used` rejects. Returns whether any were closed.
    pub(super) fn retain(&mut self, is_used: impl Fn(&ListenAddr) -> bool) -> bool {
        let before = self.open.len();
        for listen_addr in self.unsettled.iter().filter(|listen_addr| !is_used(listen_addr)) {
            self.open.remove(listen_addr);
        }
        self.open.len() < before
    }

    /// Listens on `address`, or on all addresses if it is `None`. Reuses an existing socket.
    pub(super) fn listen(
        &mut self,
        protocol: Protocol,
        address: Option<IpAddr>,
        port: u16,
    ) -> io::Result<ListenAddr> {
        if let Some(address) = address {
            let listen_addr = ListenAddr::new(protocol, (address, port));
            return self.open(listen_addr, || listen_addr.listen(|_| Ok(()))).map(|()| listen_addr);
        }
        let v6 = ListenAddr::new(protocol, (Ipv6Addr::UNSPECIFIED, port));
        let dual_stack = ListenAddr { is_dual: true, ..v6 };
        match self.open(dual_stack, || dual_stack.listen(|_| Ok(()))) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(error),
            // The host has no IPv6.
            Err(_) => self.listen(protocol, Some(Ipv4Addr::UNSPECIFIED.into()), port),
            Ok(()) => Ok(dual_stack),
        }
    }

    /// Opens the DNS sockets on a gateway address, which need not be assigned yet, and returns
    /// their port. Reuses existing sockets.
    ///
    /// Falls back to another port if the default is in use. A container on the host network could
    /// otherwise intercept DNS queries by binding the port first, on a future gateway address or on
    /// the wildcard address.
    pub(super) fn listen_dns(&mut self, gateway: IpAddr) -> io::Result<u16> {
        if let Some(port) = self.dns_port(gateway) {
            return Ok(port);
        }

        match self.open_dns(gateway, DNS_PORT) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied
                ) =>
            {
                // Prefer a privileged port, which local users cannot bind. Then let the kernel
                // choose, with port 0.
                let mut others =
                    (DNS_PORT + 1..).take(MAX_PORT_ATTEMPTS).chain([0; MAX_PORT_ATTEMPTS]);
                let free = others.find_map(|port| self.open_dns(gateway, port).ok());
                free.ok_or(error)
            }
            opened => opened,
        }
    }

    /// Returns the port of the gateway's open DNS sockets, if it has any.
    fn dns_port(&self, gateway: IpAddr) -> Option<u16> {
        let first = ListenAddr::new(Protocol::Udp, (gateway, 0));
        let last =
            ListenAddr { queue: u8::MAX, ..ListenAddr::new(Protocol::Udp, (gateway, u16::MAX)) };
        let mut candidates = self.open.range(first..=last).map(|(listen_addr, _)| listen_addr);
        // Only DNS uses several sockets per address.
        candidates
            .find(|listen_addr| listen_addr.queue > 0)
            .map(|listen_addr| listen_addr.address.port())
    }

    /// Opens all DNS sockets of a gateway, or none on error. Port 0 selects a free port.
    fn open_dns(&mut self, gateway: IpAddr, port: u16) -> io::Result<u16> {
        let listen_addr = ListenAddr::new(Protocol::Tcp, (gateway, port));
        let stream = listen_addr.listen(|socket| listen_addr.set_freebind(socket))?;
        let address = SocketAddr::try_from(getsockname(&stream)?)?;
        let queues = dns_queues::open(ListenAddr::new(Protocol::Udp, address))?;
        let all = ListenAddr::for_dns(address).zip(queues.into_iter().chain([stream]));
        all.for_each(|(listen_addr, socket)| self.insert(listen_addr, socket));
        Ok(address.port())
    }

    /// Opens a socket with `listen`, unless one is already open at `listen_addr`.
    fn open(
        &mut self,
        listen_addr: ListenAddr,
        listen: impl FnOnce() -> io::Result<Socket>,
    ) -> io::Result<()> {
        if !self.has(&listen_addr) {
            self.insert(listen_addr, listen()?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    /// Returns a port that is free on all addresses.
    fn free() -> u16 {
        TcpListener::bind("[::]:0").unwrap().local_addr().unwrap().port()
    }

    #[test]
    fn listens_on_one_or_both_families() {
        let any = |v4: bool| match v4 {
            true => IpAddr::from(Ipv4Addr::UNSPECIFIED),
            false => Ipv6Addr::UNSPECIFIED.into(),
        };
        for (address, answers) in [
            (None, [true, true]),
            (Some(any(true)), [true, false]),
            (Some(any(false)), [false, true]),
        ] {
            let port = free();
            let mut sockets = Sockets::default();
            sockets.listen(Protocol::Tcp, address, port).unwrap();
            let reached = ["127.0.0.1", "::1"].map(|to| TcpStream::connect((to, port)).is_ok());
            assert_eq!(reached, answers, "open at {address:?}");
        }
    }

    /// Simulates a container on the host network that binds the port before the gateway exists.
    #[test]
    fn dns_falls_back_when_port_is_in_use() {
        if shoal_prereq::lacks_root() {
            return;
        }
        let [first, second] = [1, 2].map(|last| IpAddr::from([127, 9, 7, last]));
        let datagrams = UdpSocket::bind((first, DNS_PORT)).unwrap();
        let connections = TcpListener::bind((second, DNS_PORT)).unwrap();
        let mut sockets = Sockets::default();
        for gateway in [first, second] {
            let port = sockets.listen_dns(gateway).unwrap();
            assert!(port != DNS_PORT && port < 1024, "expected another privileged port: {port}");
            assert!(
                ListenAddr::for_dns((gateway, port).into())
                    .all(|listen_addr| sockets.has(&listen_addr))
            );
            TcpStream::connect((gateway, port)).unwrap();
        }
        // The fallback port is kept for as long as its sockets are open.
        drop((datagrams, connections));
        assert_ne!(sockets.listen_dns(first).unwrap(), DNS_PORT);
        sockets.retain(|_| false);
        assert_eq!(sockets.listen_dns(first).unwrap(), DNS_PORT);
    }

    #[test]
    fn adopted_sockets_keep_their_addresses() {
        let port = free();
        let mut sockets = Sockets::default();
        let listen_addr = sockets.listen(Protocol::Tcp, None, port).unwrap();
        let gateway = IpAddr::from([127, 9, 9, 9]);
        let dns_port = sockets.listen_dns(gateway).unwrap();
        let inherited =
            sockets.all().map(|(_, socket)| socket.as_fd().try_clone_to_owned().unwrap());
        let mut taken = Sockets::adopt(inherited.collect());
        let all = |sockets: &Sockets| -> Vec<(ListenAddr, SocketId)> {
            sockets.all().map(|(listen_addr, socket)| (*listen_addr, socket.id())).collect()
        };
        assert_eq!(all(&taken), all(&sockets));
        drop(sockets);
        assert_eq!(
            taken.listen(Protocol::Tcp, None, port).unwrap(),
            listen_addr,
            "the socket should be reused"
        );
        assert_eq!(taken.listen_dns(gateway).unwrap(), dns_port);
        taken.retain(|listen_addr| listen_addr.address.ip() == gateway);
        assert!(TcpStream::connect(("127.0.0.1", port)).is_err());
    }
}
