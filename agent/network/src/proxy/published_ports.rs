//! Serves published ports in the proxy process.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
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

/// Backends of each listening socket.
pub(super) type Targets = BTreeMap<SocketId, Arc<Backends>>;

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
    pub(super) key: SocketId,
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
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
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
    targets: watch::Sender<Targets>,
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
        let (targets, _) = watch::channel(Targets::new());
        let (draining, _) = watch::channel(false);
        let files = Arc::new(FdQuota::new(
            fd_quota::raise_fd_limit() / FD_LIMIT_DIVISOR,
            PORT_SHARE_DIVISOR,
        ));
        Self { targets, files, draining }
    }

    /// Replaces the backends used for new connections.
    pub(super) fn set_targets(&self, targets: Targets) {
        self.targets.send_replace(targets);
    }

    pub(super) fn serve(&self, id: SocketId, socket: OwnedFd) -> io::Result<JoinHandle<()>> {
        let targets = self.targets.subscribe();
        let mut draining = self.draining.subscribe();
        let files = PortQuota { share: Arc::clone(&self.files), key: id };
        if socket_type(&socket)? != SocketType::STREAM {
            let socket = DatagramSocket::new(socket.into())?;
            return Ok(tokio::spawn(udp::serve(socket, targets, files, draining)));
        }
        let listener = TcpListener::from_std(socket.into())?;
        Ok(tokio::spawn(async move {
            tokio::select! {
                () = tcp::serve(listener, targets, files) => {}
                () = wait_for_drain(&mut draining) => {}
            }
        }))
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
