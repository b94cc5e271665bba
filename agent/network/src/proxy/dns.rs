//! Embedded DNS server for containers, running in the proxy process.
//!
//! Names on container networks are resolved from the desired state. Other queries are forwarded to
//! the host's resolvers. The server listens on each network's gateway address, and the firewall
//! redirects port 53 to it to avoid conflicts with a DNS server on the host.

mod answer;
mod cache;
mod counters;
mod egress;
mod forward;
mod rate_limit;
mod recv_batch;
mod resolvers;
mod socket_pool;
#[cfg(test)]
mod testing;
mod worker_thread;
mod zone;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use rustix::net::sockopt::socket_type;
use rustix::net::{SendFlags, SocketType, sendto};
use serde::{Deserialize, Serialize};
use shoal_lock::{Mutex, MutexGuard, RwLock};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};
use tokio::task::JoinHandle;

use crate::model::desired::Desired;
use crate::proxy::fd_quota::{self, FdQuota};
use answer::Answer;
pub use counters::DnsCounters;
use counters::increment;
use forward::{ClientNamespace, Forwarder};
use rate_limit::RateLimiter;
use recv_batch::RecvBatch;
pub(crate) use socket_pool::{PoolsByClient, SocketPool};
use worker_thread::WorkerThread;
use zone::{ZoneUpdate, Zones};

/// Time after which a TCP client that is idle or not reading responses is disconnected (RFC 7766,
/// section 6.2.3).
const TCP_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Delay before reading from a socket again after an error.
const RECV_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// In-flight queries may use the file descriptor limit divided by this value, up to `MAX_FDS`. If
/// the resolvers are unresponsive, each query can hold a descriptor and a host port for seconds.
const FD_LIMIT_DIVISOR: usize = 8;
const MAX_FDS: usize = 4096;
/// Divisor that limits each client to a fraction of the descriptors not used by others, to prevent
/// starvation.
const CLIENT_SHARE_DIVISOR: usize = 8;

/// DNS records and upstream configuration.
#[derive(Debug, Default)]
struct DnsConfig {
    zones: Zones,
    /// Path to the host's resolv.conf.
    resolv_conf: PathBuf,
}

/// Changes to the DNS records and upstream configuration.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DnsUpdate {
    /// Whether `zones` replaces all records.
    is_complete: bool,
    zones: ZoneUpdate,
    resolv_conf: PathBuf,
}

impl DnsUpdate {
    /// Returns the update for a server that has the records of `before`, or `None` if it needs none.
    /// Without `before`, the update is complete.
    pub(crate) fn between(
        before: Option<&Desired>,
        now: &Desired,
        resolv_conf: &Path,
    ) -> Option<Self> {
        let zones = ZoneUpdate::between(before.unwrap_or(&Desired::default()), now);
        let is_complete = before.is_none();
        let resolv_conf = resolv_conf.to_owned();
        (is_complete || !zones.is_empty()).then_some(Self { is_complete, zones, resolv_conf })
    }
}

/// The node's DNS server.
pub(crate) struct Dns {
    thread: WorkerThread,
    state: ServerState,
}

/// State shared by all DNS listeners.
#[derive(Clone)]
struct ServerState {
    /// Locked for one query or one update at a time.
    names: Arc<RwLock<DnsConfig>>,
    forwarder: Arc<Forwarder>,
    /// Sockets of the clients whose upstream queries are sent from their own network namespace.
    pools: Arc<Mutex<PoolsByClient>>,
    fd_quota: Arc<FdQuota<IpAddr>>,
    limiter: Arc<Mutex<RateLimiter>>,
    /// Receive buffers. All sockets share them because they are served on one thread.
    queries: Arc<Mutex<RecvBatch>>,
    counters: Arc<DnsCounters<AtomicU64>>,
}

impl ServerState {
    fn new(names: DnsConfig, fd_quota: FdQuota<IpAddr>) -> Self {
        let names = Arc::new(RwLock::new(names));
        let (forwarder, pools, limiter, queries, counters) = Default::default();
        Self { names, forwarder, pools, fd_quota: Arc::new(fd_quota), limiter, queries, counters }
    }

    fn answer(&self, client: SocketAddr, query: &[u8], is_udp: bool) -> Answer {
        answer::answer(&self.names.read().zones, client.ip(), query, is_udp)
    }

    /// Receives and handles one batch of queries. Returns whether more may be pending.
    fn handle_batch(&self, socket: &Arc<UdpSocket>) -> io::Result<bool> {
        let mut queries = locked(&self.queries);
        let has_more = queries.receive(socket)?;
        let mut limiter = locked(&self.limiter);
        let now = Instant::now();
        for (query, client) in queries.iter() {
            if !limiter.admits(client.ip(), now) {
                increment(&self.counters.rate_limited);
            } else if let Some(response) = answer_datagram(socket, query, client, self) {
                send_response(socket, client, &response);
            }
        }
        Ok(has_more)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl Dns {
    /// Starts the DNS worker thread.
    ///
    /// # Errors
    ///
    /// Returns an error if the thread cannot be started.
    pub(crate) fn new() -> io::Result<Self> {
        let fd_quota = MAX_FDS.min(fd_quota::raise_fd_limit() / FD_LIMIT_DIVISOR);
        let state =
            ServerState::new(DnsConfig::default(), FdQuota::new(fd_quota, CLIENT_SHARE_DIVISOR));
        Ok(Self { thread: WorkerThread::start()?, state })
    }

    /// Applies an update atomically.
    pub(crate) fn update(&self, DnsUpdate { is_complete, zones, resolv_conf }: DnsUpdate) {
        let names = &self.state.names;
        if !is_complete {
            names.write().zones.apply(zones);
            return;
        }
        // Queries are answered while the new zones are built and the old ones are freed.
        let zones = names.read().zones.replacement(zones);
        let _old = std::mem::replace(&mut *names.write(), DnsConfig { zones, resolv_conf });
    }

    /// Replaces the clients whose upstream queries are sent from their own network namespace.
    pub(crate) fn set_pools(&self, pools: PoolsByClient) {
        *locked(&self.state.pools) = pools;
    }

    /// Spawns a task that serves queries on a listening socket until it is aborted.
    pub(crate) fn serve(&self, socket: OwnedFd) -> io::Result<JoinHandle<()>> {
        let thread = &self.thread.handle;
        // Register the socket with the worker thread's runtime.
        let _entered = thread.enter();
        let state = self.state.clone();
        Ok(match socket_type(&socket)? {
            SocketType::STREAM => {
                thread.spawn(serve_tcp(TcpListener::from_std(socket.into())?, state))
            }
            _ => thread.spawn(serve_udp(UdpSocket::from_std(socket.into())?, state)),
        })
    }

    pub(crate) fn counters(&self) -> &DnsCounters<AtomicU64> {
        &self.state.counters
    }

    /// Returns whether no queries are in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.state.fd_quota.is_unused()
    }
}

/// Serves queries on a UDP socket. Local names are answered inline and in order, and forwarded
/// queries run concurrently. Cancel safe: no received query is left unhandled at an await point.
async fn serve_udp(socket: UdpSocket, state: ServerState) {
    let socket = Arc::new(socket);
    loop {
        let ready = socket.readable().await;
        match ready.and_then(|()| state.handle_batch(&socket)) {
            // Let TCP connections, other sockets and forwarded queries make progress.
            Ok(true) => tokio::task::yield_now().await,
            Ok(false) => {}
            Err(error) => {
                // Errors caused by a client are transient, but others would cause a busy loop.
                tracing::debug!(%error, "cannot receive DNS queries");
                tokio::time::sleep(RECV_RETRY_INTERVAL).await;
            }
        }
    }
}

/// Handles one UDP query synchronously, so that it is not lost during a handover to another
/// process. Returns `None` if the query is forwarded or ignored.
fn answer_datagram(
    socket: &Arc<UdpSocket>,
    query: &[u8],
    client: SocketAddr,
    state: &ServerState,
) -> Option<Vec<u8>> {
    let is_udp = true;
    match state.answer(client, query, is_udp) {
        Answer::Response(response) => {
            increment(&state.counters.local);
            Some(response)
        }
        Answer::Ignore => None,
        Answer::Forward => {
            let Some(permit) = state.fd_quota.try_acquire(client.ip(), 1) else {
                increment(&state.counters.rate_limited);
                return answer::server_failure(query);
            };

            let state = state.clone();
            let socket = Arc::clone(socket);
            let query = query.to_vec();
            tokio::spawn(async move {
                // Hold the permit until the query has finished.
                let _permit = permit;
                if let Some(response) = forward(&state, client, &query, is_udp).await {
                    send_response(&socket, client, &response);
                }
            });
            None
        }
    }
}

/// Sends a UDP response without waiting. Errors are ignored because DNS clients retry.
fn send_response(socket: &UdpSocket, client: SocketAddr, response: &[u8]) {
    let _ = sendto(socket, response, SendFlags::DONTWAIT, &client);
}

async fn serve_tcp(listener: TcpListener, state: ServerState) {
    loop {
        let Ok((stream, client)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            continue;
        };
        // One descriptor for the client and one for the upstream resolver.
        let Some(permit) = state.fd_quota.try_acquire(client.ip(), 2) else { continue };
        let served = serve_stream(stream, client, state.clone(), TCP_IDLE_TIMEOUT);
        tokio::spawn(async move {
            // Hold the permit until the connection is closed.
            let _permit = permit;
            served.await;
        });
    }
}

/// Serves a TCP connection. Each message has a two-byte length prefix (RFC 1035, section 4.2.2).
async fn serve_stream(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    client: SocketAddr,
    state: ServerState,
    idle_timeout: Duration,
) {
    loop {
        let next = tokio::time::timeout(idle_timeout, async {
            let length = stream.read_u16().await?;
            let mut query = vec![0; length.into()];
            stream.read_exact(&mut query).await?;
            Ok::<_, io::Error>(query)
        });
        let Ok(Ok(query)) = next.await else { return };
        let Some(response) = respond(&state, client, &query).await else { return };

        let Ok(length) = u16::try_from(response.len()) else { return };
        let mut framed = length.to_be_bytes().to_vec();
        framed.extend(response);
        let written = tokio::time::timeout(idle_timeout, stream.write_all(&framed)).await;
        if !matches!(written, Ok(Ok(()))) {
            return;
        }
        // Keep a client that pipelines queries from starving the others.
        tokio::task::yield_now().await;
    }
}

/// Returns the response to a TCP query, or `None` if the message is not a query.
async fn respond(state: &ServerState, client: SocketAddr, query: &[u8]) -> Option<Vec<u8>> {
    let is_udp = false;
    match state.answer(client, query, is_udp) {
        Answer::Response(response) => {
            increment(&state.counters.local);
            Some(response)
        }
        Answer::Forward => forward(state, client, query, is_udp).await,
        Answer::Ignore => None,
    }
}

/// Forwards a query to the client's configured resolvers, or to the host's by default.
async fn forward(
    state: &ServerState,
    client: SocketAddr,
    query: &[u8],
    is_udp: bool,
) -> Option<Vec<u8>> {
    let (configured, resolv_conf) = {
        let names = state.names.read();
        // For a client without external connectivity, this returns only internal resolvers.
        let configured = names.zones.resolvers(client.ip());
        if configured.is_empty() && !names.zones.has_external_access(client.ip()) {
            increment(&state.counters.local);
            return answer::no_such_name(query);
        }
        (configured.to_vec(), names.resolv_conf.clone())
    };

    let mut servers = match configured.as_slice() {
        [] => state.forwarder.host_servers(&resolv_conf),
        configured => configured.iter().map(|address| (*address, 53).into()).collect(),
    };

    let client = client.ip().to_canonical();
    let pool = locked(&state.pools).get(&client).cloned();
    let uses_host_servers = configured.is_empty();

    // A resolver on the host's loopback address would send the query past the client's tunnel.
    if let Some(pool) = &pool
        && uses_host_servers
        && servers.iter().any(|server| server.ip().is_loopback())
    {
        let gateways = state.names.read().zones.gateways(client);
        if !pool.has_direct_route(&gateways).await {
            servers = forward::without_loopback(servers);
        }
    }

    let namespace = pool.map(|pool| ClientNamespace { client, pool, uses_host_servers });
    let response = state.forwarder.resolve(query, is_udp, servers, namespace.as_ref()).await;

    let DnsCounters { forwarded, failed, .. } = &*state.counters;
    increment(if response.is_some() { forwarded } else { failed });
    response.or_else(|| answer::server_failure(query))
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{Message, MessageType, ResponseCode};
    use tokio::time::timeout;

    use super::*;

    fn question(number: u16) -> Vec<u8> {
        testing::message(number, MessageType::Query, &format!("n{number}.example.com."))
    }

    fn state(names: DnsConfig) -> ServerState {
        ServerState::new(names, FdQuota::new(20, 2))
    }

    #[tokio::test]
    async fn disconnects_client_that_does_not_read() {
        // The buffer is too small for a whole response.
        let (mut client, server) = tokio::io::duplex(8);
        let (client_at, idle) = (([10, 1, 0, 9], 1).into(), Duration::from_millis(50));
        let served =
            tokio::spawn(serve_stream(server, client_at, state(DnsConfig::default()), idle));
        let question = question(1);
        client.write_u16(question.len() as u16).await.unwrap();
        client.write_all(&question).await.unwrap();
        timeout(Duration::from_secs(20), served)
            .await
            .expect("the client should be disconnected")
            .unwrap();
    }

    /// The test blocks the only thread of the main runtime.
    #[tokio::test]
    async fn responds_while_main_runtime_is_blocked() {
        let dns = Dns::new().unwrap();
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let address = socket.local_addr().unwrap();
        let _served = dns.serve(socket.into()).unwrap();
        let client = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        client.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        client.send_to(&question(1), address).unwrap();
        assert!(client.recv_from(&mut [0; 512]).is_ok());
    }

    #[tokio::test]
    async fn limits_inflight_queries_per_client() {
        // Binding port 53 requires root.
        if shoal_prereq::lacks_root() {
            return;
        }
        let silent = UdpSocket::bind("127.7.7.7:53").await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let resolv_conf = dir.path().join("resolv.conf");
        std::fs::write(&resolv_conf, "nameserver 127.7.7.7\n").unwrap();
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let loopback = crate::Network {
            id: "loopback".to_owned(),
            name: "loopback".to_owned(),
            subnet: "127.0.0.0/24".parse().unwrap(),
            gateway: std::net::Ipv4Addr::LOCALHOST,
            subnet6: None,
            pairs: Default::default(),
            policy: Default::default(),
            internal: false,
            lan: None,
        };
        let desired = Desired { networks: vec![loopback], ..Desired::default() };
        let served = tokio::spawn(serve_udp(
            socket,
            state(DnsConfig { zones: Zones::from_desired(&desired), resolv_conf }),
        ));

        let wait = Duration::from_secs(1);
        let greedy = UdpSocket::bind("127.0.0.2:0").await.unwrap();
        let mut buffer = [0; 512];
        let mut refused = 0;
        // Retry until the server responds.
        while refused == 0 {
            for number in 0..50 {
                let _ = greedy.send_to(&question(number), address).await;
            }
            while let Ok(received) = timeout(wait / 4, greedy.recv_from(&mut buffer)).await {
                let Ok((length, _)) = received else { continue };
                let response = Message::from_vec(&buffer[..length]).unwrap();
                assert_eq!(response.metadata.response_code, ResponseCode::ServFail);
                refused += 1;
            }
        }
        assert_eq!(refused, 40);
        let mut forwarded = 0;
        while timeout(wait / 4, silent.recv_from(&mut buffer)).await.is_ok() {
            forwarded += 1;
        }
        assert_eq!(forwarded, 10);
        let other = UdpSocket::bind("127.0.0.3:0").await.unwrap();
        other.send_to(&question(99), address).await.unwrap();
        timeout(wait, silent.recv_from(&mut buffer))
            .await
            .expect("the query should be forwarded")
            .unwrap();
        served.abort();
    }
}
