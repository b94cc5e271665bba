//! Git's way out. Servers send it on, and repositories name others as their parts: so it connects by a SOCKS proxy (RFC
//! 1928) on this node's loopback, which looks at each address itself. Everybody on the node comes to that port, and behind it
//! may be the operator's proxy, which takes the agent for who it is: only who has the gate's own login is let through.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

use crate::registry::Reach;

/// Connections that have not shown the login yet. For one more the oldest goes: git shows it at once.
const MOST_STRANGERS: usize = 64;
/// Before the next connection is taken when one could not be, as for want of descriptors.
const AFTER_ERROR: Duration = Duration::from_millis(100);

const VERSION: u8 = 5;
/// The one command that there is here.
const CONNECT: u8 = 1;
/// Answers (RFC 1928, 6).
const DONE: u8 = 0;
const FAILED: u8 = 1;
/// How a client says who it is: by name and password (RFC 1929), whose exchange has a version of its own. Or it can't.
const BY_PASSWORD: u8 = 2;
const LOGIN_VERSION: u8 = 1;
const NO_WAY: u8 = 0xff;
/// For a server to be reached.
const PATIENCE: Duration = Duration::from_secs(20);
/// Bytes that a proxy's answer has at the most.
const LONGEST: usize = 8 << 10;

/// Open as long as this is there.
pub(in crate::build) struct Gate {
    port: u16,
    way: Arc<Way>,
    _work: JoinSet<()>,
}

struct Way {
    /// A name and a password that nobody else has heard of.
    login: [String; 2],
    reach: Reach,
    /// The operator's.
    proxies: Matcher,
    refused: Mutex<Option<String>>,
}

impl Gate {
    pub(in crate::build) async fn open(reach: Reach) -> io::Result<Self> {
        Self::with(reach, Matcher::from_env()).await
    }

    async fn with(reach: Reach, proxies: Matcher) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let port = listener.local_addr()?.port();
        let login = [word()?, word()?];
        let way = Arc::new(Way { login, reach, proxies, refused: Mutex::default() });
        let mut work = JoinSet::new();
        work.spawn(serve(listener, Arc::clone(&way)));
        Ok(Self { port, way, _work: work })
    }

    /// As `ALL_PROXY` has it (curl(1)); names are looked up by the proxy. Who knows it may pass.
    pub(in crate::build) fn url(&self) -> String {
        let [user, password] = &self.way.login;
        format!("socks5h://{user}:{password}@{}:{}", Ipv4Addr::LOCALHOST, self.port)
    }

    /// Why the last connection was not made that was asked for: git can't tell.
    pub(in crate::build) fn refused(&self) -> Option<String> {
        self.way.refused.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// A word that can't be guessed, as an address may have it.
fn word() -> io::Result<String> {
    let mut random = [0; 16];
    SystemRandom::new().fill(&mut random).map_err(|_| io::Error::other("no random numbers"))?;
    Ok(URL_SAFE_NO_PAD.encode(random))
}

async fn serve(listener: TcpListener, way: Arc<Way>) {
    let (mut greetings, mut connections) = (JoinSet::new(), JoinSet::new());
    let mut strangers: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next() => {}
            Some(greeted) = greetings.join_next() => {
                if let Ok(Some(client)) = greeted {
                    let way = Arc::clone(&way);
                    // How a connection ends is for its two ends to tell.
                    connections.spawn(async move { way.pass(client).await.ok() });
                }
            }
            accepted = listener.accept() => {
                let Ok((mut client, _)) = accepted else {
                    tokio::time::sleep(AFTER_ERROR).await;
                    continue;
                };
                if strangers.len() >= MOST_STRANGERS && let Some(oldest) = strangers.pop_front() {
                    oldest.abort();
                }
                let way = Arc::clone(&way);
                strangers.push_back(greetings.spawn(async move {
                    // Who says nothing is none that was waited for.
                    let admitted = tokio::time::timeout(PATIENCE, way.admit(&mut client)).await;
                    matches!(admitted, Ok(Ok(()))).then_some(client)
                }));
            }
        }
    }
}

impl Way {
    async fn pass(&self, mut client: TcpStream) -> io::Result<()> {
        let (host, port) = tokio::time::timeout(PATIENCE, wanted(&mut client)).await??;
        let connected = tokio::time::timeout(PATIENCE, self.connect(&host, port)).await;
        match connected.unwrap_or_else(|_| Err(format!("{host} does not answer"))) {
            Ok(mut server) => {
                client.write_all(&answer(DONE)).await?;
                copy_bidirectional(&mut client, &mut server).await.map(drop)
            }
            Err(why) => {
                *self.refused.lock().unwrap_or_else(PoisonError::into_inner) = Some(why);
                client.write_all(&answer(FAILED)).await
            }
        }
    }

    /// Lets nobody but git go on (RFC 1928, 3; RFC 1929).
    async fn admit(&self, client: &mut TcpStream) -> io::Result<()> {
        let _version = client.read_u8().await?;
        if !field(client).await?.contains(&BY_PASSWORD) {
            client.write_all(&[VERSION, NO_WAY]).await?;
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        client.write_all(&[VERSION, BY_PASSWORD]).await?;
        let _version = client.read_u8().await?;
        let login = [field(client).await?, field(client).await?];
        let is_git =
            self.login.each_ref().map(String::as_bytes) == login.each_ref().map(Vec::as_slice);
        client.write_all(&[LOGIN_VERSION, if is_git { DONE } else { FAILED }]).await?;
        if is_git { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
    }

    async fn connect(&self, host: &str, port: u16) -> Result<TcpStream, String> {
        self.reach.check(host).map_err(|near| near.to_string())?;
        let target = match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        let scheme = if port == 80 { "http" } else { "https" };
        let url = Uri::builder().scheme(scheme).authority(target.as_str()).path_and_query("/");
        let url = url.build().map_err(|_| format!("{host:?} is no host"))?;
        if let Some(proxy) = self.proxies.intercept(&url) {
            return tunnel(&proxy, &target).await;
        }
        let say = |error: io::Error| format!("{host}: {error}");
        let found = self.reach.find(host).await.map_err(say)?;
        let addresses: Vec<SocketAddr> =
            found.iter().map(|address| SocketAddr::new(address.ip(), port)).collect();
        let server = TcpStream::connect(&addresses[..]).await.map_err(say)?;
        let peer = server.peer_addr().map_err(say)?;
        self.reach.check_peer(Some(peer)).map_err(|near| near.to_string())?;
        Ok(server)
    }
}

/// Bytes behind their number.
async fn field(client: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::from(client.read_u8().await?)];
    client.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Whom a client wants to talk to (RFC 1928, 4).
async fn wanted(client: &mut TcpStream) -> io::Result<(String, u16)> {
    let mut request = [0; 4];
    client.read_exact(&mut request).await?;
    let [VERSION, CONNECT, _, kind] = request else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let host = match kind {
        1 => {
            let mut address = [0; 4];
            client.read_exact(&mut address).await?;
            Ipv4Addr::from(address).to_string()
        }
        3 => String::from_utf8(field(client).await?).map_err(io::Error::other)?,
        4 => {
            let mut address = [0; 16];
            client.read_exact(&mut address).await?;
            Ipv6Addr::from(address).to_string()
        }
        _ => return Err(io::ErrorKind::InvalidData.into()),
    };
    Ok((host, client.read_u16().await?))
}

/// With no address that anybody would need.
fn answer(code: u8) -> [u8; 10] {
    [VERSION, code, 0, 1, 0, 0, 0, 0, 0, 0]
}

/// A connection through the operator's proxy (RFC 9110, 9.3.6).
async fn tunnel(proxy: &Intercept, target: &str) -> Result<TcpStream, String> {
    let own = proxy.uri();
    let (Some("http"), Some(host)) = (own.scheme_str(), own.host()) else {
        return Err("repositories come through a proxy at http://, and no other".to_owned());
    };
    let say = |error: io::Error| format!("the proxy {host}: {error}");
    let address = (host.trim_matches(['[', ']']), own.port_u16().unwrap_or(80));
    let mut server = TcpStream::connect(address).await.map_err(say)?;
    let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n").into_bytes();
    if let Some(login) = proxy.basic_auth() {
        request.extend_from_slice(b"Proxy-Authorization: ");
        request.extend_from_slice(login.as_bytes());
        request.extend_from_slice(b"\r\n");
    }
    request.extend_from_slice(b"\r\n");
    server.write_all(&request).await.map_err(say)?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < LONGEST {
        head.push(server.read_u8().await.map_err(say)?);
    }
    // After `HTTP/1.1 `.
    let status = String::from_utf8_lossy(head.get(9..12).unwrap_or_default()).into_owned();
    match status.as_str() {
        "200" => Ok(server),
        _ => Err(format!("the proxy {host} makes no way to {target}: it answers {status}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hears the end of a head before each thing that it says.
    async fn server(words: &'static [&'static str]) -> u16 {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                for one in words {
                    let mut heard = Vec::new();
                    while !heard.ends_with(b"\r\n\r\n") {
                        heard.push(client.read_u8().await.unwrap());
                    }
                    client.write_all(one.as_bytes()).await.unwrap();
                }
            }
        });
        port
    }

    fn strangers() -> Reach {
        Reach::of_strangers(Arc::new(|_| false))
    }

    /// Shows a login, if any, by the ways that curl offers; returns the last answer.
    async fn greet(gate: &Gate, login: Option<[&str; 2]>) -> (TcpStream, [u8; 2]) {
        let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, gate.port)).await.unwrap();
        let ways: &[u8] = if login.is_some() { &[VERSION, 2, 0, 2] } else { &[VERSION, 1, 0] };
        client.write_all(ways).await.unwrap();
        let mut answer = [0; 2];
        client.read_exact(&mut answer).await.unwrap();
        if let Some(login) = login {
            assert_eq!(answer, [VERSION, BY_PASSWORD]);
            let mut message = vec![LOGIN_VERSION];
            for word in login {
                message.push(word.len() as u8);
                message.extend(word.as_bytes());
            }
            client.write_all(&message).await.unwrap();
            client.read_exact(&mut answer).await.unwrap();
        }
        (client, answer)
    }

    /// Asks for a host by its name; returns the answer's code and what the server says.
    async fn ask(gate: &Gate, host: &str, port: u16) -> (u8, String) {
        let login = gate.way.login.each_ref().map(String::as_str);
        let (mut client, answer) = greet(gate, Some(login)).await;
        assert_eq!(answer, [LOGIN_VERSION, DONE]);
        let mut request = vec![VERSION, CONNECT, 0, 3, host.len() as u8];
        request.extend(host.as_bytes());
        request.extend(port.to_be_bytes());
        client.write_all(&request).await.unwrap();
        let mut answer = [0; 10];
        client.read_exact(&mut answer).await.unwrap();
        let mut text = String::new();
        if answer[1] == DONE {
            client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
            client.read_to_string(&mut text).await.unwrap();
        }
        (answer[1], text)
    }

    #[tokio::test]
    async fn git_reaches_others_and_not_this_node() {
        let port = server(&["hello"]).await;
        let none = || Matcher::builder().build();
        let open = Gate::with(Reach::new("127.0.0.1", Arc::new(|_| false)), none()).await.unwrap();
        assert_eq!(ask(&open, "127.0.0.1", port).await, (DONE, "hello".to_owned()));
        let gate = Gate::with(strangers(), none()).await.unwrap();
        for host in ["127.0.0.1", "localhost", "::1", "169.254.169.254", "2130706433"] {
            assert_eq!(ask(&gate, host, port).await.0, FAILED, "{host}");
            let why = gate.refused().unwrap();
            assert!(why.contains("is this machine, on its own link"), "{host}: {why}");
        }
    }

    #[tokio::test]
    async fn an_operators_proxy_is_gone_through() {
        let port = server(&["HTTP/1.1 200 OK\r\n\r\n", "from there"]).await;
        let proxies = Matcher::builder().all(format!("http://ann:pw@127.0.0.1:{port}")).build();
        let gate = Gate::with(strangers(), proxies).await.unwrap();
        assert_eq!(ask(&gate, "git.lan", 443).await, (DONE, "from there".to_owned()));
        assert_eq!(ask(&gate, "127.0.0.1", port).await.0, FAILED);
    }

    #[tokio::test]
    async fn who_says_nothing_holds_few_descriptors_and_keeps_git_from_nothing() {
        let port = server(&["hello"]).await;
        let gate =
            Gate::with(Reach::new("127.0.0.1", Arc::new(|_| false)), Matcher::builder().build())
                .await
                .unwrap();
        let mut silent = Vec::new();
        for _ in 0..=MOST_STRANGERS {
            silent.push(TcpStream::connect((Ipv4Addr::LOCALHOST, gate.port)).await.unwrap());
        }
        let ended = tokio::time::timeout(PATIENCE / 2, silent[0].read(&mut [0])).await;
        assert_eq!(ended.unwrap().unwrap(), 0);
        assert_eq!(ask(&gate, "127.0.0.1", port).await, (DONE, "hello".to_owned()));
    }

    /// Every login of the node comes to the port, and so does a container with the host's network.
    #[tokio::test]
    async fn nobody_but_git_goes_through() {
        let port = server(&["HTTP/1.1 200 OK\r\n\r\n", "from there"]).await;
        let proxies = Matcher::builder().all(format!("http://ann:pw@127.0.0.1:{port}")).build();
        let gate = Gate::with(strangers(), proxies).await.unwrap();
        let [user, password] = gate.way.login.each_ref().map(String::as_str);
        for (login, refusal) in [
            (None, [VERSION, NO_WAY]),
            (Some([user, ""]), [LOGIN_VERSION, FAILED]),
            (Some([password, user]), [LOGIN_VERSION, FAILED]),
        ] {
            let (mut client, answer) = greet(&gate, login).await;
            assert_eq!(answer, refusal);
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0, "it is over");
        }
        assert!(gate.url().contains(&format!("{user}:{password}@")));
    }
}
