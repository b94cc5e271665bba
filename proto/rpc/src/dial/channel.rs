//! The only way to open a tonic channel. `scripts/layers.py` keeps other modules from using tonic's
//! own types, whose responses are not sanitized.

use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response, Uri};
use tonic::body::Body;
use tonic::transport::Error;
use tower::{BoxError, Service};

use crate::containment::{Report, contain_body};
use crate::request_failure::RequestFailure;
use crate::sanitize::sanitize_response;

/// The address and the connection settings of another node.
#[derive(Debug, Clone)]
pub struct Endpoint(pub(super) tonic::transport::Endpoint);

impl Endpoint {
    /// Returns an endpoint for a connector that sets up TLS by itself.
    ///
    /// # Errors
    /// Fails if `address` is not `HOST:PORT`.
    pub fn without_tls(address: &str, connect_timeout: Duration) -> Result<Self, Error> {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}"))?;
        Ok(Self(endpoint.connect_timeout(connect_timeout)))
    }

    /// Limits the time until the response of each call begins, not counting a reconnect. A call that
    /// exceeds it fails with the code `Cancelled`.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self(self.0.timeout(timeout))
    }

    /// Sets the maximum size in bytes of a received HTTP/2 frame.
    #[must_use]
    pub fn max_frame_size(self, bytes: u32) -> Self {
        Self(self.0.max_frame_size(bytes))
    }

    /// Sets whether the flow control windows follow the bandwidth and latency of the connection.
    #[must_use]
    pub fn http2_adaptive_window(self, is_enabled: bool) -> Self {
        Self(self.0.http2_adaptive_window(is_enabled))
    }

    /// Returns the node's address.
    #[must_use]
    pub fn uri(&self) -> &Uri {
        self.0.uri()
    }

    /// Connects to the node.
    ///
    /// # Errors
    /// Fails if the node is unreachable or has the wrong certificate.
    pub async fn connect(&self) -> Result<Channel, Error> {
        self.0.connect().await.map(Channel)
    }

    /// Returns a channel that connects at its first call.
    #[must_use]
    pub fn connect_lazy(&self) -> Channel {
        Channel(self.0.connect_lazy())
    }

    /// Connects over the streams that `connector` opens.
    ///
    /// # Errors
    /// Fails if the connector or the handshake fails.
    pub async fn connect_with_connector<C>(&self, connector: C) -> Result<Channel, Error>
    where
        C: Service<Uri> + Send + 'static,
        C::Response: hyper::rt::Read + hyper::rt::Write + Send + Unpin,
        C::Future: Send,
        BoxError: From<C::Error> + Send,
    {
        self.0.connect_with_connector(connector).await.map(Channel)
    }
}

/// A connection to another node, whose responses are sanitized. A call whose request fails ends with
/// that error. Clones share the connection.
#[derive(Debug, Clone)]
pub struct Channel(tonic::transport::Channel);

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // The connection's own task polls the request's body.
        let request = request.map(|body| contain_body(body, Report::HttpError));
        let (request, failure) = RequestFailure::watch(request);
        let response = self.0.call(request);
        Box::pin(async move {
            match response.await {
                Ok(response) => Ok(failure.apply(sanitize_response(response))),
                Err(error) => failure.response().ok_or(error),
            }
        })
    }
}
