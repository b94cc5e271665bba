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
use super::udp_socket::Datagrams;
use super::{tcp, udp};
use crate::model::session_affinity;
use crate::proxy::fd_quota::{self, Share};

/// Backends of each listening socket.
pub(super) type Targets = BTreeMap<SocketId, Arc<Choice>>;

/// Published ports may use the process's file descriptor limit divided by this value.
const PART: usize = 2;
/// Divisor that limits each port to a fraction of the descriptors not used by other ports, to
/// prevent starvation.
const PART_OF_ONE: usize = 2;

pub(super) type Files = fd_quota::Files<SocketId>;

/// A port's file descriptor quota.
#[derive(Clone)]
pub(super) struct PortFiles {
    share: Arc<Share<SocketId>>,
    pub(super) key: SocketId,
}

impl PortFiles {
    pub(super) fn take(&self, count: usize) -> Option<Files> {
        self.share.take(self.key, count)
    }

    #[cfg(test)]
    pub(super) fn of_one(count: usize) -> Self {
        Self { share: Arc::new(Share::new(count, 1)), key: 0 }
    }
}

/// The backends of a published port.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Choice {
    pub(super) endpoints: Vec<SocketAddr>,
    pub(super) sticky: bool,
    /// Whether to send a PROXY protocol header to the backend.
    pub(super) proxy_protocol: bool,
}

impl Choice {
    /// Returns the backends in the order to try them, starting at the round-robin position or at
    /// the client's sticky backend.
    pub(super) fn order(&self, client: IpAddr, turn: usize) -> Vec<SocketAddr> {
        let mut order = self.endpoints.clone();
        let first = match self.sticky {
            true => session_affinity::choose(client, &order).unwrap_or_default(),
            false => turn.checked_rem(order.len()).unwrap_or_default(),
        };
        order.rotate_left(first);
        order
    }

    pub(super) fn contains(&self, endpoint: SocketAddr) -> bool {
        self.endpoints.contains(&endpoint)
    }
}

/// State shared by all published ports.
pub(super) struct Published {
    targets: watch::Sender<Targets>,
    files: Arc<Share<SocketId>>,
    finishing: watch::Sender<bool>,
}

/// Waits until the proxy starts draining.
pub(super) async fn told_to_finish(finishing: &mut watch::Receiver<bool>) {
    // The sender lives as long as the process.
    let _ = finishing.wait_for(|is_finishing| *is_finishing).await;
}

impl Published {
    pub(super) fn new() -> Self {
        let (targets, _) = watch::channel(Targets::new());
        let (finishing, _) = watch::channel(false);
        let files = Arc::new(Share::new(fd_quota::limit() / PART, PART_OF_ONE));
        Self { targets, files, finishing }
    }

    /// Replaces the backends used for new connections.
    pub(super) fn lead(&self, targets: Targets) {
        self.targets.send_replace(targets);
    }

    pub(super) fn serve(&self, id: SocketId, socket: OwnedFd) -> io::Result<JoinHandle<()>> {
        let targets = self.targets.subscribe();
        let mut finishing = self.finishing.subscribe();
        let files = PortFiles { share: Arc::clone(&self.files), key: id };
        if socket_type(&socket)? != SocketType::STREAM {
            let socket = Datagrams::new(socket.into())?;
            return Ok(tokio::spawn(udp::serve(socket, targets, files, finishing)));
        }
        let listener = TcpListener::from_std(socket.into())?;
        Ok(tokio::spawn(async move {
            tokio::select! {
                () = tcp::serve(listener, targets, files) => {}
                () = told_to_finish(&mut finishing) => {}
            }
        }))
    }

    /// Stops accepting new clients. Existing connections continue.
    pub(super) fn finish(&self) {
        self.finishing.send_replace(true);
    }

    /// Returns whether no client connections remain.
    pub(super) fn is_quiet(&self) -> bool {
        self.files.is_whole()
    }
}
