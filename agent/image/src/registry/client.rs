//! The HTTP client for registries.
//!
//! A registry refers the client to other servers for blobs and tokens. A malicious registry could
//! use this to steal credentials or for SSRF, so these rules apply:
//!
//! - Credentials are not forwarded on redirects to another scheme, host or port.
//! - An [`HttpResponse`] records whether it was redirected, because only the original server may
//!   request credentials.
//! - Local and link-local addresses are allowed only if the registry itself is local
//!   ([`SsrfGuard`]).
//! - Redirects from HTTPS to HTTP are rejected.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use reqwest::header::{CONTENT_LENGTH, HeaderName, LOCATION};
use reqwest::{Method, StatusCode, Url};

use super::auth::Authorization;
use super::config::{TlsFiles, is_loopback};
use super::ssrf_guard::{IsIsolated, RegistryTrust, SsrfGuard};
use super::upload::FileRange;
use super::{RegistryError, tls};

/// Timeout for establishing a connection.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum time without receiving data.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum number of bytes per [`READ_TIMEOUT`] period, so that a trickling server cannot hold one
/// of the node's few download slots.
pub(super) const MIN_BYTES_PER_PERIOD: u64 = 16 << 10;
/// Maximum number of redirects per request, as in Go.
pub(super) const MAX_REDIRECTS: usize = 10;

/// The method, headers and body of a request.
#[derive(Default)]
pub(super) struct HttpRequest<'a> {
    pub(super) method: Method,
    pub(super) headers: &'a [(HeaderName, String)],
    pub(super) body: Option<Body>,
}

/// The server that supplied the URL of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Referrer {
    Registry,
    /// A server that the registry redirected to. Its URLs never get the client certificate or an
    /// exemption from the SSRF policy, even if they point back at the registry.
    RedirectTarget,
}

/// A request body that can be replayed for each attempt.
pub(super) enum Body {
    Bytes(Bytes),
    File(FileRange),
}

impl HttpRequest<'_> {
    /// Creates a request without content. POST gets an empty body, so that it has a
    /// `Content-Length`.
    pub(super) fn empty(method: Method) -> Self {
        let body = (method == Method::POST).then(|| Body::Bytes(Bytes::new()));
        Self { method, headers: &[], body }
    }

    /// Returns whether to follow a redirect with `status`. A body is never sent to another origin.
    fn may_follow(&self, status: StatusCode, is_same_origin: bool) -> bool {
        let keeps_method =
            matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
        match &self.body {
            None => true,
            Some(Body::Bytes(_)) => keeps_method && is_same_origin,
            Some(Body::File(_)) => false,
        }
    }

    /// Returns the number of bytes of a file body sent so far, or 0 for other bodies.
    fn sent(&self) -> u64 {
        match &self.body {
            Some(Body::File(part)) => part.sent(),
            _ => 0,
        }
    }
}

/// An HTTP client for one registry and the servers that it refers to. Cheap to clone.
#[derive(Clone)]
pub(super) struct Client {
    /// The registry name as written in image references, for messages.
    name: Arc<str>,
    /// The registry's host, as in its URLs.
    host: Arc<str>,
    /// The registry's port, or `None` for the default.
    port: Option<u16>,
    /// The path at which to install the registry's CA certificate.
    ca_path: Option<PathBuf>,
    /// The client for the registry itself, which presents the client certificate.
    registry: reqwest::Client,
    /// The client for all other servers, such as token servers and blob storage.
    others: reqwest::Client,
    /// The CA files of `others`.
    others_trust: Arc<TlsFiles>,
    /// The SSRF policy for servers other than the registry.
    ssrf_guard: SsrfGuard,
    trust_level: RegistryTrust,
}

impl Client {
    /// Creates a client. `name` is the registry as written in image references, and `host` is the
    /// host in its URLs.
    pub(super) fn new(
        name: &str,
        host: &str,
        ca_path: Option<PathBuf>,
        trust: &TlsFiles,
        is_isolated: IsIsolated,
        trust_level: RegistryTrust,
    ) -> Result<Self, RegistryError> {
        let registry_guard = SsrfGuard::new(host, Arc::clone(&is_isolated));
        let ssrf_guard = match trust_level {
            RegistryTrust::Trusted => registry_guard.clone(),
            RegistryTrust::Untrusted => SsrfGuard::for_remote(is_isolated),
        };
        // Present the client certificate only to the registry.
        let others_trust = TlsFiles { client_cert: None, ..trust.clone() };
        Ok(Self {
            name: name.into(),
            host: host.into(),
            // Use a scheme without a default port, because the parser drops default ports.
            port: Url::parse(&format!("registry://{name}")).ok().and_then(|url| url.port()),
            ca_path,
            registry: guarded_client(name, trust, &registry_guard)?,
            others: guarded_client(name, &others_trust, &ssrf_guard)?,
            others_trust: Arc::new(others_trust),
            ssrf_guard,
            trust_level,
        })
    }

    /// Creates a client for a local registry on a Unix socket. All requests go to that socket.
    pub(super) fn at_socket(name: &str, socket: &Path) -> Result<Self, RegistryError> {
        let client = builder(&TlsFiles::default())?.unix_socket(socket).build();
        let client = client.expect("the HTTP client configuration is valid");
        Ok(Self {
            name: name.into(),
            host: name.into(),
            port: None,
            ca_path: None,
            registry: client.clone(),
            others: client,
            others_trust: Arc::default(),
            ssrf_guard: SsrfGuard::new(name, Arc::new(|_| false)),
            trust_level: RegistryTrust::Trusted,
        })
    }

    /// Returns a client for URLs that the redirect target at `peer` supplies. A remote target may
    /// not refer to local addresses, even if the registry may.
    pub(super) fn narrowed_to(&self, peer: Option<IpAddr>) -> Result<Self, RegistryError> {
        let Some(ssrf_guard) = peer.and_then(|peer| self.ssrf_guard.narrowed_to(peer)) else {
            return Ok(self.clone());
        };
        let others = guarded_client(&self.name, &self.others_trust, &ssrf_guard)?;
        Ok(Self { others, ssrf_guard, ..self.clone() })
    }

    /// Sends a request to the registry or to a URL that it supplied, and follows redirects. Error
    /// statuses are returned to the caller as responses.
    pub(super) async fn send(
        &self,
        url: &Url,
        authorization: &Authorization,
        spec: &HttpRequest<'_>,
    ) -> Result<HttpResponse, RegistryError> {
        self.send_for(Referrer::Registry, url, authorization, spec).await
    }

    /// Sends a request like [`Self::send`], to a URL that `referrer` supplied.
    pub(super) async fn send_for(
        &self,
        referrer: Referrer,
        url: &Url,
        authorization: &Authorization,
        spec: &HttpRequest<'_>,
    ) -> Result<HttpResponse, RegistryError> {
        let mut current = url.clone();
        let mut redirected_to = None;
        for _ in 0..=MAX_REDIRECTS {
            // After a redirect to another origin, credentials are never sent again.
            let (referrer, authorization) = match redirected_to {
                None => (referrer, Some(authorization)),
                Some(_) => (Referrer::RedirectTarget, None),
            };
            let response = self.send_once(referrer, &current, authorization, spec).await?;

            let next = self.redirect_location(&response)?;
            let next = next
                .filter(|next| spec.may_follow(response.status(), next.origin() == url.origin()));
            let Some(next) = next else {
                return Ok(HttpResponse {
                    response,
                    redirected_to,
                    throughput: Throughput::default(),
                    client: self.clone(),
                });
            };

            if current.scheme() == "https" && next.scheme() != "https" {
                return Err(self.redirect_error(&next, "which does not use TLS"));
            }
            if next.origin() != url.origin() {
                redirected_to = Some(origin(&next));
            }
            current = next;
        }
        Err(self.redirect_error(&current, "which redirects too many times"))
    }

    /// Returns the URL that a response redirects to, if any.
    fn redirect_location(
        &self,
        response: &reqwest::Response,
    ) -> Result<Option<Url>, RegistryError> {
        let location = response.headers().get(LOCATION).filter(|_| is_redirect(response));
        let Some(location) = location else { return Ok(None) };
        match location.to_str().ok().and_then(|text| response.url().join(text).ok()) {
            Some(next) => Ok(Some(next)),
            None => Err(self.redirect_error(response.url(), "which sent an invalid redirect")),
        }
    }

    /// Returns whether `url` has the registry's host and port. Another port is a different server,
    /// which might also trust the client certificate.
    fn is_registry(&self, url: &Url) -> bool {
        let port = if self.port.is_some() { url.port_or_known_default() } else { url.port() };
        url.host_str() == Some(&self.host) && port == self.port
    }

    /// Sends one request without following redirects, and enforces the SSRF policy.
    async fn send_once(
        &self,
        referrer: Referrer,
        url: &Url,
        authorization: Option<&Authorization>,
        spec: &HttpRequest<'_>,
    ) -> Result<reqwest::Response, RegistryError> {
        let host = url.host_str().unwrap_or_default();
        let is_from_registry = referrer == Referrer::Registry;
        let is_to_registry = is_from_registry && self.is_registry(url);
        // A trusted registry may also refer to other ports on its own host.
        let is_trusted_host =
            is_from_registry && host == &*self.host && self.trust_level == RegistryTrust::Trusted;
        if !is_to_registry && !is_trusted_host {
            self.ssrf_guard.check(host).map_err(|blocked| self.blocked_error(blocked.0))?;
        }

        let client = if is_to_registry { &self.registry } else { &self.others };
        let mut request = client.request(spec.method.clone(), url.clone());
        if let Some(authorization) = authorization {
            request = authorization.add_to(request);
        }
        for (name, value) in spec.headers {
            request = request.header(name, value);
        }
        request = match &spec.body {
            // The HTTP library omits the length of an empty body, which Google's front end rejects
            // with 411.
            Some(Body::Bytes(bytes)) => {
                request.header(CONTENT_LENGTH, bytes.len()).body(bytes.clone())
            }
            Some(Body::File(part)) => request.body(part.body()),
            None => request,
        };

        let sending = request.send();
        tokio::pin!(sending);
        let mut sent = spec.sent();
        loop {
            // This timeout also covers response headers that trickle in.
            match tokio::time::timeout(CONNECT_TIMEOUT + READ_TIMEOUT, &mut sending).await {
                Ok(Ok(response)) => {
                    let peer = response.remote_addr().filter(|_| !is_to_registry);
                    self.ssrf_guard
                        .check_peer(peer)
                        .map_err(|blocked| self.blocked_error(blocked.0))?;
                    return Ok(response);
                }
                Ok(Err(error)) => return Err(self.transport_error(error)),
                // The upload is still making progress, so keep waiting.
                Err(_) if spec.sent() >= sent + MIN_BYTES_PER_PERIOD => sent = spec.sent(),
                Err(_) => return Err(self.timeout_error()),
            }
        }
    }

    /// Classifies a transport error. The URL is removed because signed storage URLs are
    /// credentials.
    fn transport_error(&self, error: reqwest::Error) -> RegistryError {
        RegistryError::transport(&self.name, self.ca_path.clone(), &error.without_url())
    }

    fn timeout_error(&self) -> RegistryError {
        RegistryError::Timeout { host: self.name.to_string(), seconds: READ_TIMEOUT.as_secs() }
    }

    fn blocked_error(&self, to: String) -> RegistryError {
        let host = self.name.to_string();
        RegistryError::UnsafeRedirect { host, to, reason: RegistryError::BLOCKED_ADDRESS }
    }

    pub(super) fn redirect_error(&self, to: &Url, reason: &'static str) -> RegistryError {
        RegistryError::UnsafeRedirect { host: self.name.to_string(), to: origin(to), reason }
    }
}

/// Creates an HTTP client for the registry `name` that resolves host names through `ssrf_guard`.
fn guarded_client(
    name: &str,
    trust: &TlsFiles,
    ssrf_guard: &SsrfGuard,
) -> Result<reqwest::Client, RegistryError> {
    let builder = builder(trust)?.dns_resolver(Arc::new(ssrf_guard.clone()));
    // Bypass proxies for loopback registries, because a proxy would connect to its own loopback.
    let builder = if is_loopback(name) { builder.no_proxy() } else { builder };
    Ok(builder.build().expect("the HTTP client configuration is valid"))
}

/// Returns a client builder with automatic redirects disabled.
pub(super) fn builder(trust: &TlsFiles) -> Result<reqwest::ClientBuilder, RegistryError> {
    Ok(reqwest::Client::builder()
        .use_preconfigured_tls(tls::config(trust)?)
        .http1_only()
        .user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none()))
}

/// A response whose body has not been read yet.
pub(super) struct HttpResponse {
    response: reqwest::Response,
    /// The origin that the request was redirected to, if it left the original origin.
    pub(super) redirected_to: Option<String>,
    throughput: Throughput,
    client: Client,
}

impl HttpResponse {
    pub(super) fn status(&self) -> StatusCode {
        self.response.status()
    }

    /// Returns the final URL after redirects.
    pub(super) fn url(&self) -> &Url {
        self.response.url()
    }

    /// Returns the address of the server that responded, or `None` for a Unix socket.
    pub(super) fn peer(&self) -> Option<IpAddr> {
        self.response.remote_addr().map(|address| address.ip())
    }

    /// Returns the values of a header, skipping values that are not ASCII.
    pub(super) fn headers(&self, name: HeaderName) -> impl Iterator<Item = &str> {
        self.response.headers().get_all(name).into_iter().filter_map(|value| value.to_str().ok())
    }

    pub(super) fn header(&self, name: HeaderName) -> Option<&str> {
        self.headers(name).next()
    }

    /// Reads the next chunk of the body.
    pub(super) async fn chunk(&mut self) -> Result<Option<Bytes>, RegistryError> {
        let start = Instant::now();
        let chunk = tokio::time::timeout(READ_TIMEOUT, self.response.chunk()).await;
        let chunk = chunk.map_err(|_| self.client.timeout_error())?;
        let chunk = chunk.map_err(|error| self.client.transport_error(error))?;
        let length = chunk.as_ref().map_or(0, Bytes::len) as u64;
        if chunk.is_some() && !self.throughput.record_and_check(start.elapsed(), length) {
            return Err(self.client.timeout_error());
        }
        Ok(chunk)
    }
}

/// Measures download throughput. Only time spent waiting for the server is counted.
#[derive(Default)]
struct Throughput {
    waited: Duration,
    received: u64,
}

impl Throughput {
    /// Records a chunk. Returns false if it ends a [`READ_TIMEOUT`] period with too few bytes.
    fn record_and_check(&mut self, waited: Duration, received: u64) -> bool {
        self.waited += waited;
        self.received += received;
        if self.waited < READ_TIMEOUT {
            return true;
        }
        let enough = self.received >= MIN_BYTES_PER_PERIOD;
        *self = Self::default();
        enough
    }
}

pub(super) fn is_redirect(response: &reqwest::Response) -> bool {
    // Other 3xx statuses are not automatic redirects (RFC 9110, section 15.4).
    matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308)
}

/// Returns the scheme, host and port, the only parts of a third-party URL that are safe to display.
pub(super) fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trickling_server_times_out() {
        let second = Duration::from_secs(1);
        let mut throughput = Throughput::default();
        assert!((0..59).all(|_| throughput.record_and_check(second, 1)));
        assert!(!throughput.record_and_check(second, 1));
        assert!(
            (0..600).all(|_| throughput.record_and_check(second, MIN_BYTES_PER_PERIOD / 60 + 1))
        );
    }

    #[test]
    fn client_certificate_is_limited_to_registry_port() {
        for (name, own) in [("a.test", ""), ("a.test:443", ""), ("a.test:5443", ":5443")] {
            let client = Client::new(
                name,
                "a.test",
                None,
                &TlsFiles::default(),
                Arc::new(|_| false),
                RegistryTrust::Trusted,
            );
            let client = client.unwrap();
            for port in ["", ":5443", ":8443"] {
                let url = Url::parse(&format!("https://a.test{port}/token")).unwrap();
                assert_eq!(client.is_registry(&url), port == own, "{name} {url}");
            }
        }
    }

    #[test]
    fn body_follows_only_redirects_within_the_origin() {
        let (get, post) = (HttpRequest::default(), HttpRequest::empty(Method::POST));
        assert!(get.may_follow(StatusCode::FOUND, false));
        assert!(post.may_follow(StatusCode::PERMANENT_REDIRECT, true));
        assert!(!post.may_follow(StatusCode::TEMPORARY_REDIRECT, false));
        assert!(!post.may_follow(StatusCode::FOUND, true));
    }

    /// A loopback registry in a Dockerfile is reachable, but not for the servers it redirects to.
    #[tokio::test]
    async fn redirect_target_cannot_use_the_registrys_exemption() {
        let (trust, level) = (TlsFiles::default(), RegistryTrust::Untrusted);
        let client =
            Client::new("127.0.0.1:1", "127.0.0.1", None, &trust, Arc::new(|_| false), level);
        let (client, request) = (client.unwrap(), HttpRequest::default());
        let url = Url::parse("http://127.0.0.1:1/token").unwrap();

        for (referrer, is_blocked) in
            [(Referrer::Registry, false), (Referrer::RedirectTarget, true)]
        {
            let sent = client.send_for(referrer, &url, &Authorization::None, &request).await;
            let error = sent.err().unwrap();
            assert_eq!(
                matches!(error, RegistryError::UnsafeRedirect { .. }),
                is_blocked,
                "{error}"
            );
        }
    }

    #[tokio::test]
    async fn remote_target_of_a_local_registry_cannot_refer_to_localhost() {
        let (trust, level) = (TlsFiles::default(), RegistryTrust::Trusted);
        let client =
            Client::new("127.0.0.1:2", "127.0.0.1", None, &trust, Arc::new(|_| false), level);
        let (client, request) = (client.unwrap(), HttpRequest::default());

        for (peer, is_blocked) in [("127.0.0.1", false), ("192.0.2.1", true)] {
            let client = client.narrowed_to(peer.parse().ok()).unwrap();
            for host in ["127.0.0.1", "localhost"] {
                let url = Url::parse(&format!("http://{host}:1/token")).unwrap();
                let sent =
                    client.send_for(Referrer::RedirectTarget, &url, &Authorization::None, &request);
                let error = sent.await.err().unwrap();
                let is_refused = matches!(error, RegistryError::UnsafeRedirect { .. });
                assert_eq!(is_refused, is_blocked, "{peer}: {error}");
            }
        }
    }

    /// A remote registry must not be able to direct requests to this host.
    #[tokio::test]
    async fn remote_registry_cannot_redirect_to_localhost() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = Client::new(
            "192.0.2.1",
            "192.0.2.1",
            None,
            &TlsFiles::default(),
            Arc::new(|_| false),
            RegistryTrust::Trusted,
        )
        .unwrap();
        for host in ["127.0.0.1", "localhost", "0x7f.1", "[::ffff:127.0.0.1]", "0"] {
            let url = Url::parse(&format!("http://{host}:{port}/?key=SECRET")).unwrap();
            let error = client
                .send(&url, &Authorization::None, &HttpRequest::default())
                .await
                .err()
                .unwrap();
            let text = error.to_string();
            assert!(matches!(error, RegistryError::UnsafeRedirect { .. }), "{host}: {text}");
            assert!(!text.contains("SECRET"), "{text}");
        }
        assert_eq!(listener.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
}
