//! HTTP health checks, which the agent sends itself from the container's network namespace.
//!
//! The server is not trusted. A check follows no redirect, reads a bounded response, and reports
//! nothing of it but the status.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use nix::errno::Errno;
use shoal_ingress::{TlsClient, http1_client, http2_client};
use shoal_proto::spec::http_check::HttpTarget;
use shoal_proto::v1::{BackendTls, HttpRoute};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::container::loopback;
use crate::node::Node;
use crate::span;

/// Maximum size of a response, including its headers and any interim responses.
const MAX_RESPONSE_BYTES: u64 = 256 << 10;
/// Time limit for discarding the body. Many servers log an error if the client does not read it.
const BODY_TIMEOUT: Duration = Duration::from_millis(100);
/// Delay before another attempt if the agent has run out of file descriptors.
const DESCRIPTOR_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The label that stands in for the `*` of a wildcard route.
const WILDCARD_LABEL: &str = "health";

/// The request of an HTTP health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HttpProbe {
    target: HttpTarget,
    /// The `Host` header.
    host: String,
    /// The name for the TLS handshake, or `None` for plain HTTP.
    tls_name: Option<String>,
    is_http2: bool,
}

impl HttpProbe {
    /// Creates a request like those that the ingress sends for `routes`, because frameworks such as
    /// Django and Rails reject an unknown host.
    pub(super) fn new(target: HttpTarget, routes: &[HttpRoute]) -> Self {
        let is_for_port = |route: &&HttpRoute| route.target_port() == Some(target.port);
        let forwarding = routes.iter().filter(|route| route.target_port().is_some());
        let route = forwarding.min_by_key(|route| (!is_for_port(route), route.host.contains('*')));
        let host = match route {
            Some(route) => route.host.replacen('*', WILDCARD_LABEL, 1),
            None => format!("localhost:{}", target.port),
        };

        // A route to another port says nothing about the protocol of this port.
        let route = route.filter(is_for_port);
        let tls = route.and_then(|route| route.backend_tls.as_ref());
        let tls_name = tls.map(|tls| tls.name(&host).to_owned());
        let is_http2 = route.is_some_and(|route| route.http2);
        Self { target, host, tls_name, is_http2 }
    }

    /// Adapts the request to the current routes of the task `id`.
    pub(super) fn follow_routes(&mut self, node: &Node, id: &str) {
        if let Some(task) = node.routed_ports.borrow().get(id) {
            *self = Self::new(self.target.clone(), task.routes());
        }
    }

    /// Describes the request, for display.
    pub(super) fn describe(&self) -> String {
        format!("GET {} on port {}", self.target.path, self.target.port)
    }

    /// Sends the request to the container `id`. Returns an exit code, as a command would, and a
    /// description of the status.
    pub(super) async fn send(&self, node: &Node, id: &str) -> anyhow::Result<(i32, String)> {
        let port = self.target.port;
        let stream = loop {
            match connect(node, id, port).await {
                // The agent running out of descriptors does not make the container unhealthy.
                Err(error) if lacks_descriptors(&error) => sleep(DESCRIPTOR_RETRY_INTERVAL).await,
                result => {
                    break result.with_context(|| format!("cannot connect to port {port}"))?;
                }
            }
        };

        let status = match &self.tls_name {
            None => self.exchange(stream).await?,
            Some(name) => {
                // The connection never leaves the container, so there is no peer to authenticate.
                let settings = BackendTls { unverified: true, ..BackendTls::default() };
                let client = TlsClient::new(&settings, name, &BTreeMap::new());
                let protocol = if self.is_http2 { "h2" } else { "http/1.1" };
                self.exchange(client.connect(stream, &[protocol]).await?).await?
            }
        };

        let has_passed = status.is_success() || status.is_redirection();
        Ok((i32::from(!has_passed), format!("HTTP status {} for {}", status.as_u16(), self.host)))
    }

    /// Sends the request over `stream`, and returns the status of the response.
    async fn exchange<S>(&self, stream: S) -> anyhow::Result<StatusCode>
    where
        S: AsyncRead + AsyncWrite + Send + 'static,
    {
        let (reader, writer) = tokio::io::split(stream);
        let stream = TokioIo::new(tokio::io::join(reader.take(MAX_RESPONSE_BYTES), writer));
        let request = self.request()?;

        let (response, _connection) = if self.is_http2 {
            let (mut sender, connection) = http2_client().handshake(stream).await?;
            let connection = AbortOnDropHandle::new(shoal_spawn::task(connection));
            (sender.send_request(request).await, connection)
        } else {
            let (mut sender, connection) = http1_client().handshake(stream).await?;
            let connection = AbortOnDropHandle::new(shoal_spawn::task(connection));
            (sender.send_request(request).await, connection)
        };
        let response = response.context("no valid HTTP response")?;

        let status = response.status();
        let _ = timeout(BODY_TIMEOUT, response.into_body().collect()).await;
        Ok(status)
    }

    fn request(&self) -> http::Result<Request<Empty<Bytes>>> {
        let path = self.target.path.as_str();
        let request = if self.is_http2 {
            let scheme = if self.tls_name.is_some() { "https" } else { "http" };
            Request::get(format!("{scheme}://{}{path}", self.host))
        } else {
            Request::get(path).header(HOST, self.host.as_str()).header(CONNECTION, "close")
        };

        request
            .header(USER_AGENT, "shoal-health-check")
            .header(ACCEPT, "*/*")
            // Otherwise, an application that enforces HTTPS would pass with a mere redirect.
            .header("x-forwarded-proto", "https")
            .body(Empty::new())
    }
}

async fn connect(node: &Node, id: &str, port: u16) -> anyhow::Result<TcpStream> {
    let (runtime, id) = (node.runtime.clone(), id.to_owned());
    let netns = span::spawn_blocking(move || runtime.network_namespace(&id)).await??;
    let file = File::open(netns.path())?;
    Ok(loopback::connect(file, port).await?)
}

fn lacks_descriptors(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.raw_os_error() == Some(Errno::EMFILE as i32))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    fn probe(routes: &[HttpRoute]) -> HttpProbe {
        HttpProbe::new(HttpTarget::parse("8000/up").unwrap(), routes)
    }

    fn route(host: &str, port: u32) -> HttpRoute {
        HttpRoute { host: host.to_owned(), port, ..HttpRoute::default() }
    }

    #[test]
    fn sends_the_host_of_the_closest_route() {
        for (routes, expected) in [
            (vec![], "localhost:8000"),
            (vec![route("redirect.lan", 0)], "localhost:8000"),
            (vec![route("admin.lan", 9000)], "admin.lan"),
            (vec![route("admin.lan", 9000), route("shop.lan", 8000)], "shop.lan"),
            (vec![route("*.shop.lan", 8000), route("shop.lan", 8000)], "shop.lan"),
            (vec![route("*.shop.lan", 8000)], "health.shop.lan"),
        ] {
            assert_eq!(probe(&routes).host, expected);
        }
    }

    #[test]
    fn takes_the_protocol_only_from_a_route_to_the_same_port() {
        for (port, expected) in [(8000, true), (9000, false)] {
            let backend_tls = Some(BackendTls::default());
            let probe = probe(&[HttpRoute { backend_tls, http2: true, ..route("shop.lan", port) }]);
            assert_eq!((probe.tls_name.is_some(), probe.is_http2), (expected, expected));
        }
    }

    #[tokio::test]
    async fn ends_although_the_response_is_endless() {
        for (start, repeated, expected) in [
            ("HTTP/1.1 200 OK\r\n\r\n", "body", Some(200)),
            ("HTTP/1.1 302 Found\r\nLocation: http://other/\r\n\r\n", "body", Some(302)),
            ("HTTP/1.1 200 OK\r\nName: ", "value", None),
            ("", "HTTP/1.1 103 Early Hints\r\n\r\n", None),
        ] {
            let (client, mut server) = tokio::io::duplex(4096);
            let serve = async move {
                server.read_u8().await.unwrap();
                server.write_all(start.as_bytes()).await.unwrap();
                while server.write_all(repeated.repeat(100).as_bytes()).await.is_ok() {}
            };

            let probe = probe(&[]);
            let (status, ()) = tokio::join!(probe.exchange(client), serve);
            assert_eq!(status.ok().map(|status| status.as_u16()), expected, "{start}{repeated}");
        }
    }
}
