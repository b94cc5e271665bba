//! A stream that the listener can still close after an upgrade has passed it to a WebSocket.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Fuse, FusedFuture as _};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream whose reads and writes fail once a future has completed.
pub(super) struct ClosableStream<S> {
    stream: S,
    closed: Fuse<BoxFuture<'static, ()>>,
}

impl<S: Unpin> ClosableStream<S> {
    pub(super) fn new(stream: S, closed: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { stream, closed: closed.boxed().fuse() }
    }

    fn if_open(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        if self.closed.is_terminated() || self.closed.poll_unpin(context).is_ready() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClosableStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.if_open(context)?.poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClosableStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.if_open(context)?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.if_open(context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.if_open(context)?.poll_shutdown(context)
    }
}
