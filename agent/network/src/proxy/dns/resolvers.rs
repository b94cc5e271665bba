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
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use hickory_proto::op::{Header, MessageType, Query};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, send, socket_with};
use shoal_lock::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::locked;
use super::recv_batch::RecvBatch;

/// How long a source port is used for new queries.
const PORT_LIFETIME: Duration = Duration::from_millis(250);
/// Maximum in-flight queries per socket, chosen to fit in the socket buffer.
const MAX_PENDING: usize = 64;
/// Maximum number of sockets kept open for reuse. Other sockets close after their last response, so
/// their number is bounded by the in-flight queries.
const MAX_IDLE_SOCKETS: usize = 16;

#[derive(Default)]
pub(super) struct Resolvers {
    /// The current socket for each resolver.
    ports: Mutex<HashMap<SocketAddr, Weak<UpstreamSocket>>>,
    batch: Arc<Mutex<RecvBatch>>,
}

/// A UDP socket connected to one resolver.
struct UpstreamSocket {
    socket: UdpSocket,
    state: Mutex<State>,
}

struct State {
    /// Time after which the socket is not used for new queries.
    until: Instant,
    waiting: HashMap<u16, PendingQuery>,
}

struct PendingQuery {
    query: Vec<u8>,
    answer: oneshot::Sender<Vec<u8>>,
}

impl Resolvers {
    /// Sends `question`, a query without its ID, and waits for the response without a timeout.
    /// Returns `None` if the resolver is unreachable.
    pub(super) async fn query(
        &self,
        server: SocketAddr,
        question: &[u8],
        is_udp: bool,
    ) -> Option<Vec<u8>> {
        if !is_udp {
            return query_tcp(TcpStream::connect(server).await.ok()?, question).await;
        }
        let answer = self.port(server).ok()?.send_query(question)?;
        answer.await.ok()
    }

    /// Returns the socket for a new query to `server`, and opens one if necessary.
    fn port(&self, server: SocketAddr) -> io::Result<Arc<UpstreamSocket>> {
        let now = Instant::now();
        let mut ports = locked(&self.ports);
        if let Some(port) = ports.get(&server).and_then(Weak::upgrade) {
            if port.accepts_queries(now) {
                return Ok(port);
            }
            // The socket has expired or is full. Retire it, so that it closes after its last
            // response.
            locked(&port.state).until = now;
        }

        ports.retain(|_, port| port.strong_count() > 0);
        let is_reusable = ports.contains_key(&server) || ports.len() < MAX_IDLE_SOCKETS;
        let until = if is_reusable { now + PORT_LIFETIME } else { now };
        let port = Arc::new(UpstreamSocket::open(server, until)?);
        if is_reusable {
            ports.insert(server, Arc::downgrade(&port));
        }
        tokio::spawn(Arc::clone(&port).listen(Arc::clone(&self.batch)));
        Ok(port)
    }
}

impl UpstreamSocket {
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

    fn accepts_queries(&self, now: Instant) -> bool {
        let state = locked(&self.state);
        now < state.until && state.waiting.len() < MAX_PENDING
    }

    /// Sends a query and returns a receiver for the response.
    fn send_query(&self, question: &[u8]) -> Option<oneshot::Receiver<Vec<u8>>> {
        let mut state = locked(&self.state);
        let mut id = random_id();
        while state.waiting.contains_key(&id) {
            id = random_id();
        }
        let query = [&id.to_be_bytes(), question].concat();
        // No need to wait for writability: `MAX_PENDING` queries fit in the send buffer.
        if send(&self.socket, &query, SendFlags::DONTWAIT).is_err() {
            state.fail_all();
            return None;
        }
        let (answer, receiver) = oneshot::channel();
        state.waiting.insert(id, PendingQuery { query, answer });
        Some(receiver)
    }

    /// Dispatches responses until the socket has expired and no query is pending.
    async fn listen(self: Arc<Self>, batch: Arc<Mutex<RecvBatch>>) {
        loop {
            // ICMP port unreachable is signaled as an error, not as readability.
            let ready = self.socket.ready(Interest::READABLE | Interest::ERROR);
            let has_more = match timeout(PORT_LIFETIME, ready).await {
                Ok(Ok(ready)) if ready.is_readable() => self.receive_responses(&batch),
                Ok(_) => Err(io::ErrorKind::ConnectionRefused.into()),
                // Wake up periodically to notice canceled queries.
                Err(_) => Ok(false),
            };
            match has_more {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => {}
                Err(_) => locked(&self.state).fail_all(),
            }
            if locked(&self.state).is_finished(Instant::now()) {
                return;
            }
        }
    }

    /// Receives and dispatches one batch of responses. Returns whether more may be pending.
    fn receive_responses(&self, batch: &Mutex<RecvBatch>) -> io::Result<bool> {
        let mut batch = locked(batch);
        let has_more = batch.receive(&self.socket)?;
        let mut state = locked(&self.state);
        batch.iter().for_each(|(response, _)| state.dispatch(response));
        Ok(has_more)
    }
}

impl State {
    fn dispatch(&mut self, response: &[u8]) {
        let Some(id) = response.first_chunk().copied().map(u16::from_be_bytes) else { return };
        // Anything else is a stray or forged packet.
        if let Entry::Occupied(waiting) = self.waiting.entry(id)
            && matches_query(&waiting.get().query, response)
        {
            // The caller may have timed out.
            let _ = waiting.remove().answer.send(response.to_vec());
        }
    }

    /// Retires the socket and fails all pending queries, so that callers can try another resolver.
    fn fail_all(&mut self) {
        self.until = Instant::now();
        self.waiting.clear();
    }

    /// Returns whether the socket has expired and has no pending query. Removes canceled queries.
    fn is_finished(&mut self, now: Instant) -> bool {
        if now < self.until {
            return false;
        }
        self.waiting.retain(|_, waiting| !waiting.answer.is_closed());
        self.waiting.is_empty()
    }
}

/// Sends `question` over a new connection and returns the response.
pub(super) async fn query_tcp(mut stream: TcpStream, question: &[u8]) -> Option<Vec<u8>> {
    let query = [&random_id().to_be_bytes(), question].concat();
    let length = u16::try_from(query.len()).ok()?;
    stream.write_all(&length.to_be_bytes()).await.ok()?;
    stream.write_all(&query).await.ok()?;
    let length = stream.read_u16().await.ok()?;
    let mut response = vec![0; length.into()];
    stream.read_exact(&mut response).await.ok()?;
    matches_query(&query, &response).then_some(response)
}

/// Returns a query ID that a spoofing attacker cannot predict (RFC 5452, section 4.3).
pub(super) fn random_id() -> u16 {
    let [a, b, ..] = RandomState::new().build_hasher().finish().to_ne_bytes();
    u16::from_ne_bytes([a, b])
}

/// Returns whether the response has the query's ID and question (RFC 5452, section 9.1). Ignores
/// case, which some resolvers change.
pub(super) fn matches_query(query: &[u8], response: &[u8]) -> bool {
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
    async fn next_query(resolver: &UdpSocket) -> (Vec<u8>, SocketAddr) {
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
            assert_eq!(
                matches_query(&query, &message(id, kind, name)),
                expected,
                "{id} {kind:?} {name}"
            );
        }
        assert!(!matches_query(&query, &[]) && !matches_query(&[], &[]));
        // Random IDs should rarely collide.
        let ids: std::collections::BTreeSet<_> = (0..100).map(|_| random_id()).collect();
        assert!(ids.len() > 90, "{ids:?}");
    }

    #[tokio::test]
    async fn ignores_response_to_other_question() {
        let (resolver, address) = resolver().await;
        let resolvers = Resolvers::default();
        let www = question("www.example.");
        let answered = async {
            let (query, client) = next_query(&resolver).await;
            let id = u16::from_be_bytes([query[0], query[1]]);
            for name in ["bad.example.", "www.example."] {
                let response = message(id, MessageType::Response, name);
                resolver.send_to(&response, client).await.unwrap();
            }
        };
        let (response, ()) = tokio::join!(resolvers.query(address, &www, true), answered);
        let taken = Message::from_vec(&response.unwrap()).unwrap();
        assert_eq!(taken.queries[0].name().to_ascii(), "www.example.");
    }

    #[tokio::test]
    async fn shares_and_rotates_source_ports() {
        let (resolver, address) = resolver().await;
        let resolvers = Resolvers::default();
        let names: Vec<Vec<u8>> =
            (0..=MAX_PENDING).map(|number| question(&format!("n{number}.example."))).collect();
        let mut ports = Vec::new();
        for _ in 0..2 {
            let waiting = names.iter().map(|name| resolvers.query(address, name, true));
            let answered = async {
                let mut queries = Vec::new();
                for _ in &names {
                    queries.push(next_query(&resolver).await);
                }
                // Respond in reverse order to check that responses are matched to their queries.
                for (query, client) in queries.iter_mut().rev() {
                    query[2] |= RESPONSE;
                    resolver.send_to(query, *client).await.unwrap();
                }
                queries.into_iter().map(|(_, client)| client.port()).collect::<Vec<u16>>()
            };
            let (responses, source_ports) =
                tokio::join!(futures_util::future::join_all(waiting), answered);
            for (name, response) in names.iter().zip(responses) {
                assert_eq!(response.unwrap()[HEADER..], name[HEADER - 2..]);
            }
            assert!(
                source_ports[..MAX_PENDING].iter().all(|port| *port == source_ports[0]),
                "{source_ports:?}"
            );
            assert_ne!(source_ports[MAX_PENDING], source_ports[0], "the first socket is full");
            ports.extend([source_ports[0], source_ports[MAX_PENDING]]);
            tokio::time::sleep(PORT_LIFETIME).await;
        }
        assert_ne!(ports[..2], ports[2..]);
    }

    #[tokio::test]
    async fn unreachable_resolver_fails_immediately() {
        let (resolver, address) = resolver().await;
        drop(resolver);
        let resolvers = Resolvers::default();
        let wait = Duration::from_secs(20);
        let names = ["a.example.", "b.example."].map(question);
        let ask = |name: usize| resolvers.query(address, &names[name], true);
        assert_eq!(timeout(wait, ask(0)).await.expect("the query should fail immediately"), None);
        let both = async { tokio::join!(ask(0), ask(1)) };
        assert_eq!(
            timeout(wait, both).await.expect("both queries should fail immediately"),
            (None, None)
        );
    }

    #[tokio::test]
    async fn closes_idle_sockets() {
        let (_silent, address) = resolver().await;
        let resolvers = Resolvers::default();
        let www = question("www.example.");
        let sent = resolvers.query(address, &www, true);
        assert!(
            timeout(Duration::from_millis(10), sent).await.is_err(),
            "the query should time out"
        );
        let is_open = || locked(&resolvers.ports)[&address].strong_count() > 0;
        assert!(is_open());
        let begin = Instant::now();
        while is_open() {
            assert!(begin.elapsed() < Duration::from_secs(20), "the socket was not closed");
            tokio::time::sleep(PORT_LIFETIME / 5).await;
        }
    }
}
