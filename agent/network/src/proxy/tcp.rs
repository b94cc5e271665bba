//! TCP: a connection in, a connection out, bytes both ways.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::published_ports::{Choice, PortFiles, Targets};
use super::{proxy_protocol, splice};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Out of file descriptors: wait for some to be closed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A side that has been quiet for so long is asked whether it is still there,
const QUIET: Duration = Duration::from_secs(60);
/// this often until it answers; after the last time the connection ends.
const ASK_EVERY: Duration = Duration::from_secs(15);
const ASK_TIMES: u32 = 4;

pub(super) async fn serve(
    listener: TcpListener,
    targets: watch::Receiver<Targets>,
    files: PortFiles,
) {
    let mut turn: usize = 0;
    loop {
        let Ok(client) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        // One in and one out. Too many: this one is closed at once.
        let Some(own) = files.take(2) else { continue };
        turn = turn.wrapping_add(1);
        let choice = targets.borrow().get(&files.key).cloned().unwrap_or_default();
        let files = files.clone();
        tokio::spawn(async move {
            let _own = own;
            forward(client, choice, turn, files).await;
        });
    }
}

/// Tries each endpoint once. With none to be had, the client's connection is reset: an end would look like an answer.
async fn forward(
    (mut client, address): (TcpStream, SocketAddr),
    choice: Arc<Choice>,
    turn: usize,
    files: PortFiles,
) {
    let header = match (choice.proxy_protocol, client.local_addr()) {
        (false, _) => Vec::new(),
        (true, Ok(own)) => proxy_protocol::header(address, own),
        (true, Err(_)) => return,
    };
    for target in choice.order(address.ip().to_canonical(), turn) {
        let connect = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(target));
        let Ok(Ok(mut server)) = connect.await else { continue };
        for side in [&client, &server] {
            // Small writes go out at once; a socket that can't is only slower.
            let _ = side.set_nodelay(true);
            // Nor is it worth the connection.
            let _ = keep_alive(side);
        }
        if server.write_all(&header).await.is_err() {
            continue;
        }
        // Either side breaking off ends both; there is nobody to tell.
        let _ = splice::both_ways(&mut client, &mut server, &files, splice::HALF_CLOSED).await;
        return;
    }
    // One that can't be reset is closed.
    let _ = client.set_zero_linger();
}

/// A side whose host has gone says nothing any more: without this, the connection would stay for ever.
fn keep_alive(side: &TcpStream) -> rustix::io::Result<()> {
    sockopt::set_tcp_keepidle(side, QUIET)?;
    sockopt::set_tcp_keepintvl(side, ASK_EVERY)?;
    sockopt::set_tcp_keepcnt(side, ASK_TIMES)?;
    sockopt::set_socket_keepalive(side, true)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::AsyncReadExt;

    use super::*;

    async fn listen() -> TcpListener {
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap()
    }

    fn leading_to(files: &PortFiles, endpoint: &TcpListener, proxy_protocol: bool) -> Targets {
        let endpoints = vec![endpoint.local_addr().unwrap()];
        let choice = Choice { endpoints, sticky: false, proxy_protocol };
        Targets::from([(files.key, choice.into())])
    }

    /// The kernel's timers of sockets with that port here or there: 2 is one of keepalive (proc_net_tcp.txt).
    fn kept_alive(port: u16) -> usize {
        let table = std::fs::read_to_string("/proc/self/net/tcp").unwrap();
        let is_its = |line: &&str| line.contains(&format!(":{port:04X} "));
        let timer =
            |line: &str| line.split_whitespace().nth(5).is_some_and(|one| one.starts_with("02"));
        table.lines().filter(is_its).filter(|line| timer(line)).count()
    }

    #[tokio::test]
    async fn a_client_that_is_gone_without_a_word_is_found_out() {
        let (endpoint, listener) = (listen().await, listen().await);
        let (own, to) = (listener.local_addr().unwrap(), endpoint.local_addr().unwrap());
        let files = PortFiles::of_one(100);
        let (_targets, targets) = watch::channel(leading_to(&files, &endpoint, false));
        let served = tokio::spawn(serve(listener, targets, files));
        let mut client = TcpStream::connect(own).await.unwrap();
        client.write_all(b"a").await.unwrap();
        let (mut server, _) = endpoint.accept().await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), b'a');
        // Neither the client nor the endpoint asks for it.
        assert_eq!((kept_alive(own.port()), kept_alive(to.port())), (1, 1));
        served.abort();
    }

    #[tokio::test]
    async fn a_client_for_whom_nobody_is_there_is_told_so() {
        let listener = listen().await;
        let own = listener.local_addr().unwrap();
        let (_targets, targets) = watch::channel(Targets::new());
        let served = tokio::spawn(serve(listener, targets, PortFiles::of_one(100)));
        let mut client = TcpStream::connect(own).await.unwrap();
        let error = client.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        served.abort();
    }

    #[tokio::test]
    async fn an_endpoint_is_told_its_client_before_all_else_where_it_is_to_be() {
        for proxy_protocol in [true, false] {
            let endpoint = listen().await;
            let listener = listen().await;
            let own = listener.local_addr().unwrap();
            let files = PortFiles::of_one(100);
            let targets = leading_to(&files, &endpoint, proxy_protocol);
            let (_targets, targets) = watch::channel(targets);
            let served = tokio::spawn(serve(listener, targets, files));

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
    async fn one_too_many_is_closed_and_those_that_are_there_go_on() {
        let endpoint = listen().await;
        let listener = listen().await;
        let own = listener.local_addr().unwrap();
        let files = PortFiles::of_one(4);
        let (_targets, targets) = watch::channel(leading_to(&files, &endpoint, false));
        let served = tokio::spawn(serve(listener, targets, files));
        let patience = Duration::from_secs(10);
        // What a connection has taken for its pipes it gives back when it has been quiet.
        let enter = async || loop {
            let mut client = TcpStream::connect(own).await.unwrap();
            let _ = client.write_all(b"a").await;
            let accepted = tokio::time::timeout(Duration::from_millis(500), endpoint.accept());
            if let Ok(Ok((mut server, _))) = accepted.await {
                assert_eq!(server.read_u8().await.unwrap(), b'a');
                return (client, server);
            }
        };
        let enter = async || tokio::time::timeout(patience, enter()).await.expect("none goes in");
        let mut held = vec![enter().await, enter().await];
        let mut refused = TcpStream::connect(own).await.unwrap();
        let end = tokio::time::timeout(patience, refused.read(&mut [0])).await;
        assert!(matches!(end.expect("it is held"), Ok(0) | Err(_)));
        // There are no files for pipes either.
        for (client, server) in &mut held {
            client.write_all(b"b").await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), b'b');
        }
        drop(held.pop());
        held.push(enter().await);
        served.abort();
    }
}
