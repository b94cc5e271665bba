//! Downloads untrusted URLs, such as those in Dockerfiles. Local and link-local addresses are
//! blocked to prevent SSRF.

use std::sync::Arc;

use reqwest::header::LOCATION;
use reqwest::{Client, Response, StatusCode, Url};

use super::client::{MAX_REDIRECTS, READ_TIMEOUT, builder, is_redirect};
use super::config::TlsFiles;
use super::error::RegistryError;
use super::ssrf_guard::{BlockedHost, SsrfGuard};
use shoal_files::truncate_text::excerpt;

/// `url::ParseError`, which reqwest does not re-export.
type UrlError = <Url as std::str::FromStr>::Err;

/// A failed download. It omits the URL, which may contain credentials.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("invalid URL: {0}")]
    InvalidUrl(#[source] UrlError),
    #[error(transparent)]
    Client(#[from] RegistryError),
    #[error(transparent)]
    Blocked(#[from] BlockedHost),
    #[error("{}", reason(.0))]
    Request(#[source] reqwest::Error),
    #[error("the server responded with {0}")]
    Status(StatusCode),
    #[error("invalid redirect location")]
    InvalidRedirect(#[source] UrlError),
    #[error("refusing redirect to a URL without TLS")]
    InsecureRedirect,
    #[error("too many redirects")]
    TooManyRedirects,
}

/// Sends a GET request if `ssrf_guard` allows it, and returns the response with its body unread.
///
/// # Errors
///
/// Returns an error if the address is blocked, the request fails or the status is not a success.
pub(crate) async fn get(address: &str, ssrf_guard: &SsrfGuard) -> Result<Response, FetchError> {
    let url = Url::parse(address).map_err(FetchError::InvalidUrl)?;
    let client = builder(&TlsFiles::default())?;
    let client =
        client.read_timeout(READ_TIMEOUT).dns_resolver(Arc::new(ssrf_guard.clone())).build();
    let response =
        follow(&client.expect("the HTTP client configuration is valid"), &url, ssrf_guard).await?;
    match response.status() {
        status if status.is_success() => Ok(response),
        status => Err(FetchError::Status(status)),
    }
}

/// Follows redirects manually. reqwest's own handling would leak the credentials, the proxy
/// credentials and the original URL as `Referer`.
async fn follow(
    client: &Client,
    url: &Url,
    ssrf_guard: &SsrfGuard,
) -> Result<Response, FetchError> {
    let mut at = url.clone();
    let mut left_origin = false;
    for _ in 0..=MAX_REDIRECTS {
        ssrf_guard.check(at.host_str().unwrap_or_default())?;
        let response = client.get(at.clone()).send().await;
        let response = response.map_err(|error| FetchError::Request(error.without_url()))?;
        ssrf_guard.check_peer(response.remote_addr())?;

        if !is_redirect(&response) {
            return Ok(response);
        }
        let Some(location) = response.headers().get(LOCATION) else { return Ok(response) };
        let next = at.join(&String::from_utf8_lossy(location.as_bytes()));
        let mut next = next.map_err(FetchError::InvalidRedirect)?;
        if at.scheme() == "https" && next.scheme() != "https" {
            return Err(FetchError::InsecureRedirect);
        }

        // Keep the original credentials only until a redirect leaves the origin.
        left_origin |= next.origin() != url.origin();
        if !left_origin && next.username().is_empty() {
            // These calls fail only for a URL without a host.
            let _ = (next.set_username(url.username()), next.set_password(url.password()));
        }
        at = next;
    }
    Err(FetchError::TooManyRedirects)
}

/// Returns the message of the error's root cause.
pub(crate) fn reason(error: &reqwest::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    excerpt(&cause.to_string())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::thread::{self, JoinHandle};

    use super::*;

    /// Starts a server that redirects each request to the next of `locations`, or returns 200 for
    /// an empty location. Returns the request headers.
    fn serve<const N: usize>(at: TcpListener, locations: [String; N]) -> JoinHandle<[String; N]> {
        let reply = move |location: String| {
            let (mut stream, _) = at.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head = lines.take_while(|line| !line.is_empty()).collect();
            let status = if location.is_empty() { 200 } else { 302 };
            let reply = format!("HTTP/1.0 {status} So\r\nLocation: {location}\r\n\r\n");
            stream.write_all(reply.as_bytes()).unwrap();
            head
        };
        thread::spawn(|| locations.map(reply))
    }

    #[tokio::test]
    async fn redirects_do_not_leak_credentials_or_url() {
        let [named, other] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [here, there] = [&named, &other].map(|listener| listener.local_addr().unwrap());
        let named = serve(named, [format!("http://{here}/1"), format!("//{there}/2"), "".into()]);
        let other = serve(other, ["/3".into(), format!("http://{here}/4")]);
        let url = format!("http://ann:p%40ss@{here}/?token=secret").parse().unwrap();
        let client = builder(&TlsFiles::default()).unwrap().no_proxy().build().unwrap();
        let ssrf_guard = SsrfGuard::new("127.0.0.1", Arc::new(|_| false));
        assert_eq!(follow(&client, &url, &ssrf_guard).await.unwrap().status(), 200);
        let has_credentials = named.join().unwrap().map(|head| head.contains("Basic YW5uOnBAc3M="));
        assert_eq!(has_credentials, [true, true, false]);
        for head in other.join().unwrap() {
            assert!(!head.contains("Basic") && !head.contains("secret"), "{head}");
        }
    }
}
