//! The TCP socket of a connection to a task, and the detection of a lost node.
//!
//! The kernel of a live node acknowledges data and keepalive probes even if the task is busy or
//! paused. Missing acknowledgments therefore tell a lost node from a slow task
//! (docs/internals/ingress.md#connections-to-tasks).

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use shoal_lock::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Silence after which a request that can be repeated moves on. It spans two keepalive probes.
pub(in crate::proxy) const FAILOVER_TIMEOUT: Duration = Duration::from_millis(2500);
/// Silence after which any other connection fails.
pub(in crate::proxy) const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
const FAILOVER_PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Controls a socket that hyper's connection task reads and writes.
#[derive(Clone)]
pub(in crate::proxy) struct SocketHandle(Arc<Mutex<State>>);

/// The socket itself. Dropping it closes the connection, even if a handle remains.
pub(super) struct Socket(pub(super) SocketHandle);

struct State {
    stream: Option<TcpStream>,
    silence_timeout: Duration,
    is_lost: bool,
}

/// Returns whether an error means that the peer did not answer at all.
fn is_silence(error: &io::Error) -> bool {
    use ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable)
}

impl SocketHandle {
    /// Fails the connection once the peer has acknowledged nothing for `timeout`. Linux applies the
    /// same limit to a live peer whose receive buffer is full.
    pub(in crate::proxy) fn set_silence_timeout(&self, timeout: Duration) {
        let mut state = self.0.lock();
        if std::mem::replace(&mut state.silence_timeout, timeout) == timeout {
            return;
        }
        let Some(socket) = state.stream.as_ref().map(SockRef::from) else { return };
        let interval =
            if timeout < SILENCE_TIMEOUT { FAILOVER_PROBE_INTERVAL } else { PROBE_INTERVAL };
        let keepalive = TcpKeepalive::new().with_time(interval).with_interval(interval);
        // Without these options, the route's timeouts still apply.
        let _ = socket.set_tcp_user_timeout(Some(timeout));
        let _ = socket.set_tcp_keepalive(&keepalive);
    }

    /// Returns whether the connection has failed because the peer was silent.
    pub(in crate::proxy) fn is_lost(&self) -> bool {
        self.0.lock().is_lost
    }
}

impl Socket {
    pub(super) fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let state = State { stream: Some(stream), silence_timeout: Duration::ZERO, is_lost: false };
        Ok(Self(SocketHandle(Arc::new(Mutex::new(state)))))
    }

    fn with_stream<T>(
        &self,
        poll: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut state = self.0.0.lock();
        let Some(stream) = state.stream.as_mut() else {
            return Poll::Ready(Err(ErrorKind::NotConnected.into()));
        };
        let polled = poll(Pin::new(stream));
        state.is_lost |= matches!(&polled, Poll::Ready(Err(error)) if is_silence(error));
        polled
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.0.0.lock().stream = None;
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with_stream(|stream| stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.with_stream(|stream| stream.poll_write(context, data))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.with_stream(|stream| stream.poll_write_vectored(context, data))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_stream(|stream| stream.poll_shutdown(context))
    }
}
