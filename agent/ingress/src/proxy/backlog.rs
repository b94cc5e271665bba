//! Charges a connection for input that has not reached a task: unfinished TLS handshakes and
//! headers, and buffered request bodies.
//!
//! The HTTP libraries do not report the size of their buffers, so this module counts the bytes that
//! are read from the socket and the bytes that leave as request bodies.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::budget::Charge;
use super::listener::{Connection, WINDOW_BYTES};
use crate::http_limits::MAX_BUFFER_BYTES;

/// Charges change in steps of this size, so that small requests do not change them at all.
const STEP_BYTES: usize = 16 << 10;
/// Memory per byte of HTTP/2 trailers, where one byte can be a whole field (RFC 7541, section 6.1).
const TRAILER_EXPANSION: usize = 160;
/// Memory of the largest trailers of one request.
const MAX_TRAILER_BYTES: usize = 320 << 10;
/// Size of an HTTP/2 frame header. Chunk headers are shorter.
const FRAME_HEADER_BYTES: usize = 9;

/// The buffered input of one connection. Only the connection's thread uses it.
#[derive(Default)]
pub(super) struct Backlog {
    bytes: AtomicUsize,
    /// Number of request bodies that may have buffered data.
    bodies: AtomicUsize,
    /// Whether each of those bodies may end in compressed trailers.
    expects_trailers: AtomicBool,
    is_tunnel: AtomicBool,
}

impl Backlog {
    /// Records that all input so far has been used, unless a request body may still buffer some.
    pub(super) fn settle(&self) {
        if self.bodies.load(Relaxed) == 0 {
            self.bytes.store(0, Relaxed);
        }
    }

    /// Stops counting, because a tunnel has buffers of a fixed size.
    pub(super) fn start_tunnel(&self) {
        self.is_tunnel.store(true, Relaxed);
    }
}

/// Reports the progress of one request body to its connection's [`Backlog`].
pub(super) struct BodyBacklog {
    connection: Arc<Backlog>,
    may_have_data: bool,
    /// A body keeps its connection to the task busy, even after the response has ended.
    _charge: Arc<Charge>,
    /// Set behind a trusted proxy, where an eviction need not close the client's connection.
    eviction: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl BodyBacklog {
    pub(super) fn new(client: &Connection, charge: Arc<Charge>, is_http2: bool) -> Self {
        let connection = client.backlog.clone();
        // A trusted proxy's connection is not charged for what one of its clients might send.
        connection.expects_trailers.store(is_http2 && !client.is_proxy, Relaxed);
        connection.bodies.fetch_add(1, Relaxed);
        let eviction = || Box::pin(charge.account.eviction.clone().cancelled_owned());
        let eviction = client.is_proxy.then(eviction);
        Self { connection, may_have_data: true, _charge: charge, eviction }
    }

    /// Returns whether the request has been evicted, and otherwise wakes the task when it is.
    pub(super) fn is_evicted(&mut self, context: &mut Context<'_>) -> bool {
        self.eviction.as_mut().is_some_and(|eviction| eviction.as_mut().poll(context).is_ready())
    }

    /// Records that `length` bytes of the body have left. More may be waiting behind them.
    pub(super) fn consume(&mut self, length: usize) {
        if !self.may_have_data {
            self.may_have_data = true;
            self.connection.bodies.fetch_add(1, Relaxed);
        }
        // The fraction covers the overhead of TLS records.
        let on_wire = length + length / 64 + FRAME_HEADER_BYTES;
        let bytes = &self.connection.bytes;
        bytes.store(bytes.load(Relaxed).saturating_sub(on_wire), Relaxed);
    }

    /// Records that nothing of the body is buffered.
    pub(super) fn drain(&mut self) {
        if std::mem::take(&mut self.may_have_data) {
            self.connection.bodies.fetch_sub(1, Relaxed);
            self.connection.settle();
        }
    }
}

impl Drop for BodyBacklog {
    fn drop(&mut self) {
        self.drain();
    }
}

/// A client's socket, which holds the connection's charge and keeps it up to date.
pub(super) struct MeteredStream {
    stream: TcpStream,
    backlog: Arc<Backlog>,
    charge: Charge,
    /// The size to which the read buffer may have grown. It does not shrink again.
    retained_bytes: usize,
    max_bytes: usize,
}

impl MeteredStream {
    pub(super) fn new(
        stream: TcpStream,
        backlog: Arc<Backlog>,
        charge: Charge,
        is_proxy: bool,
    ) -> Self {
        // One stalled body keeps the count from settling. It must not get a proxy evicted.
        let max_bytes = if is_proxy { WINDOW_BYTES as usize } else { usize::MAX };
        Self { stream, backlog, charge, retained_bytes: 0, max_bytes }
    }

    /// Refunds the input that has left the backlog.
    fn update_charge(&mut self) {
        self.record(0);
    }

    /// Adds `read` bytes to the backlog, and updates the charge.
    fn record(&mut self, read: usize) {
        let backlog = &*self.backlog;
        let max_bytes = if backlog.is_tunnel.load(Relaxed) { 0 } else { self.max_bytes };
        let bytes = (backlog.bytes.load(Relaxed) + read).min(max_bytes);
        backlog.bytes.store(bytes, Relaxed);
        self.retained_bytes = self.retained_bytes.max(bytes.min(MAX_BUFFER_BYTES));
        let mut total = bytes + self.retained_bytes;
        if backlog.expects_trailers.load(Relaxed) {
            let max = backlog.bodies.load(Relaxed) * MAX_TRAILER_BYTES;
            total += bytes.saturating_mul(TRAILER_EXPANSION).min(max);
        }
        let total = total - total % STEP_BYTES;
        if total != self.charge.extra_bytes() {
            self.charge.set_extra_bytes(total);
        }
    }
}

impl AsyncRead for MeteredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.charge.account.budget().is_evicting() {
            // Read nothing until the evicted connections have freed their memory.
            self.update_charge();
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.record(buffer.filled().len() - before);
        polled
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match slices {
            // `send` is cheaper than `writev`, which goes through the file layer.
            [bytes] => self.poll_write(context, bytes),
            _ => Pin::new(&mut self.stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A connection whose output is blocked may not be read again.
        self.update_charge();
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
