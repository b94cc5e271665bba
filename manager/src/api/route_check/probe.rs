//! The requests of a route check. They follow no redirect and return no text of a response.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use reqwest::{Certificate, Client, ClientBuilder, Response, header, redirect};
use rustls::CertificateError;
use shoal_core::ingress;
use shoal_core::ingress::check::{CertificateFault, Endpoint, Reply};
use shoal_core::store::Store;
use shoal_proto::api::route_check::{PROBE_PREFIX, probe_answer};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ANSWER_BYTES: usize = 64;

/// Sends requests for one host to given addresses.
pub(super) struct Prober<'a> {
    pub(super) store: &'a Store,
    pub(super) host: &'a str,
}

impl Prober<'_> {
    pub(super) async fn resolve(&self) -> io::Result<Vec<IpAddr>> {
        // Browsers do not look these names up (RFC 6761, section 6.3).
        if self.host.ends_with(".localhost") {
            return Ok(vec![Ipv4Addr::LOCALHOST.into()]);
        }
        let found = timeout(LOOKUP_TIMEOUT, lookup_host((self.host.to_owned(), 0))).await??;
        Ok(found.map(|address| address.ip()).collect())
    }

    /// Finds out whether one of the cluster's nodes answers at `endpoint`.
    pub(super) async fn identify(&self, endpoint: Endpoint) -> (Endpoint, Reply) {
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(endpoint.address)).await;
        let error =
            connected.map_or(Some(ErrorKind::TimedOut), |result| Some(result.err()?.kind()));
        let reply = match error {
            None => self.exchange_probe(endpoint).await.unwrap_or_else(failure),
            Some(ErrorKind::ConnectionRefused) => Reply::Refused,
            Some(ErrorKind::TimedOut | ErrorKind::HostUnreachable) => Reply::Unreachable,
            Some(_) => Reply::NoNetwork,
        };
        (endpoint, reply)
    }

    async fn exchange_probe(&self, endpoint: Endpoint) -> reqwest::Result<Reply> {
        let nonce = format!("{:x}", crate::random::bits());
        let path = format!("{PROBE_PREFIX}{nonce}");
        let mut response = self.get(unverified(PROBE_TIMEOUT), endpoint, &path).await?;
        let mut body = Vec::new();
        while body.len() < MAX_ANSWER_BYTES
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk);
        }
        let mut nodes = self.store.nodes();
        Ok(match nodes.find(|node| probe_answer(&node.id.to_string(), &nonce).as_bytes() == body) {
            Some(node) => Reply::Node(node.spec.name.clone()),
            None => Reply::Status(response.status().as_u16()),
        })
    }

    /// Verifies the certificate at `endpoint` against the host's roots and the internal CA.
    pub(super) async fn verify(&self, endpoint: Endpoint) -> Option<(Endpoint, CertificateFault)> {
        let mut builder = Client::builder().timeout(PROBE_TIMEOUT);
        if let Some(ca) = ingress::state(self.store).and_then(|state| state.internal_ca.as_ref()) {
            builder =
                builder.add_root_certificate(Certificate::from_pem(ca.chain.as_bytes()).ok()?);
        }
        let error = self.get(builder, endpoint, PROBE_PREFIX).await.err()?;
        Some((endpoint, certificate_fault(&error)?))
    }

    /// Requests `path`, and reads only the head of the response.
    pub(super) async fn request(&self, endpoint: Endpoint, path: &str) -> (Endpoint, Reply) {
        let response = self.get(unverified(REQUEST_TIMEOUT), endpoint, path).await;
        (endpoint, response.map_or_else(failure, classify))
    }

    async fn get(
        &self,
        builder: ClientBuilder,
        endpoint: Endpoint,
        path: &str,
    ) -> reqwest::Result<Response> {
        let client = builder
            .no_proxy()
            .redirect(redirect::Policy::none())
            .resolve(self.host, endpoint.address)
            .user_agent("shoal-ingress-check")
            .build()?;
        let scheme = if endpoint.https { "https" } else { "http" };
        let url = format!("{scheme}://{}:{}{path}", self.host, endpoint.address.port());
        client.get(url).send().await
    }
}

/// Returns a client that accepts any certificate, which a separate step verifies.
fn unverified(limit: Duration) -> ClientBuilder {
    Client::builder()
        .tls_built_in_root_certs(false)
        .danger_accept_invalid_certs(true)
        .timeout(limit)
}

fn classify(response: Response) -> Reply {
    let url = response.url();
    let headers = response.headers();
    let location = headers.get(header::LOCATION).and_then(|to| url.join(to.to_str().ok()?).ok());
    let is_loop = response.status().is_redirection()
        && location.as_ref() == Some(url)
        && !headers.contains_key(header::SET_COOKIE);
    if is_loop { Reply::RedirectLoop } else { Reply::Status(response.status().as_u16()) }
}

fn failure(error: reqwest::Error) -> Reply {
    if error.is_timeout() { Reply::Timeout } else { Reply::Invalid }
}

fn certificate_fault(error: &(dyn Error + 'static)) -> Option<CertificateFault> {
    if let Some(rustls::Error::InvalidCertificate(error)) = error.downcast_ref::<rustls::Error>() {
        return Some(match error {
            CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYetContext { .. } => CertificateFault::Expired,
            CertificateError::NotValidForNameContext { .. } => CertificateFault::WrongHost,
            _ => CertificateFault::Untrusted,
        });
    }
    // The source of an I/O error skips the error that it wraps.
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(inner) => certificate_fault(inner),
        None => certificate_fault(error.source()?),
    }
}
