//! Requests: the one place of this crate that talks to the network.
//!
//! The operator names a registry; the registry names others: where a blob is stored, who gives
//! tokens. What a registry names is its word alone, and whoever controls it may want this node's
//! credentials, or answers that only this node can get. So
//!
//! - what authenticates a request goes to the server that it is for, and not on to another scheme,
//!   host or port that this one redirects to;
//! - an [`Answer`] tells whether that server gave it itself, since nobody else may ask for a login;
//! - what is on this machine or its link is asked only when the registry is there too ([`Reach`]);
//! - no redirect leaves TLS.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use reqwest::header::{HeaderName, LOCATION};
use reqwest::{Method, StatusCode, Url};

use super::auth::Authorization;
use super::config::{Trust, is_loopback};
use super::ssrf_guard::{Apart, Reach, Standing};
use super::upload::Part;
use super::{RegistryError, tls};

/// The longest wait for a connection.
pub(super) const CONNECT: Duration = Duration::from_secs(15);
/// The longest silence on a connection.
pub(super) const SILENCE: Duration = Duration::from_secs(60);
/// What must come in as much waiting as [`SILENCE`]: a blob that drips in byte by byte holds one of
/// the node's few downloads.
pub(super) const SLOWEST: u64 = 16 << 10;
/// Redirects of one request, as in Go.
pub(super) const REDIRECTS: usize = 10;

/// What is asked of a server.
#[derive(Default)]
pub(super) struct Ask<'a> {
    pub(super) method: Method,
    pub(super) headers: &'a [(HeaderName, String)],
    pub(super) body: Option<Body>,
}

/// What goes along. It is made anew for each attempt.
pub(super) enum Body {
    Bytes(Bytes),
    File(Part),
}

impl Ask<'_> {
    /// Without content. What changes something is not followed elsewhere.
    pub(super) fn empty(method: Method) -> Self {
        let body = (method == Method::POST).then(|| Body::Bytes(Bytes::new()));
        Self { method, headers: &[], body }
    }

    /// Bytes of a file that have gone so far: of others it does not matter.
    fn sent(&self) -> u64 {
        match &self.body {
            Some(Body::File(part)) => part.sent(),
            _ => 0,
        }
    }
}

/// The way to one registry, and to others that it points to. Cheap to clone.
#[derive(Clone)]
pub(super) struct Client {
    /// As in image names, for messages.
    name: Arc<str>,
    /// The registry's host, as in its URLs.
    host: Arc<str>,
    /// Its port; none for the usual one.
    port: Option<u16>,
    /// Where the certificate of its authority belongs.
    put_at: Option<PathBuf>,
    registry: reqwest::Client,
    others: reqwest::Client,
    /// Of the others.
    reach: Reach,
    standing: Standing,
}

impl Client {
    /// `name` is the registry's in image names, `host` the one in its URLs.
    pub(super) fn new(
        name: &str,
        host: &str,
        put_at: Option<PathBuf>,
        trust: &Trust,
        apart: Apart,
        standing: Standing,
    ) -> Result<Self, RegistryError> {
        let own = Reach::new(host, Arc::clone(&apart));
        let reach = match standing {
            Standing::VouchedFor => own.clone(),
            Standing::Strange => Reach::from_afar(apart),
        };
        // This node's certificate is for the registry alone.
        let others = Trust { own: None, ..trust.clone() };
        let build = |builder: reqwest::ClientBuilder, reach: &Reach| {
            // A proxy's loopback is not ours.
            let builder = if is_loopback(name) { builder.no_proxy() } else { builder };
            builder
                .dns_resolver(Arc::new(reach.clone()))
                .build()
                .expect("a client of fixed settings")
        };
        Ok(Self {
            name: name.into(),
            host: host.into(),
            // A scheme without a usual port, which would be left out.
            port: Url::parse(&format!("registry://{name}")).ok().and_then(|url| url.port()),
            put_at,
            registry: build(builder(trust)?, &own),
            others: build(builder(&others)?, &reach),
            reach,
            standing,
        })
    }

    /// For a registry on this machine that has a socket and no address. It points nowhere else.
    pub(super) fn at_socket(name: &str, socket: &Path) -> Result<Self, RegistryError> {
        let client = builder(&Trust::default())?.unix_socket(socket).build();
        let client = client.expect("a client of fixed settings");
        Ok(Self {
            name: name.into(),
            host: name.into(),
            port: None,
            put_at: None,
            registry: client.clone(),
            others: client,
            reach: Reach::new(name, Arc::new(|_| false)),
            standing: Standing::VouchedFor,
        })
    }

    /// Asks once, and again wherever the answer points to. Answers that are no success are the
    /// caller's.
    pub(super) async fn send(
        &self,
        url: &Url,
        authorization: &Authorization,
        ask: &Ask<'_>,
    ) -> Result<Answer, RegistryError> {
        let mut at = url.clone();
        let mut elsewhere = None;
        for _ in 0..=REDIRECTS {
            let authorization = elsewhere.is_none().then_some(authorization);
            let response = self.send_once(&at, authorization, ask).await?;
            // What is sent is for the server that it was sent to.
            let is_followed = is_redirect(&response) && ask.body.is_none();
            let location = response.headers().get(LOCATION).filter(|_| is_followed);
            let Some(location) = location else {
                return Ok(Answer {
                    response,
                    elsewhere,
                    pace: Pace::default(),
                    client: self.clone(),
                });
            };
            let next = location.to_str().ok().and_then(|text| at.join(text).ok());
            let next = next.ok_or_else(|| self.astray(&at, "whose answer leads nowhere"))?;
            if at.scheme() == "https" && next.scheme() != "https" {
                return Err(self.astray(&next, "which has no TLS"));
            }
            if next.origin() != url.origin() {
                elsewhere = Some(origin(&next));
            }
            at = next;
        }
        Err(self.astray(&at, "which points on and on"))
    }

    /// Another port of its host is another server, which may trust this node's certificate too.
    fn is_registry(&self, url: &Url) -> bool {
        let port = if self.port.is_some() { url.port_or_known_default() } else { url.port() };
        url.host_str() == Some(&self.host) && port == self.port
    }

    async fn send_once(
        &self,
        url: &Url,
        authorization: Option<&Authorization>,
        ask: &Ask<'_>,
    ) -> Result<reqwest::Response, RegistryError> {
        let host = url.host_str().unwrap_or_default();
        let is_own = authorization.is_some() && self.is_registry(url);
        let is_beside = host == &*self.host && self.standing == Standing::VouchedFor;
        if !is_own && (!is_beside || authorization.is_none()) {
            self.reach.check(host).map_err(|near| self.near(near.0))?;
        }
        let client = if is_own { &self.registry } else { &self.others };
        let mut request = client.request(ask.method.clone(), url.clone());
        if let Some(authorization) = authorization {
            request = authorization.add_to(request);
        }
        for (name, value) in ask.headers {
            request = request.header(name, value);
        }
        request = match &ask.body {
            Some(Body::Bytes(bytes)) => request.body(bytes.clone()),
            Some(Body::File(part)) => request.body(part.body()),
            None => request,
        };
        let sending = request.send();
        tokio::pin!(sending);
        let mut sent = ask.sent();
        loop {
            // Also for a head that comes byte by byte.
            match tokio::time::timeout(CONNECT + SILENCE, &mut sending).await {
                Ok(Ok(answer)) => {
                    let peer = answer.remote_addr().filter(|_| !is_own);
                    self.reach.check_peer(peer).map_err(|near| self.near(near.0))?;
                    return Ok(answer);
                }
                Ok(Err(error)) => return Err(self.failed(error)),
                // The answer comes when all has gone.
                Err(_) if ask.sent() >= sent + SLOWEST => sent = ask.sent(),
                Err(_) => return Err(self.silent()),
            }
        }
    }

    /// Sorts what the HTTP library met. Addresses stay out of it: those of storage are signed, and
    /// whoever reads one can use it.
    fn failed(&self, error: reqwest::Error) -> RegistryError {
        RegistryError::transport(&self.name, self.put_at.clone(), &error.without_url())
    }

    fn silent(&self) -> RegistryError {
        RegistryError::Timeout { host: self.name.to_string(), seconds: SILENCE.as_secs() }
    }

    fn near(&self, to: String) -> RegistryError {
        let host = self.name.to_string();
        RegistryError::Astray { host, to, reason: RegistryError::NEAR }
    }

    pub(super) fn astray(&self, to: &Url, reason: &'static str) -> RegistryError {
        RegistryError::Astray { host: self.name.to_string(), to: origin(to), reason }
    }
}

/// For a client that follows no redirect by itself.
pub(super) fn builder(trust: &Trust) -> Result<reqwest::ClientBuilder, RegistryError> {
    Ok(reqwest::Client::builder()
        .use_preconfigured_tls(tls::config(trust)?)
        .http1_only()
        .user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT)
        .redirect(reqwest::redirect::Policy::none()))
}

/// A response whose body is still to come.
pub(super) struct Answer {
    response: reqwest::Response,
    /// Who gave it, if the server that was asked has pointed to another.
    pub(super) elsewhere: Option<String>,
    pace: Pace,
    client: Client,
}

impl Answer {
    pub(super) fn status(&self) -> StatusCode {
        self.response.status()
    }

    /// Who has answered in the end.
    pub(super) fn url(&self) -> &Url {
        self.response.url()
    }

    /// A header's values, as far as they are text.
    pub(super) fn headers(&self, name: HeaderName) -> impl Iterator<Item = &str> {
        self.response.headers().get_all(name).into_iter().filter_map(|value| value.to_str().ok())
    }

    pub(super) fn header(&self, name: HeaderName) -> Option<&str> {
        self.headers(name).next()
    }

    /// The next piece of the body.
    pub(super) async fn piece(&mut self) -> Result<Option<Bytes>, RegistryError> {
        let start = Instant::now();
        let piece = tokio::time::timeout(SILENCE, self.response.chunk()).await;
        let piece = piece.map_err(|_| self.client.silent())?;
        let piece = piece.map_err(|error| self.client.failed(error))?;
        let length = piece.as_ref().map_or(0, Bytes::len) as u64;
        match piece.is_none() || self.pace.keeps_up(start.elapsed(), length) {
            true => Ok(piece),
            false => Err(self.client.silent()),
        }
    }
}

/// What has come, and how long was waited for it. Time that the reader takes does not count.
#[derive(Default)]
struct Pace {
    waited: Duration,
    came: u64,
}

impl Pace {
    fn keeps_up(&mut self, waited: Duration, came: u64) -> bool {
        self.waited += waited;
        self.came += came;
        if self.waited < SILENCE {
            return true;
        }
        let enough = self.came >= SLOWEST;
        *self = Self::default();
        enough
    }
}

pub(super) fn is_redirect(response: &reqwest::Response) -> bool {
    // The others ask for other methods or for nothing (RFC 9110, 15.4).
    matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308)
}

/// Scheme, host and port: all of a foreign URL that may be shown.
pub(super) fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_drips_is_silent() {
        let second = Duration::from_secs(1);
        let mut pace = Pace::default();
        assert!((0..59).all(|_| pace.keeps_up(second, 1)));
        assert!(!pace.keeps_up(second, 1));
        assert!((0..600).all(|_| pace.keeps_up(second, SLOWEST / 60 + 1)));
    }

    #[test]
    fn the_nodes_certificate_is_for_one_port() {
        for (name, own) in [("a.test", ""), ("a.test:443", ""), ("a.test:5443", ":5443")] {
            let client = Client::new(
                name,
                "a.test",
                None,
                &Trust::default(),
                Arc::new(|_| false),
                Standing::VouchedFor,
            );
            let client = client.unwrap();
            for port in ["", ":5443", ":8443"] {
                let url = Url::parse(&format!("https://a.test{port}/token")).unwrap();
                assert_eq!(client.is_registry(&url), port == own, "{name} {url}");
            }
        }
    }

    /// A registry that is far away, whose word is all that leads here.
    #[tokio::test]
    async fn a_distant_registry_does_not_point_to_this_machine() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = Client::new(
            "192.0.2.1",
            "192.0.2.1",
            None,
            &Trust::default(),
            Arc::new(|_| false),
            Standing::VouchedFor,
        )
        .unwrap();
        for host in ["127.0.0.1", "localhost", "0x7f.1", "[::ffff:127.0.0.1]", "0"] {
            let url = Url::parse(&format!("http://{host}:{port}/?key=SECRET")).unwrap();
            let error =
                client.send(&url, &Authorization::None, &Ask::default()).await.err().unwrap();
            let text = error.to_string();
            assert!(matches!(error, RegistryError::Astray { .. }), "{host}: {text}");
            assert!(!text.contains("SECRET"), "{text}");
        }
        assert_eq!(listener.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
}
