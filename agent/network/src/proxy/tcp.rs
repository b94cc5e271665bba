//! TCP proxy for published ports.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::published_ports::{Backends, PortQuota, Targets};
use super::{proxy_protocol, relay_source, splice};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after an accept error, such as running out of file descriptors.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Idle time before the first TCP keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
/// Interval between TCP keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 4;

pub(super) async fn serve(listener: Arc<TcpListener>, targets: Targets, files: PortQuota) {
    let mut counter: usize = 0;
    loop {
        let Ok(client) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            continue;
        };
        // One descriptor for the client and one for the backend. Over quota, close the connection.
        let Some(permit) = files.take(2) else { continue };
        counter = counter.wrapping_add(1);
        let backends = Arc::clone(&targets.borrow());
        let files = files.clone();
        tokio::spawn(async move {
            // Hold the permit until the connection is closed.
            let _permit = permit;
            forward(client, backends, counter, files).await;
        });
    }
}

/// Forwards a connection, trying each backend once. If all fail, resets the client, because a clean
/// EOF would look like an empty response.
async fn forward(
    (mut client, address): (TcpStream, SocketAddr),
    backends: Arc<Backends>,
    counter: usize,
    files: PortQuota,
) {
    let header = match (backends.proxy_protocol, client.local_addr()) {
        (false, _) => Vec::new(),
        (true, Ok(local)) => proxy_protocol::header(address, local),
        (true, Err(_)) => return,
    };

    // With the PROXY protocol, the backend must trust the proxy, and learns the real client.
    let ttl = if backends.proxy_protocol { None } else { relay_source::ttl_for(address) };

    for target in backends.order(address.ip().to_canonical(), counter) {
        let connect = tokio::time::timeout(CONNECT_TIMEOUT, connect_with(ttl, target));
        let Ok(Ok(mut server)) = connect.await else { continue };

        for side in [&client, &server] {
            // Best effort: failing to disable Nagle's algorithm only adds latency.
            let _ = side.set_nodelay(true);
            // Keepalive is also best effort.
            let _ = keep_alive(side);
        }
        if server.write_all(&header).await.is_err() {
            continue;
        }

        // An error on either side closes both, so there is nothing to report.
        let _ = splice::forward_bidirectional(
            &mut client,
            &mut server,
            &files,
            splice::HALF_CLOSE_TIMEOUT,
        )
        .await;
        return;
    }

    // If this fails, the connection is closed normally.
    let _ = client.set_zero_linger();
}

/// Connects to the IPv4 address `target`, with `ttl` if there is one.
async fn connect_with(ttl: Option<u32>, target: SocketAddr) -> io::Result<TcpStream> {
    let Some(ttl) = ttl else { return TcpStream::connect(target).await };
    let socket = TcpSocket::new_v4()?;
    sockopt::set_ip_ttl(&socket, ttl)?;
    socket.connect(target).await
}

/// Enables TCP keepalive, so that connections to dead hosts are eventually closed.
fn keep_alive(side: &TcpStream) -> rustix::io::Result<()> {
    sockopt::set_tcp_keepidle(side, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(side, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(side, KEEPALIVE_PROBES)?;
    sockopt::set_socket_keepalive(side, true)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::AsyncReadExt;
    use tokio::sync::watch;

    use super::*;

    async fn listen() -> TcpListener {
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap()
    }

    fn targets_for(endpoint: &TcpListener, proxy_protocol: bool) -> Arc<Backends> {
        let endpoints = vec![endpoint.local_addr().unwrap()];
        Arc::new(Backends { endpoints, sticky: false, proxy_protocol })
    }

    /// Counts the sockets with this local or remote port that have a keepalive timer (type 2 in
    /// proc_net_tcp.txt).
    fn count_keepalive_sockets(port: u16) -> usize {
        let table = std::fs::read_to_string("/proc/self/net/tcp").unwrap();
        let is_its = |line: &&str| line.contains(&format!(":{port:04X} "));
        let timer = |line: &str| {
            line.split_whitespace().nth(5).is_some_and(|timer| timer.starts_with("02"))
        };
        table.lines().filter(is_its).filter(|line| timer(line)).count()
    }

    #[tokio::test]
    async fn enables_keepalive_on_both_sides() {
        let (endpoint, listener) = (listen().await, listen().await);
        let (own, to) = (listener.local_addr().unwrap(), endpoint.local_addr().unwrap());
        let files = PortQuota::with_capacity(100);
        let (_targets, targets) = watch::channel(targets_for(&endpoint, false));
        let served = tokio::spawn(serve(listener.into(), targets, files));
        let mut client = TcpStream::connect(own).await.unwrap();
        client.write_all(b"a").await.unwrap();
        let (mut server, _) = endpoint.accept().await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), b'a');
        // Only the proxy's sockets use keepalive.
        assert_eq!(
            (count_keepalive_sockets(own.port()), count_keepalive_sockets(to.port())),
            (1, 1)
        );
        served.abort();
    }

    #[tokio::test]
    async fn resets_client_without_backends() {
        let listener = listen().await;
        let own = listener.local_addr().unwrap();
        let (_targets, targets) = watch::channel(Arc::default());
        let served = tokio::spawn(serve(listener.into(), targets, PortQuota::with_capacity(100)));
        let mut client = TcpStream::connect(own).await.unwrap();
        let error = client.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        served.abort();
    }

    #[tokio::test]
    async fn sends_proxy_header_first_when_enabled() {
        for proxy_protocol in [true, false] {
            let endpoint = listen().await;
            let listener = listen().await;
            let own = listener.local_addr().unwrap();
            let files = PortQuota::with_capacity(100);
            let targets = targets_for(&endpoint, proxy_protocol);
            let (_targets, targets) = watch::channel(targets);
            let served = tokio::spawn(serve(listener.into(), targets, files));

            let mut client = TcpStream::connect(own).await.unwrap();
            client.write_all(b"hello").await.unwrap();
            client.shutdown().await.unwrap();
            let (mut server, _) = endpoint.accept().await.unwrap();
            let mut received = Vec::new();
            server.read_to_end(&mut received).await.unwrap();
            let mut wanted = match proxy_protocol {
                true => proxy_protocol::header(client.local_addr().unwrap(), own),
                false => Vec::new(),
            };
            wanted.extend(b"hello");
            assert_eq!(received, wanted);
            served.abort();
        }
    }

    #[tokio::test]
    async fn rejects_connections_over_quota() {
        let endpoint = listen().await;
        let listener = listen().await;
        let own = listener.local_addr().unwrap();
        let files = PortQuota::with_capacity(4);
        let (_targets, targets) = watch::channel(targets_for(&endpoint, false));
        let served = tokio::spawn(serve(listener.into(), targets, files));
        let timeout = Duration::from_secs(10);
        // An idle connection releases the descriptors of its pipes.
        let enter = async || loop {
            let mut client = TcpStream::connect(own).await.unwrap();
            let _ = client.write_all(b"a").await;
            let accepted = tokio::time::timeout(Duration::from_millis(500), endpoint.accept());
            if let Ok(Ok((mut server, _))) = accepted.await {
                assert_eq!(server.read_u8().await.unwrap(), b'a');
                return (client, server);
            }
        };
        let enter = async || {
            tokio::time::timeout(timeout, enter()).await.expect("a connection should be accepted")
        };
        let mut held = vec![enter().await, enter().await];
        let mut refused = TcpStream::connect(own).await.unwrap();
        let end = tokio::time::timeout(timeout, refused.read(&mut [0])).await;
        assert!(matches!(end.expect("the excess connection should be closed"), Ok(0) | Err(_)));
        // Forwarding works even without descriptors for pipes.
        for (client, server) in &mut held {
            client.write_all(b"b").await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), b'b');
        }
        drop(held.pop());
        held.push(enter().await);
        served.abort();
    }
}
