//! Serves published ports in the proxy process.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use rustix::net::SocketType;
use rustix::net::sockopt::socket_type;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::sockets::SocketId;
use super::udp_socket::DatagramSocket;
use super::{tcp, udp};
use crate::model::session_affinity;
use crate::proxy::fd_quota::{self, FdQuota};

/// The current backends of a listening socket. The channel closes when the port is removed.
pub(super) type Targets = watch::Receiver<Arc<Backends>>;

/// A socket that a task is serving.
pub(super) type SharedSocket = Arc<dyn AsFd + Send + Sync>;

/// Published ports may use the process's file descriptor limit divided by this value.
const FD_LIMIT_DIVISOR: usize = 2;
/// Divisor that limits each port to a fraction of the descriptors not used by other ports, to
/// prevent starvation.
const PORT_SHARE_DIVISOR: usize = 2;

pub(super) type PortPermit = fd_quota::FdPermit<SocketId>;

/// A port's file descriptor quota.
#[derive(Clone)]
pub(super) struct PortQuota {
    share: Arc<FdQuota<SocketId>>,
    key: SocketId,
}

impl PortQuota {
    pub(super) fn take(&self, count: usize) -> Option<PortPermit> {
        self.share.try_acquire(self.key, count)
    }

    #[cfg(test)]
    pub(super) fn with_capacity(count: usize) -> Self {
        Self { share: Arc::new(FdQuota::new(count, 1)), key: 0 }
    }
}

/// The backends of a published port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Backends {
    pub(super) endpoints: Vec<SocketAddr>,
    pub(super) sticky: bool,
    /// Whether to send a PROXY protocol header to the backend.
    pub(super) proxy_protocol: bool,
}

impl Backends {
    /// Returns the backends in the order to try them, starting at the round-robin position or at
    /// the client's sticky backend.
    pub(super) fn order(&self, client: IpAddr, counter: usize) -> Vec<SocketAddr> {
        let mut order = self.endpoints.clone();
        let first = match self.sticky {
            true => session_affinity::choose(client, &order).unwrap_or_default(),
            false => counter.checked_rem(order.len()).unwrap_or_default(),
        };
        order.rotate_left(first);
        order
    }

    pub(super) fn contains(&self, endpoint: SocketAddr) -> bool {
        self.endpoints.contains(&endpoint)
    }
}

/// State shared by all published ports.
pub(super) struct PublishedPorts {
    targets: BTreeMap<SocketId, watch::Sender<Arc<Backends>>>,
    files: Arc<FdQuota<SocketId>>,
    draining: watch::Sender<bool>,
}

/// Waits until the proxy starts draining.
pub(super) async fn wait_for_drain(draining: &mut watch::Receiver<bool>) {
    // The sender lives as long as the process.
    let _ = draining.wait_for(|is_draining| *is_draining).await;
}

impl PublishedPorts {
    pub(super) fn new() -> Self {
        let (draining, _) = watch::channel(false);
        let files = Arc::new(FdQuota::new(
            fd_quota::raise_fd_limit() / FD_LIMIT_DIVISOR,
            PORT_SHARE_DIVISOR,
        ));
        Self { targets: BTreeMap::new(), files, draining }
    }

    /// Sets the backends that a port uses for new connections.
    pub(super) fn set_backends(&mut self, id: SocketId, backends: Backends) -> Targets {
        let targets = self.targets.entry(id).or_default();
        targets.send_replace(Arc::new(backends));
        targets.subscribe()
    }

    pub(super) fn remove(&mut self, id: SocketId) {
        self.targets.remove(&id);
    }

    /// Spawns a task that serves a port. The socket is shared rather than duplicated, so that each
    /// port needs one file descriptor.
    pub(super) fn serve(
        &self,
        id: SocketId,
        socket: OwnedFd,
        targets: Targets,
    ) -> io::Result<(SharedSocket, JoinHandle<()>)> {
        let mut draining = self.draining.subscribe();
        let files = PortQuota { share: Arc::clone(&self.files), key: id };
        if socket_type(&socket)? != SocketType::STREAM {
            let socket = Arc::new(DatagramSocket::new(socket.into())?);
            let shared: SharedSocket = socket.clone();
            return Ok((shared, tokio::spawn(udp::serve(socket, targets, files, draining))));
        }
        let listener = Arc::new(TcpListener::from_std(socket.into())?);
        let shared: SharedSocket = listener.clone();
        let task = tokio::spawn(async move {
            tokio::select! {
                () = tcp::serve(listener, targets, files) => {}
                () = wait_for_drain(&mut draining) => {}
            }
        });
        Ok((shared, task))
    }

    /// Stops accepting new clients. Existing connections continue.
    pub(super) fn drain(&self) {
        self.draining.send_replace(true);
    }

    /// Returns whether no client connections remain.
    pub(super) fn is_idle(&self) -> bool {
        self.files.is_unused()
    }
}
