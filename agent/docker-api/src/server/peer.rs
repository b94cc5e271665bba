//! Observes the other end of a Unix socket without reading or writing.

use std::io;
use std::os::fd::AsFd as _;

use tokio::io::Interest;
use tokio::net::UnixStream;

/// A second, edge-triggered epoll registration of a connection.
pub(crate) struct Peer(UnixStream);

impl Peer {
    pub(super) fn new(stream: &UnixStream) -> io::Result<Self> {
        UnixStream::from_std(stream.as_fd().try_clone_to_owned()?.into()).map(Self)
    }

    /// Waits until the socket is reported writable, which happens once after [`Self::new`] and then
    /// whenever the client sends data or drains a write. Returns whether it is connected.
    pub(super) async fn next_edge(&self) -> bool {
        let ready = self.0.ready(Interest::WRITABLE).await;
        // Reporting `WouldBlock` clears the readiness.
        let _ = self.0.try_io::<()>(Interest::WRITABLE, || Err(io::ErrorKind::WouldBlock.into()));
        ready.is_ok_and(|ready| !ready.is_write_closed())
    }

    /// Waits until the client has closed the connection. A half-close does not count.
    pub(crate) async fn closed(&self) {
        while self.next_edge().await {}
    }
}
