//! The agent's copies of the listening sockets. Clients queue on them while the proxy restarts.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;

use shoal_proxy_process::{INGRESS_PROXY_ID, with_group};
use socket2::{Domain, Socket, Type};

const BACKLOG: i32 = 4096;

#[derive(Default)]
pub(super) struct Listeners(BTreeMap<u16, TcpListener>);

impl Listeners {
    pub(super) fn adopt(sockets: Vec<OwnedFd>) -> Self {
        let sockets = sockets.into_iter().map(TcpListener::from);
        Self(
            sockets.filter_map(|socket| Some((socket.local_addr().ok()?.port(), socket))).collect(),
        )
    }

    pub(super) fn get(&self, port: u16) -> Option<&TcpListener> {
        self.0.get(&port)
    }

    pub(super) fn ports(&self) -> Vec<u16> {
        self.0.keys().copied().collect()
    }

    /// Opens `ports` and closes all others. Describes the ports that cannot be opened.
    pub(super) fn bind(
        &mut self,
        ports: [u16; 2],
        owner: fn(u16) -> Option<String>,
    ) -> Vec<String> {
        let mut open = std::mem::take(&mut self.0);
        let mut errors = Vec::new();
        for port in ports {
            match open.remove(&port).map_or_else(|| listen(port), Ok) {
                Ok(socket) => drop(self.0.insert(port, socket)),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => errors.push(format!(
                    "port {port} is used by {}; stop it, or change the port with \"ctl ingress update\"",
                    owner(port).as_deref().unwrap_or("another process")
                )),
                Err(error) => errors.push(format!("cannot listen on port {port}: {error}")),
            }
        }
        errors
    }
}

/// Listens on all addresses, including IPv6 addresses if the kernel supports them.
fn listen(port: u16) -> io::Result<TcpListener> {
    let create = |domain| with_group(INGRESS_PROXY_ID, || Socket::new(domain, Type::STREAM, None));
    let (socket, address) = match create(Domain::IPV6) {
        Ok(socket) => {
            socket.set_only_v6(false)?;
            (socket, IpAddr::from(Ipv6Addr::UNSPECIFIED))
        }
        Err(_) => (create(Domain::IPV4)?, IpAddr::from(Ipv4Addr::UNSPECIFIED)),
    };
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::new(address, port).into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
