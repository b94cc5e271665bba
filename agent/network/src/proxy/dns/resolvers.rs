//! UDP and TCP client for upstream DNS resolvers.
//!
//! UDP queries sent in quick succession share a source port, because a new socket and conntrack
//! entry per query would dominate the cost. To forge a response, an attacker must still guess the
//! port, the ID and the question (RFC 5452, section 9). Ports are rotated faster than they can be
//! found by scanning.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use hickory_proto::op::{Header, MessageType, Query};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, send, socket_with};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::locked;
use super::recv_batch::Arrivals;

/// How long a source port is used for new queries.
const FRESH: Duration = Duration::from_millis(250);
/// Maximum in-flight queries per socket, chosen to fit in the socket buffer.
const MOST: usize = 64;
/// Maximum number of sockets kept open for reuse. Other sockets close after their last response, so
/// their number is bounded by the in-flight queries.
const KEPT: usize = 16;

#[derive(Default)]
pub(super) struct Resolvers {
    /// The current socket for each resolver.
    ports: Mutex<HashMap<SocketAddr, Weak<Port>>>,
    arrivals: Arc<Mutex<Arrivals>>,
}

/// A UDP socket connected to one resolver.
struct Port {
    socket: UdpSocket,
    state: Mutex<State>,
}

struct State {
    /// Time after which the socket is not used for new queries.
    until: Instant,
    waiting: HashMap<u16, Waiting>,
}

struct Waiting {
    query: Vec<u8>,
    answer: oneshot::Sender<Vec<u8>>,
}

impl Resolvers {
    /// Sends `question`, a query without its ID, and waits for the response without a timeout.
    /// Returns `None` if the resolver is unreachable.
    pub(super) async fn ask(
        &self,
        server: SocketAddr,
        question: &[u8],
        datagram: bool,
    ) -> Option<Vec<u8>> {
        if !datagram {
            return ask_by_tcp(server, question).await;
        }
        let answer = self.port(server).ok()?.ask(question)?;
        answer.await.ok()
    }

    fn port(&self, server: SocketAddr) -> io::Result<Arc<Port>> {
        let now = Instant::now();
        let mut ports = locked(&self.ports);
        if let Some(port) = ports.get(&server).and_then(Weak::upgrade) {
            if port.takes_more(now) {
                return Ok(port);
            }
            locked(&port.state).until = now;
        }
        ports.retain(|_, port| port.strong_count() > 0);
        let is_kept = ports.contains_key(&server) || ports.len() < KEPT;
        let until = if is_kept { now + FRESH } else { now };
        let port = Arc::new(Port::open(server, until)?);
        if is_kept {
            ports.insert(server, Arc::downgrade(&port));
        }
        tokio::spawn(Arc::clone(&port).listen(Arc::clone(&self.arrivals)));
        Ok(port)
    }
}

impl Port {
    /// Connects a socket to `server` from a random port chosen by the kernel.
    fn open(server: SocketAddr, until: Instant) -> io::Result<Self> {
        let family = if server.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(family, SocketType::DGRAM, flags, None)?;
        let socket = std::net::UdpSocket::from(socket);
        socket.connect(server)?;
        let state = Mutex::new(State { until, waiting: HashMap::new() });
        Ok(Self { socket: UdpSocket::from_std(socket)?, state })
    }

    fn takes_more(&self, now: Instant) -> bool {
        let state = locked(&self.state);
        now < state.until && state.waiting.len() < MOST
    }

    /// Sends a query and returns a receiver for the response.
    fn ask(&self, question: &[u8]) -> Option<oneshot::Receiver<Vec<u8>>> {
        let mut state = locked(&self.state);
        let mut id = unforeseen_id();
        while state.waiting.contains_key(&id) {
            id = unforeseen_id();
        }
        let query = [&id.to_be_bytes(), question].concat();
        // No need to wait for writability: this few queries fit in the send buffer.
        if send(&self.socket, &query, SendFlags::DONTWAIT).is_err() {
            state.end();
            return None;
        }
        let (answer, comes) = oneshot::channel();
        state.waiting.insert(id, Waiting { query, answer });
        Some(comes)
    }

    /// Dispatches responses until the socket has expired and no query is pending.
    async fn listen(self: Arc<Self>, arrivals: Arc<Mutex<Arrivals>>) {
        loop {
            // ICMP port unreachable is signaled as an error, not as readability.
            let come = self.socket.ready(Interest::READABLE | Interest::ERROR);
            let has_more = match timeout(FRESH, come).await {
                Ok(Ok(come)) if come.is_readable() => self.take_answers(&arrivals),
                Ok(_) => Err(io::ErrorKind::ConnectionRefused.into()),
                // Wake up periodically to notice canceled queries.
                Err(_) => Ok(false),
            };
            match has_more {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => {}
                Err(_) => locked(&self.state).end(),
            }
            if locked(&self.state).is_over(Instant::now()) {
                return;
            }
        }
    }

    /// Receives and dispatches one batch of responses. Returns whether more may be pending.
    fn take_answers(&self, arrivals: &Mutex<Arrivals>) -> io::Result<bool> {
        let mut arrivals = locked(arrivals);
        let has_more = arrivals.receive(&self.socket)?;
        let mut state = locked(&self.state);
        arrivals.all().for_each(|(response, _)| state.answer(response));
        Ok(has_more)
    }
}

impl State {
    fn answer(&mut self, response: &[u8]) {
        let Some(id) = response.first_chunk().copied().map(u16::from_be_bytes) else { return };
        // Anything else is a stray or forged packet.
        if let Entry::Occupied(waiting) = self.waiting.entry(id)
            && answers(&waiting.get().query, response)
        {
            // The caller may have timed out.
            let _ = waiting.remove().answer.send(response.to_vec());
        }
    }

    /// Retires the socket and fails all pending queries, so that callers can try another resolver.
    fn end(&mut self) {
        self.until = Instant::now();
        self.waiting.clear();
    }

    fn is_over(&mut self, now: Instant) -> bool {
        if now < self.until {
            return false;
        }
        self.waiting.retain(|_, waiting| !waiting.answer.is_closed());
        self.waiting.is_empty()
    }
}

async fn ask_by_tcp(server: SocketAddr, question: &[u8]) -> Option<Vec<u8>> {
    let query = [&unforeseen_id().to_be_bytes(), question].concat();
    let mut stream = TcpStream::connect(server).await.ok()?;
    let length = u16::try_from(query.len()).ok()?;
    stream.write_all(&length.to_be_bytes()).await.ok()?;
    stream.write_all(&query).await.ok()?;
    let length = stream.read_u16().await.ok()?;
    let mut response = vec![0; length.into()];
    stream.read_exact(&mut response).await.ok()?;
    answers(&query, &response).then_some(response)
}

/// Returns a query ID that a spoofing attacker cannot predict (RFC 5452, section 4.3).
fn unforeseen_id() -> u16 {
    let [a, b, ..] = RandomState::new().build_hasher().finish().to_ne_bytes();
    u16::from_ne_bytes([a, b])
}

/// Returns whether the response has the query's ID and question (RFC 5452, section 9.1). Ignores
/// case, which some resolvers change.
fn answers(query: &[u8], response: &[u8]) -> bool {
    let read = |packet| {
        let mut decoder = BinDecoder::new(packet);
        let metadata = Header::read(&mut decoder).ok()?.metadata;
        Some((metadata.id, metadata.message_type, Query::read(&mut decoder).ok()?))
    };
    read(query).is_some_and(|(id, _, question)| {
        read(response) == Some((id, MessageType::Response, question))
    })
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{Message, MessageType};

    use super::super::testing::message;
    use super::*;

    /// Length of a DNS header in bytes.
    const HEADER: usize = 12;
    /// The QR bit in the third byte of the header.
    const RESPONSE: u8 = 0x80;

    fn question(name: &str) -> Vec<u8> {
        message(0, MessageType::Query, name)[2..].to_vec()
    }

    async fn resolver() -> (UdpSocket, SocketAddr) {
        let resolver = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = resolver.local_addr().unwrap();
        (resolver, address)
    }

    /// Returns the next query that the resolver receives, and its source address.
    async fn asked(resolver: &UdpSocket) -> (Vec<u8>, SocketAddr) {
        let mut buffer = [0; 512];
        let received = timeout(Duration::from_secs(20), resolver.recv_from(&mut buffer)).await;
        let (length, client) = received.expect("the resolver should receive a query").unwrap();
        (buffer[..length].to_vec(), client)
    }

    #[test]
    fn accepts_only_matching_response() {
        let query = message(7, MessageType::Query, "www.example.");
        for (id, kind, name, expected) in [
            (7, MessageType::Response, "www.example.", true),
            (7, MessageType::Response, "WWW.example.", true),
            (8, MessageType::Response, "www.example.", false),
            (7, MessageType::Query, "www.example.", false),
            (7, MessageType::Response, "bad.example.", false),
            (7, MessageType::Response, "w.", false),
        ] {
            assert_eq!(answers(&query, &message(id, kind, name)), expected, "{id} {kind:?} {name}");
        }
        assert!(!answers(&query, &[]) && !answers(&[], &[]));
        // Random IDs should rarely collide.
        let ids: std::collections::BTreeSet<_> = (0..100).map(|_| unforeseen_id()).collect();
        assert!(ids.len() > 90, "{ids:?}");
    }

    #[tokio::test]
    async fn ignores_response_to_other_question() {
        let (resolver, address) = resolver().await;
        let resolvers = Resolvers::default();
        let www = question("www.example.");
        let answered = async {
            let (query, client) = asked(&resolver).await;
            let id = u16::from_be_bytes([query[0], query[1]]);
            for name in ["bad.example.", "www.example."] {
                let response = message(id, MessageType::Response, name);
                resolver.send_to(&response, client).await.unwrap();
            }
        };
        let (response, ()) = tokio::join!(resolvers.ask(address, &www, true), answered);
        let taken = Message::from_vec(&response.unwrap()).unwrap();
        assert_eq!(taken.queries[0].name().to_ascii(), "www.example.");
    }

    #[tokio::test]
    async fn shares_and_rotates_source_ports() {
        let (resolver, address) = resolver().await;
        let resolvers = Resolvers::default();
        let names: Vec<Vec<u8>> =
            (0..=MOST).map(|number| question(&format!("n{number}.example."))).collect();
        let mut ports = Vec::new();
        for _ in 0..2 {
            let waiting = names.iter().map(|name| resolvers.ask(address, name, true));
            let answered = async {
                let mut queries = Vec::new();
                for _ in &names {
                    queries.push(asked(&resolver).await);
                }
                // Respond in reverse order to check that responses are matched to their queries.
                for (query, client) in queries.iter_mut().rev() {
                    query[2] |= RESPONSE;
                    resolver.send_to(query, *client).await.unwrap();
                }
                queries.into_iter().map(|(_, client)| client.port()).collect::<Vec<u16>>()
            };
            let (responses, asking) =
                tokio::join!(futures_util::future::join_all(waiting), answered);
            for (name, response) in names.iter().zip(responses) {
                assert_eq!(response.unwrap()[HEADER..], name[HEADER - 2..]);
            }
            assert!(asking[..MOST].iter().all(|port| *port == asking[0]), "{asking:?}");
            assert_ne!(asking[MOST], asking[0], "the first socket is full");
            ports.extend([asking[0], asking[MOST]]);
            tokio::time::sleep(FRESH).await;
        }
        assert_ne!(ports[..2], ports[2..]);
    }

    #[tokio::test]
    async fn unreachable_resolver_fails_immediately() {
        let (resolver, address) = resolver().await;
        drop(resolver);
        let resolvers = Resolvers::default();
        let patience = Duration::from_secs(20);
        let names = ["a.example.", "b.example."].map(question);
        let ask = |name: usize| resolvers.ask(address, &names[name], true);
        assert_eq!(timeout(patience, ask(0)).await.expect("the query should fail immediately"), None);
        let both = async { tokio::join!(ask(0), ask(1)) };
        assert_eq!(timeout(patience, both).await.expect("both queries should fail immediately"), (None, None));
    }

    #[tokio::test]
    async fn closes_idle_sockets() {
        let (_silent, address) = resolver().await;
        let resolvers = Resolvers::default();
        let www = question("www.example.");
        let asked = resolvers.ask(address, &www, true);
        assert!(timeout(Duration::from_millis(10), asked).await.is_err(), "the query should time out");
        let is_open = || locked(&resolvers.ports)[&address].strong_count() > 0;
        assert!(is_open());
        let begin = Instant::now();
        while is_open() {
            assert!(begin.elapsed() < Duration::from_secs(20), "the socket was not closed");
            tokio::time::sleep(FRESH / 5).await;
        }
    }
}
