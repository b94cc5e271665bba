//! An HTTP client for the URLs and headers that an untrusted server hands out.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use reqwest::header::{HeaderMap, LOCATION};
use reqwest::{Client, Method, Response, Url};

use super::client::{MAX_REDIRECTS, READ_TIMEOUT, builder, is_redirect};
use super::config::TlsFiles;
use super::ssrf_guard::SsrfGuard;
use super::url_fetch::reason;

/// Connects only to the addresses that an SSRF policy allows, and sends a request's headers only to
/// the origin of its URL.
pub struct GuardedClient {
    client: Client,
    ssrf_guard: SsrfGuard,
}

impl GuardedClient {
    /// Creates a client that trusts the system's CAs and those in the PEM files `authorities`.
    pub(crate) fn new(ssrf_guard: SsrfGuard, authorities: Vec<PathBuf>) -> io::Result<Self> {
        let builder = builder(&TlsFiles { authorities, client_cert: None });
        let builder = builder.map_err(|error| io::Error::other(error.to_string()))?;
        let builder = builder.read_timeout(READ_TIMEOUT).dns_resolver(Arc::new(ssrf_guard.clone()));
        Ok(Self { client: builder.build().map_err(io::Error::other)?, ssrf_guard })
    }

    /// Sends a POST request if there is a `body`, and otherwise a GET request. Follows redirects, and
    /// returns the last response, whatever its status.
    ///
    /// # Errors
    ///
    /// Fails if an address is blocked or a request fails. The message has no URL, which may be signed.
    pub async fn send(
        &self,
        mut url: Url,
        mut headers: HeaderMap,
        body: Option<String>,
    ) -> io::Result<Response> {
        for _ in 0..=MAX_REDIRECTS {
            self.ssrf_guard.check(url.host_str().unwrap_or_default()).map_err(io::Error::other)?;
            let request = match &body {
                Some(body) => self.client.request(Method::POST, url.clone()).body(body.clone()),
                None => self.client.get(url.clone()),
            };
            let response = request.headers(headers.clone()).send().await;
            let response =
                response.map_err(|error| io::Error::other(reason(&error.without_url())))?;
            self.ssrf_guard.check_peer(response.remote_addr()).map_err(io::Error::other)?;

            let location = response.headers().get(LOCATION).filter(|_| is_redirect(&response));
            let Some(location) = location else { return Ok(response) };
            let next = url.join(&String::from_utf8_lossy(location.as_bytes()));
            let next = next.map_err(|_| io::Error::other("invalid redirect location"))?;
            if next.origin() != url.origin() {
                headers.clear();
            }
            url = next;
        }
        Err(io::Error::other("too many redirects"))
    }
}
