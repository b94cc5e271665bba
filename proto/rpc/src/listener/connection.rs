//! An accepted stream with the conditions under which it is closed. The stream itself enforces
//! them, so they still apply after an upgrade has passed it to a WebSocket.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Fuse, FusedFuture as _};
use http::Extensions;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::Limits;

trait Stream: AsyncRead + AsyncWrite + Send {}

impl<S: AsyncRead + AsyncWrite + Send> Stream for S {}

/// A client's connection.
pub struct Connection {
    stream: Pin<Box<dyn Stream>>,
    pub(super) extensions: Extensions,
    closed: Fuse<BoxFuture<'static, ()>>,
    may_read: Box<dyn FnMut(usize) -> bool + Send>,
    /// The idle timeout, and a timer that each read and write restarts.
    idle: Option<(Duration, Pin<Box<Sleep>>)>,
    write_timeout: Option<Duration>,
    /// Timer that runs while writes are blocked.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    /// Wraps an accepted stream.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        Self {
            stream: Box::pin(stream),
            extensions: Extensions::new(),
            closed: std::future::pending().boxed().fuse(),
            may_read: Box::new(|_| true),
            idle: None,
            write_timeout: None,
            stalled: None,
        }
    }

    /// Adds `value` to the extensions of each request.
    #[must_use]
    pub fn with_extension(mut self, value: impl Clone + Send + Sync + 'static) -> Self {
        self.extensions.insert(value);
        self
    }

    /// Closes the connection as soon as `closed` completes, in place of any earlier condition.
    #[must_use]
    pub fn close_when(self, closed: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { closed: closed.boxed().fuse(), ..self }
    }

    /// Passes the size in bytes of each read to `may_read`, and fails the read if it returns `false`.
    #[must_use]
    pub fn limit_reads(self, may_read: impl FnMut(usize) -> bool + Send + 'static) -> Self {
        Self { may_read: Box::new(may_read), ..self }
    }

    pub(super) fn set_timeouts(&mut self, limits: &Limits) {
        self.idle = limits.idle_timeout.map(|timeout| (timeout, Box::pin(sleep(timeout))));
        self.write_timeout = limits.write_timeout;
    }

    /// Fails if the connection must be closed. Called on both reads and writes, because the server
    /// may be polling only one of them.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.closed.is_terminated() || self.closed.poll_unpin(context).is_ready() {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        if self.idle.as_mut().is_some_and(|(_, timer)| timer.poll_unpin(context).is_ready()) {
            return Err(ErrorKind::TimedOut.into());
        }
        Ok(())
    }

    fn restart_idle_timer(&mut self) {
        if let Some((timeout, timer)) = &mut self.idle {
            timer.as_mut().reset(Instant::now() + *timeout);
        }
    }

    /// Polls a write operation, failing if writes have been blocked for too long.
    fn write<T>(
        &mut self,
        context: &mut Context<'_>,
        step: impl FnOnce(Pin<&mut dyn Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.check(context)?;
        let written = step(self.stream.as_mut(), context);
        let timeout = match self.write_timeout {
            Some(timeout) if written.is_pending() => timeout,
            _ => {
                self.stalled = None;
                return written;
            }
        };
        let stalled = self.stalled.get_or_insert_with(|| Box::pin(sleep(timeout)));
        stalled.poll_unpin(context).map(|()| Err(ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        let before = buffer.filled().len();
        ready!(self.stream.as_mut().poll_read(context, buffer))?;
        self.restart_idle_timer();
        let is_allowed = (self.may_read)(buffer.filled().len() - before);
        Poll::Ready(if is_allowed { Ok(()) } else { Err(ErrorKind::QuotaExceeded.into()) })
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(self.write(context, |io, context| io.poll_write(context, bytes)))?;
        self.restart_idle_timer();
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = self.write(context, |io, context| io.poll_write_vectored(context, slices));
        let written = ready!(written)?;
        self.restart_idle_timer();
        Poll::Ready(Ok(written))
    }

    /// Without vectored writes, HTTP/2 sends each frame's header and payload in separate packets.
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write(context, |io, context| io.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write(context, |io, context| io.poll_shutdown(context))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;
    use crate::listener::Protocol;

    const DEFAULTS: Limits = Limits::new(Protocol::Http1);

    #[tokio::test]
    async fn times_out_only_when_idle() {
        let (near, mut far) = duplex(8);
        let (mut live, idle_timeout) = (Connection::new(near), Duration::from_millis(200));
        live.set_timeouts(&Limits { idle_timeout: Some(idle_timeout), ..DEFAULTS });
        for _ in 0..6 {
            sleep(idle_timeout / 4).await;
            far.write_all(b"x").await.unwrap();
            live.read_u8().await.expect("an active connection timed out");
        }
        assert_eq!(live.read_u8().await.unwrap_err().kind(), ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn writes_several_slices_at_once_until_blocked() {
        let (near, _far) = duplex(8);
        let mut live = Connection::new(near);
        live.set_timeouts(&Limits { write_timeout: Some(Duration::from_millis(10)), ..DEFAULTS });
        let slices = [IoSlice::new(b"head"), IoSlice::new(b"body")];
        assert!(live.is_write_vectored());
        assert_eq!(live.write_vectored(&slices).await.unwrap(), 8);
        assert_eq!(live.write_vectored(&slices).await.unwrap_err().kind(), ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn fails_on_blocked_writes_excess_reads_and_request() {
        let (near, mut far) = duplex(8);
        let mut live = Connection::new(near).limit_reads(|bytes| bytes < 2);
        live.set_timeouts(&Limits { write_timeout: Some(Duration::from_millis(10)), ..DEFAULTS });
        assert_eq!(live.write_all(&[0; 9]).await.unwrap_err().kind(), ErrorKind::TimedOut);
        far.write_all(b"xyz").await.unwrap();
        live.read_u8().await.unwrap();
        assert_eq!(live.read_u16().await.unwrap_err().kind(), ErrorKind::QuotaExceeded);
        let mut live = live.close_when(tokio::task::yield_now());
        for _ in 0..2 {
            assert_eq!(live.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionAborted);
        }
    }
}
