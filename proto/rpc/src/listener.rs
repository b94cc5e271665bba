//! The HTTP server behind the agent's listeners.
//!
//! A listener accepts a stream ([`accept`], [`incoming`]), decides whether to admit it, and passes
//! it to [`serve`] with its [`Limits`]. Streams and handlers are type-erased, so that hyper's server
//! is compiled once.

mod accept;
mod connection;
mod deadline;

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::{Extensions, Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tonic::body::Body;

pub use self::accept::{Established, PassedThrough, TlsSource, accept, handshakes, incoming};
pub use self::connection::Connection;
use crate::client::Transport;

/// Timeout for reading the headers of an HTTP/1.1 request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The protocols that a listener speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1.
    Http1,
    /// HTTP/1.1 with one request per connection.
    SingleRequest,
    /// HTTP/2. A call is canceled if its response does not begin within its `grpc-timeout`.
    Grpc,
    /// HTTP/2, or HTTP/1.1 with upgrades to WebSockets.
    Any,
}

/// The limits of each connection of a listener. `None` means no limit, unless stated otherwise.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The protocols that clients may use.
    pub protocol: Protocol,
    /// Time without a read or write after which the connection is closed.
    pub idle_timeout: Option<Duration>,
    /// Time for which writes may be blocked before the connection is closed.
    pub write_timeout: Option<Duration>,
    /// Time that requests have to finish once the connection is asked to close.
    pub drain_timeout: Option<Duration>,
    /// Interval of HTTP/2 pings, and the timeout for their responses.
    pub ping: Option<(Duration, Duration)>,
    /// Maximum number of concurrent HTTP/2 requests.
    pub max_streams: Option<u32>,
    /// Maximum size in bytes of an HTTP/2 frame. The default is 16 KiB.
    pub max_frame_bytes: Option<u32>,
    /// Maximum size in bytes of an HTTP/1.1 connection's buffers and of an HTTP/2 stream's send
    /// buffer. The default is about 400 KiB.
    pub max_buffer_bytes: Option<usize>,
    /// Maximum unread bytes of all requests of an HTTP/2 connection. One request can have 1 MiB. The
    /// default is twice that, so that a request that is not read does not block the others.
    pub window_bytes: u32,
}

impl Limits {
    /// Returns the defaults for `protocol`.
    #[must_use]
    pub const fn new(protocol: Protocol) -> Self {
        Self {
            protocol,
            idle_timeout: None,
            write_timeout: None,
            drain_timeout: None,
            ping: None,
            max_streams: None,
            max_frame_bytes: None,
            max_buffer_bytes: None,
            window_bytes: 2 << 20,
        }
    }

    fn builder(&self) -> auto::Builder<TokioExecutor> {
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .keep_alive(self.protocol != Protocol::SingleRequest);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(self.max_streams)
            .initial_connection_window_size(self.window_bytes)
            .max_frame_size(self.max_frame_bytes);
        if let Some((interval, timeout)) = self.ping {
            builder.http2().keep_alive_interval(interval).keep_alive_timeout(timeout);
        }
        if let Some(bytes) = self.max_buffer_bytes {
            builder.http1().max_buf_size(bytes);
            builder.http2().max_send_buf_size(bytes);
        }
        match self.protocol {
            Protocol::Http1 | Protocol::SingleRequest => builder.http1_only(),
            Protocol::Grpc => {
                // As in tonic's server. The count covers a connection's whole lifetime.
                builder.http2().max_local_error_reset_streams(None);
                builder.http2_only()
            }
            Protocol::Any => builder,
        }
    }
}

/// Serves the requests of `connection` with `handler`, until the connection is closed or the future
/// is dropped. Once `drain` completes, the connection takes no further requests.
///
/// Errors of a client's connection are not reported.
#[must_use]
pub fn serve(
    mut connection: Connection,
    limits: &'static Limits,
    handler: Transport,
    drain: Option<BoxFuture<'static, ()>>,
) -> BoxFuture<'static, ()> {
    // An `async fn` would be compiled again in each crate that polls it.
    Box::pin(async move {
        connection.set_timeouts(limits);
        let extensions = std::mem::take(&mut connection.extensions);
        let service = Service { handler, extensions, protocol: limits.protocol };
        let (builder, io) = (limits.builder(), TokioIo::new(connection));
        let drain = drain.unwrap_or_else(|| std::future::pending().boxed());
        if limits.protocol == Protocol::Any {
            // Only `Any` can use this method, which ignores a restriction to one HTTP version.
            let http = builder.serve_connection_with_upgrades(io, service);
            run(http, drain, |http| http.graceful_shutdown(), limits).await;
        } else {
            let http = builder.serve_connection(io, service);
            run(http, drain, |http| http.graceful_shutdown(), limits).await;
        }
    })
}

/// Drives a connection until it closes. If `drain` completes first, calls `shut_down` and gives the
/// remaining requests the drain timeout to finish.
async fn run<F: Future>(
    http: F,
    drain: BoxFuture<'static, ()>,
    shut_down: impl FnOnce(Pin<&mut F>),
    limits: &Limits,
) {
    let mut http = pin!(http);
    tokio::select! {
        _ = &mut http => return,
        () = drain => shut_down(http.as_mut()),
    }
    let _ = tokio::time::timeout(limits.drain_timeout.unwrap_or(Duration::MAX), http).await;
}

struct Service {
    handler: Transport,
    extensions: Extensions,
    protocol: Protocol,
}

impl hyper::service::Service<Request<Incoming>> for Service {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let mut request = request.map(Body::new);
        request.extensions_mut().extend(self.extensions.clone());
        let response = match self.protocol {
            Protocol::Grpc => deadline::send(&self.handler, request),
            _ => self.handler.send(request),
        };
        response.map(Ok).boxed()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    /// Sends `input` to a server whose responses tell the connection's extension, and returns all
    /// that the server writes until it closes the connection.
    async fn exchange(limits: &'static Limits, input: &str) -> String {
        let handler = Transport::from_fn(|request| {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = *request.extensions().get().unwrap();
            std::future::ready(Ok(response))
        });
        let (mut client, server) = duplex(4096);
        let connection = Connection::new(server).with_extension(http::StatusCode::ACCEPTED);
        tokio::spawn(serve(connection, limits, handler, None));
        client.write_all(input.as_bytes()).await.unwrap();
        let mut output = Vec::new();
        client.read_to_end(&mut output).await.unwrap();
        String::from_utf8_lossy(&output).into_owned()
    }

    #[tokio::test]
    async fn serves_only_the_listener_s_protocol() {
        const SINGLE: Limits = Limits::new(Protocol::SingleRequest);
        const GRPC: Limits = Limits::new(Protocol::Grpc);
        const IDLE: Limits = Limits {
            idle_timeout: Some(Duration::from_millis(500)),
            ..Limits::new(Protocol::Http1)
        };
        let requests = "GET / HTTP/1.1\r\nhost: a\r\n\r\n".repeat(2);
        for (limits, responses) in [(&SINGLE, 1), (&GRPC, 0), (&IDLE, 2)] {
            let output = exchange(limits, &requests).await;
            assert_eq!(output.matches("HTTP/1.1 202").count(), responses, "{limits:?}");
        }
        assert_eq!(exchange(&SINGLE, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await, "");
    }
}
