//! A loopback SOCKS5 proxy (RFC 1928) that protects Git from SSRF. Redirects and submodules can
//! point anywhere, so the proxy checks every destination. It requires random credentials, because
//! any local process can reach the port and could otherwise use the operator's upstream proxy with
//! the agent's identity.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use ring::rand::{SecureRandom as _, SystemRandom};
use shoal_lock::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

use crate::registry::{BlockedHost, GuardedClient, SsrfGuard};

/// Maximum number of unauthenticated connections. The oldest is dropped when the limit is reached,
/// which is safe because Git authenticates immediately.
const MAX_UNAUTHENTICATED: usize = 64;
/// Delay after a failed accept, for example when descriptors are exhausted.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

const VERSION: u8 = 5;
/// The only supported SOCKS command.
const CONNECT: u8 = 1;
/// Address types (RFC 1928, section 5).
const ADDRESS_IPV4: u8 = 1;
const ADDRESS_DOMAIN: u8 = 3;
const ADDRESS_IPV6: u8 = 4;
/// Reply codes (RFC 1928, section 6).
const SUCCEEDED: u8 = 0;
const FAILED: u8 = 1;
/// The username/password authentication method (RFC 1929).
const METHOD_PASSWORD: u8 = 2;
const AUTH_VERSION: u8 = 1;
const NO_ACCEPTABLE_METHOD: u8 = 0xff;
/// Timeout for each handshake step and for connecting to a server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum size in bytes of an upstream proxy's response header.
const MAX_HEADER_BYTES: usize = 8 << 10;

/// A failure to connect to the destination that Git requested.
#[derive(Debug, thiserror::Error)]
enum ConnectError {
    #[error(transparent)]
    Blocked(#[from] BlockedHost),
    #[error("invalid host {host:?}")]
    InvalidHost { host: String },
    #[error("timed out connecting to {host}")]
    Timeout { host: String },
    #[error("{host}: {source}")]
    Server { host: String, source: io::Error },
    #[error("only http:// proxies are supported for Git repositories")]
    UnsupportedProxy,
    #[error("proxy {host}: {source}")]
    Proxy { host: String, source: io::Error },
    #[error("proxy {host} refused to connect to {target}: HTTP status {status}")]
    ProxyRefused { host: String, target: String, status: String },
}

/// A running proxy, which stops when dropped.
pub struct GitProxy {
    port: u16,
    state: Arc<ProxyState>,
    _work: JoinSet<()>,
}

struct ProxyState {
    /// The randomly generated username and password.
    credentials: [String; 2],
    ssrf_guard: SsrfGuard,
    /// The upstream proxies configured by the operator.
    proxies: Matcher,
    last_error: Mutex<Option<ConnectError>>,
}

impl GitProxy {
    pub(in crate::build) async fn open(ssrf_guard: SsrfGuard) -> io::Result<Self> {
        Self::with(ssrf_guard, Matcher::from_env()).await
    }

    /// Starts a proxy for the Git source of a stack. Only a `trusted_host`, which an admin chose,
    /// may be on loopback, link-local or an address for which `is_isolated` is true.
    ///
    /// # Errors
    ///
    /// Fails if no loopback port is available.
    pub async fn for_source(
        trusted_host: Option<&str>,
        is_isolated: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    ) -> io::Result<Self> {
        Self::open(SsrfGuard::new(trusted_host.unwrap_or_default(), Arc::new(is_isolated))).await
    }

    /// Returns the allowed addresses of `host`, for a protocol that cannot use the proxy.
    ///
    /// # Errors
    ///
    /// Fails if the lookup fails or every address is blocked.
    pub async fn lookup(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        Ok(self.state.ssrf_guard.lookup(host).await?.iter().map(SocketAddr::ip).collect())
    }

    /// Returns an HTTP client that may reach the same addresses as the proxy. It also trusts the CAs
    /// in the PEM files `authorities`, which this call reads.
    ///
    /// # Errors
    ///
    /// Fails if a file has no valid certificate.
    pub fn http_client(&self, authorities: Vec<PathBuf>) -> io::Result<GuardedClient> {
        GuardedClient::new(self.state.ssrf_guard.clone(), authorities)
    }

    async fn with(ssrf_guard: SsrfGuard, proxies: Matcher) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let port = listener.local_addr()?.port();
        let credentials = [random_token()?, random_token()?];
        let state =
            Arc::new(ProxyState { credentials, ssrf_guard, proxies, last_error: Mutex::default() });
        let mut work = JoinSet::new();
        work.spawn(serve(listener, Arc::clone(&state)));
        Ok(Self { port, state, _work: work })
    }

    /// Returns the proxy URL for `ALL_PROXY` (curl(1)), with DNS resolution by the proxy. The URL
    /// contains the credentials.
    pub fn url(&self) -> String {
        let [user, password] = &self.state.credentials;
        format!("socks5h://{user}:{password}@{}:{}", Ipv4Addr::LOCALHOST, self.port)
    }

    /// Returns the reason for the most recent connection failure, which SOCKS cannot convey to Git.
    pub fn last_error(&self) -> Option<String> {
        self.state.last_error.lock().as_ref().map(ToString::to_string)
    }
}

/// Generates a random URL-safe token.
fn random_token() -> io::Result<String> {
    let mut random = [0; 16];
    SystemRandom::new()
        .fill(&mut random)
        .map_err(|_| io::Error::other("cannot generate random bytes"))?;
    Ok(URL_SAFE_NO_PAD.encode(random))
}

async fn serve(listener: TcpListener, state: Arc<ProxyState>) {
    let mut handshakes = JoinSet::new();
    let mut connections = JoinSet::new();
    let mut unauthenticated: VecDeque<AbortHandle> = VecDeque::new();

    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next() => {}
            Some(greeted) = handshakes.join_next() => {
                if let Ok(Some(client)) = greeted {
                    let state = Arc::clone(&state);
                    // The client and server report their own connection errors.
                    connections.spawn(async move { state.relay(client).await.ok() });
                }
            }
            accepted = listener.accept() => {
                let Ok((mut client, _)) = accepted else {
                    tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
                    continue;
                };
                if unauthenticated.len() >= MAX_UNAUTHENTICATED && let Some(oldest) = unauthenticated.pop_front() {
                    oldest.abort();
                }
                let state = Arc::clone(&state);
                unauthenticated.push_back(handshakes.spawn(async move {
                    // Drop clients that do not authenticate in time.
                    let admitted = tokio::time::timeout(CONNECT_TIMEOUT, state.authenticate(&mut client)).await;
                    matches!(admitted, Ok(Ok(()))).then_some(client)
                }));
            }
        }
    }
}

impl ProxyState {
    /// Connects an authenticated client to the destination that it requests, and forwards data.
    async fn relay(&self, mut client: TcpStream) -> io::Result<()> {
        let (host, port) =
            tokio::time::timeout(CONNECT_TIMEOUT, read_request(&mut client)).await??;
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, self.connect(&host, port)).await;
        match connected.unwrap_or_else(|_| Err(ConnectError::Timeout { host: host.clone() })) {
            Ok(mut server) => {
                client.set_nodelay(true).and(server.set_nodelay(true))?;
                client.write_all(&encode_reply(SUCCEEDED)).await?;
                copy_bidirectional(&mut client, &mut server).await.map(drop)
            }
            Err(reason) => {
                *self.last_error.lock() = Some(reason);
                client.write_all(&encode_reply(FAILED)).await
            }
        }
    }

    /// Authenticates a client (RFC 1928, section 3; RFC 1929).
    async fn authenticate(&self, client: &mut TcpStream) -> io::Result<()> {
        let _version = client.read_u8().await?;
        if !read_field(client).await?.contains(&METHOD_PASSWORD) {
            client.write_all(&[VERSION, NO_ACCEPTABLE_METHOD]).await?;
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        client.write_all(&[VERSION, METHOD_PASSWORD]).await?;
        let _version = client.read_u8().await?;
        let credentials = [read_field(client).await?, read_field(client).await?];
        let is_git = self.credentials.each_ref().map(String::as_bytes)
            == credentials.each_ref().map(Vec::as_slice);
        client.write_all(&[AUTH_VERSION, if is_git { SUCCEEDED } else { FAILED }]).await?;
        if is_git { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
    }

    /// Connects to a destination that the SSRF policy allows, through the operator's proxy if any.
    async fn connect(&self, host: &str, port: u16) -> Result<TcpStream, ConnectError> {
        self.ssrf_guard.check(host)?;
        let target = match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        // SOCKS carries no scheme, but the choice of an upstream proxy depends on it.
        let scheme = if port == 80 { "http" } else { "https" };
        let url = Uri::builder().scheme(scheme).authority(target.as_str()).path_and_query("/");
        let url = url.build().map_err(|_| ConnectError::InvalidHost { host: host.to_owned() })?;

        if let Some(proxy) = self.proxies.intercept(&url) {
            return tunnel(&proxy, &target).await;
        }

        let describe = |source| ConnectError::Server { host: host.to_owned(), source };
        let found = self.ssrf_guard.lookup(host).await.map_err(describe)?;
        let addresses: Vec<SocketAddr> =
            found.iter().map(|address| SocketAddr::new(address.ip(), port)).collect();
        let server = TcpStream::connect(&addresses[..]).await.map_err(describe)?;
        let peer = server.peer_addr().map_err(describe)?;
        self.ssrf_guard.check_peer(Some(peer))?;
        Ok(server)
    }
}

/// Reads a field with a one-byte length prefix.
async fn read_field(client: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::from(client.read_u8().await?)];
    client.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Reads a CONNECT request and returns its host and port (RFC 1928, section 4).
async fn read_request(client: &mut TcpStream) -> io::Result<(String, u16)> {
    let mut request = [0; 4];
    client.read_exact(&mut request).await?;
    let [VERSION, CONNECT, _, kind] = request else {
        return Err(io::ErrorKind::InvalidData.into());
    };

    let host = match kind {
        ADDRESS_IPV4 => {
            let mut address = [0; 4];
            client.read_exact(&mut address).await?;
            Ipv4Addr::from(address).to_string()
        }
        ADDRESS_DOMAIN => String::from_utf8(read_field(client).await?).map_err(io::Error::other)?,
        ADDRESS_IPV6 => {
            let mut address = [0; 16];
            client.read_exact(&mut address).await?;
            Ipv6Addr::from(address).to_string()
        }
        _ => return Err(io::ErrorKind::InvalidData.into()),
    };
    Ok((host, client.read_u16().await?))
}

/// Builds a reply with an all-zero bound address.
fn encode_reply(code: u8) -> [u8; 10] {
    [VERSION, code, 0, ADDRESS_IPV4, 0, 0, 0, 0, 0, 0]
}

/// Opens a CONNECT tunnel through the upstream proxy (RFC 9110, section 9.3.6).
async fn tunnel(proxy: &Intercept, target: &str) -> Result<TcpStream, ConnectError> {
    let uri = proxy.uri();
    let (Some("http"), Some(host)) = (uri.scheme_str(), uri.host()) else {
        return Err(ConnectError::UnsupportedProxy);
    };

    let describe = |source| ConnectError::Proxy { host: host.to_owned(), source };
    let address = (host.trim_matches(['[', ']']), uri.port_u16().unwrap_or(80));
    let mut server = TcpStream::connect(address).await.map_err(describe)?;

    let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n").into_bytes();
    if let Some(credentials) = proxy.basic_auth() {
        request.extend_from_slice(b"Proxy-Authorization: ");
        request.extend_from_slice(credentials.as_bytes());
        request.extend_from_slice(b"\r\n");
    }
    request.extend_from_slice(b"\r\n");
    server.write_all(&request).await.map_err(describe)?;

    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < MAX_HEADER_BYTES {
        head.push(server.read_u8().await.map_err(describe)?);
    }

    // The status code follows `HTTP/1.1 `.
    let status = String::from_utf8_lossy(head.get(9..12).unwrap_or_default()).into_owned();
    match status.as_str() {
        "200" => Ok(server),
        _ => Err(ConnectError::ProxyRefused {
            host: host.to_owned(),
            target: target.to_owned(),
            status,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a server that sends each of `responses` after receiving an HTTP request header.
    async fn server(responses: &'static [&'static str]) -> u16 {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                for response in responses {
                    let mut received = Vec::new();
                    while !received.ends_with(b"\r\n\r\n") {
                        received.push(client.read_u8().await.unwrap());
                    }
                    client.write_all(response.as_bytes()).await.unwrap();
                }
            }
        });
        port
    }

    fn untrusted_policy() -> SsrfGuard {
        SsrfGuard::for_untrusted(Arc::new(|_| false))
    }

    /// Performs the SOCKS handshake as curl does and returns the last reply.
    async fn greet(git_proxy: &GitProxy, credentials: Option<[&str; 2]>) -> (TcpStream, [u8; 2]) {
        let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, git_proxy.port)).await.unwrap();
        let methods: &[u8] =
            if credentials.is_some() { &[VERSION, 2, 0, 2] } else { &[VERSION, 1, 0] };
        client.write_all(methods).await.unwrap();
        let mut reply = [0; 2];
        client.read_exact(&mut reply).await.unwrap();
        if let Some(credentials) = credentials {
            assert_eq!(reply, [VERSION, METHOD_PASSWORD]);
            let mut message = vec![AUTH_VERSION];
            for word in credentials {
                message.push(word.len() as u8);
                message.extend(word.as_bytes());
            }
            client.write_all(&message).await.unwrap();
            client.read_exact(&mut reply).await.unwrap();
        }
        (client, reply)
    }

    /// Sends a request to `host` through the proxy. Returns the SOCKS reply code and the server's
    /// response.
    async fn send_request(git_proxy: &GitProxy, host: &str, port: u16) -> (u8, String) {
        let credentials = git_proxy.state.credentials.each_ref().map(String::as_str);
        let (mut client, reply) = greet(git_proxy, Some(credentials)).await;
        assert_eq!(reply, [AUTH_VERSION, SUCCEEDED]);
        let mut request = vec![VERSION, CONNECT, 0, 3, host.len() as u8];
        request.extend(host.as_bytes());
        request.extend(port.to_be_bytes());
        client.write_all(&request).await.unwrap();
        let mut reply = [0; 10];
        client.read_exact(&mut reply).await.unwrap();
        let mut text = String::new();
        if reply[1] == SUCCEEDED {
            client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
            client.read_to_string(&mut text).await.unwrap();
        }
        (reply[1], text)
    }

    #[tokio::test]
    async fn blocks_local_addresses_unless_allowed() {
        let port = server(&["hello"]).await;
        let none = || Matcher::builder().build();
        let open =
            GitProxy::with(SsrfGuard::new("127.0.0.1", Arc::new(|_| false)), none()).await.unwrap();
        assert_eq!(send_request(&open, "127.0.0.1", port).await, (SUCCEEDED, "hello".to_owned()));
        let git_proxy = GitProxy::with(untrusted_policy(), none()).await.unwrap();
        for host in ["127.0.0.1", "localhost", "::1", "169.254.169.254", "2130706433"] {
            assert_eq!(send_request(&git_proxy, host, port).await.0, FAILED, "{host}");
            let reason = git_proxy.last_error().unwrap();
            assert!(reason.contains("is this machine, a link-local address"), "{host}: {reason}");
        }
    }

    #[tokio::test]
    async fn tunnels_through_upstream_proxy() {
        let port = server(&["HTTP/1.1 200 OK\r\n\r\n", "from there"]).await;
        let proxies = Matcher::builder().all(format!("http://ann:pw@127.0.0.1:{port}")).build();
        let git_proxy = GitProxy::with(untrusted_policy(), proxies).await.unwrap();
        assert_eq!(
            send_request(&git_proxy, "git.lan", 443).await,
            (SUCCEEDED, "from there".to_owned())
        );
        assert_eq!(send_request(&git_proxy, "127.0.0.1", port).await.0, FAILED);
    }

    #[tokio::test]
    async fn idle_connections_are_evicted_and_do_not_block_git() {
        let port = server(&["hello"]).await;
        let git_proxy = GitProxy::with(
            SsrfGuard::new("127.0.0.1", Arc::new(|_| false)),
            Matcher::builder().build(),
        )
        .await
        .unwrap();
        let mut idle = Vec::new();
        for _ in 0..=MAX_UNAUTHENTICATED {
            idle.push(TcpStream::connect((Ipv4Addr::LOCALHOST, git_proxy.port)).await.unwrap());
        }
        let ended = tokio::time::timeout(CONNECT_TIMEOUT / 2, idle[0].read(&mut [0])).await;
        assert_eq!(ended.unwrap().unwrap(), 0);
        assert_eq!(
            send_request(&git_proxy, "127.0.0.1", port).await,
            (SUCCEEDED, "hello".to_owned())
        );
    }

    /// Every local user and every host-network container can reach the port.
    #[tokio::test]
    async fn rejects_clients_without_valid_credentials() {
        let port = server(&["HTTP/1.1 200 OK\r\n\r\n", "from there"]).await;
        let proxies = Matcher::builder().all(format!("http://ann:pw@127.0.0.1:{port}")).build();
        let git_proxy = GitProxy::with(untrusted_policy(), proxies).await.unwrap();
        let [user, password] = git_proxy.state.credentials.each_ref().map(String::as_str);
        for (credentials, refusal) in [
            (None, [VERSION, NO_ACCEPTABLE_METHOD]),
            (Some([user, ""]), [AUTH_VERSION, FAILED]),
            (Some([password, user]), [AUTH_VERSION, FAILED]),
        ] {
            let (mut client, reply) = greet(&git_proxy, credentials).await;
            assert_eq!(reply, refusal);
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0, "the connection should be closed");
        }
        assert!(git_proxy.url().contains(&format!("{user}:{password}@")));
    }
}
