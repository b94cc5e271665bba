//! Observes the other end of a Unix socket without reading or writing.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;

/// A second, edge-triggered epoll registration of a connection.
pub(crate) struct Peer(AsyncFd<OwnedFd>);

impl Peer {
    pub(super) fn new(stream: &UnixStream) -> io::Result<Self> {
        AsyncFd::with_interest(stream.as_fd().try_clone_to_owned()?, Interest::WRITABLE).map(Self)
    }

    /// Waits until the socket is reported writable, which happens once after [`Self::new`] and then
    /// whenever the client has read a write completely. Returns whether the client is connected.
    pub(super) async fn next_edge(&self) -> bool {
        let Ok(mut guard) = self.0.writable().await else { return false };
        let is_closed = guard.ready().is_write_closed();
        guard.clear_ready();
        !is_closed
    }

    /// Waits until the client has closed the connection. A half-close does not count.
    pub(crate) async fn closed(&self) {
        while self.next_edge().await {}
    }
}
