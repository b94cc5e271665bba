//! Incoming connections and their TLS handshakes.
//!
//! Any host or container can connect, so handshakes run concurrently, with a timeout and a limit on
//! their number. A client that stalls its handshakes cannot block other clients.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::limit::preauth::FairSlots;
use crate::passthrough::Header;

/// Maximum number of established connections that wait for the server.
const BACKLOG: usize = 64;
/// Maximum number of concurrent handshakes. A legitimate handshake takes milliseconds, so it is
/// rarely the oldest, which is evicted first.
const MAX_HANDSHAKES: usize = 256;
/// Delay after `accept(2)` fails.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The connections that have completed their handshake, with the addresses of their clients.
pub type Established = mpsc::Receiver<(TlsStream<TcpStream>, SocketAddr)>;
/// A connection from an ingress proxy, with its unverified header.
pub type PassedThrough = (TcpStream, Header);

/// Supplies a listener's TLS configuration, which changes when its certificate is renewed.
pub trait TlsSource: Send + 'static {
    /// Returns the configuration for the next connection, or `None` to close that connection.
    fn current(&mut self) -> impl Future<Output = Option<TlsAcceptor>> + Send;

    /// Returns the queue for connections that start with a [`Header`], if the listener takes them.
    fn passthrough(&self) -> Option<mpsc::Sender<PassedThrough>> {
        None
    }
}

/// Calls `try_accept` until it yields a connection. A failure usually means that no file descriptor
/// is free. Cancel safe if `try_accept` is.
pub async fn accept<T, F: Future<Output = io::Result<T>>>(try_accept: impl Fn() -> F) -> T {
    loop {
        match try_accept().await {
            Ok(accepted) => return accepted,
            Err(error) => tracing::warn!(%error, "cannot accept a connection"),
        }
        tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
    }
}

/// Accepts connections in a background task and yields those that complete their handshake within
/// `timeout`. Dropping the receiver closes the listener.
pub fn incoming(listener: TcpListener, tls: impl TlsSource, timeout: Duration) -> Established {
    let connections = stream::unfold(listener, |listener| async move {
        let accepted = accept(|| listener.accept()).await;
        Some((accepted, listener))
    });
    handshakes(connections.boxed(), tls, timeout)
}

/// Performs the handshakes of `connections` in a background task, and yields the connections that
/// complete it within `timeout`.
pub fn handshakes(
    mut connections: BoxStream<'static, (TcpStream, SocketAddr)>,
    mut tls: impl TlsSource,
    timeout: Duration,
) -> Established {
    let (established, receiver) = mpsc::channel(BACKLOG);
    tokio::spawn(async move {
        let mut handshakes = FairSlots::new(MAX_HANDSHAKES);
        loop {
            let accepted = tokio::select! {
                accepted = connections.next() => accepted,
                () = established.closed() => None,
            };
            let Some((stream, peer)) = accepted else { return };
            let Some(acceptor) = tls.current().await else { continue };
            let established = established.clone();
            let connected = connect(stream, acceptor, tls.passthrough());
            let handshake = tokio::spawn(async move {
                if let Ok(Some(stream)) = tokio::time::timeout(timeout, connected).await {
                    // Fails only if the server has stopped.
                    let _ = established.send((stream, peer)).await;
                }
            });
            handshakes.remove_if(AbortHandle::is_finished);
            if let Some(evicted) = handshakes.add(peer.ip(), handshake.abort_handle()) {
                evicted.abort();
            }
        }
    });
    receiver
}

/// Performs a handshake. Returns `None` if it fails, or if the connection belongs to `passthrough`.
async fn connect(
    mut stream: TcpStream,
    acceptor: TlsAcceptor,
    passthrough: Option<mpsc::Sender<PassedThrough>>,
) -> Option<TlsStream<TcpStream>> {
    // Nagle's algorithm would delay small messages.
    let _ = stream.set_nodelay(true);
    if let Some(queue) = passthrough
        && let Some(header) = Header::read(&mut stream).await.ok()?
    {
        // Waiting for the queue would let a proxy's clients evict the handshakes of its node.
        let _ = queue.try_send((stream, header));
        return None;
    }
    acceptor.accept(stream).await.ok()
}
