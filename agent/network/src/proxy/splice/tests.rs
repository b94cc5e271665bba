//! Tests that forward between a client and a server on loopback.

use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;

use nix::sys::socket::{MsgFlags, send};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::*;

const DEADLINE: Duration = Duration::from_secs(20);

async fn connected() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let connect = TcpStream::connect(listener.local_addr().unwrap());
    let (client, server) = tokio::join!(connect, listener.accept());
    (client.unwrap(), server.unwrap().0)
}

struct Forwarder(JoinHandle<io::Result<()>>);

impl Forwarder {
    /// Waits for the forwarder to finish and returns its result.
    async fn join(self) -> io::Result<()> {
        timeout(DEADLINE, self.0).await.expect("forwarding timed out").unwrap()
    }
}

/// Returns a client, a server and the forwarder between them. `swapped` swaps the two sockets.
async fn start(swapped: bool) -> (TcpStream, TcpStream, Forwarder) {
    start_with_timeout(swapped, HALF_CLOSE_TIMEOUT).await
}

async fn start_with_timeout(
    swapped: bool,
    idle_timeout: Duration,
) -> (TcpStream, TcpStream, Forwarder) {
    let (client, mut inner) = connected().await;
    let (mut outer, server) = connected().await;
    let files = PortQuota::with_capacity(100);
    let forwarder = tokio::spawn(async move {
        forward_bidirectional(&mut inner, &mut outer, &files, idle_timeout).await
    });
    let (near, far) = if swapped { (server, client) } else { (client, server) };
    (near, far, Forwarder(forwarder))
}

async fn read(from: &mut TcpStream, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    timeout(DEADLINE, from.read_exact(&mut bytes))
        .await
        .expect("timed out waiting for data")
        .unwrap();
    bytes
}

async fn read_to_end(from: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    timeout(DEADLINE, from.read_to_end(&mut bytes))
        .await
        .expect("timed out waiting for EOF")
        .unwrap();
    bytes
}

/// Generates pseudorandom bytes with xorshift64.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed;
    let words = std::iter::repeat_with(move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    words.flatten().take(length).collect()
}

/// Sends `bytes` and EOF while reading to EOF.
async fn exchange(mut stream: TcpStream, bytes: &[u8]) -> Vec<u8> {
    let (mut from, mut to) = stream.split();
    let mut received = Vec::new();
    let send = async {
        to.write_all(bytes).await.unwrap();
        to.shutdown().await.unwrap();
    };
    let ((), read) = tokio::join!(send, from.read_to_end(&mut received));
    read.unwrap();
    received
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwards_both_directions_concurrently() {
    let (client, server, forwarder) = start(false).await;
    let (upload, download) = (noise(1, 8 << 20), noise(2, 8 << 20));
    let both = async { tokio::join!(exchange(client, &upload), exchange(server, &download)) };
    let (at_client, at_server) = timeout(DEADLINE, both).await.expect("forwarding timed out");
    assert!(at_server == upload, "{} bytes", at_server.len());
    assert!(at_client == download, "{} bytes", at_client.len());
    forwarder.join().await.unwrap();
}

#[tokio::test]
async fn half_closed_side_still_receives() {
    for swapped in [false, true] {
        let (mut first, mut second, forwarder) = start(swapped).await;
        first.write_all(b"question").await.unwrap();
        first.shutdown().await.unwrap();
        assert_eq!(read_to_end(&mut second).await, b"question");
        for response in [b"one", b"two"] {
            second.write_all(response).await.unwrap();
            assert_eq!(read(&mut first, 3).await, response);
        }
        second.shutdown().await.unwrap();
        assert_eq!(read_to_end(&mut first).await, b"");
        forwarder.join().await.unwrap();
    }
}

#[tokio::test]
async fn reset_closes_both_sides() {
    for swapped in [false, true] {
        let (mut first, mut second, forwarder) = start(swapped).await;
        first.write_all(b"a").await.unwrap();
        assert_eq!(read(&mut second, 1).await, b"a");
        first.set_zero_linger().unwrap();
        drop(first);
        assert!(forwarder.join().await.is_err());
        let ended = timeout(DEADLINE, second.read(&mut [0]))
            .await
            .expect("the other side should be closed");
        assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
    }
}

/// Otherwise a client could exhaust the quota with half-closed connections.
#[tokio::test]
async fn idle_half_closed_connection_times_out() {
    for swapped in [false, true] {
        let idle_timeout = Duration::from_millis(400);
        let (mut first, mut second, forwarder) = start_with_timeout(swapped, idle_timeout).await;
        first.shutdown().await.unwrap();
        assert_eq!(read_to_end(&mut second).await, b"");
        // Traffic keeps the connection open.
        for _ in 0..10 {
            second.write_all(b"a").await.unwrap();
            assert_eq!(read(&mut first, 1).await, b"a");
            tokio::time::sleep(idle_timeout / 4).await;
        }
        assert_eq!(forwarder.join().await.unwrap_err().kind(), ErrorKind::TimedOut);
    }
}

#[tokio::test]
async fn forwards_small_writes_immediately() {
    let (mut client, mut server, forwarder) = start(false).await;
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();
    for byte in 0..=255 {
        client.write_all(&[byte]).await.unwrap();
        assert_eq!(read(&mut server, 1).await, [byte]);
        server.write_all(&[byte, byte]).await.unwrap();
        assert_eq!(read(&mut client, 2).await, [byte, byte]);
    }
    // More writes than a pipe has buffers.
    let many = noise(3, 5000);
    for byte in &many {
        client.write_all(std::slice::from_ref(byte)).await.unwrap();
    }
    assert!(read(&mut server, many.len()).await == many);
    drop((client, server));
    forwarder.join().await.unwrap();
}

#[tokio::test]
async fn applies_backpressure_without_losing_data() {
    let (mut client, mut server, forwarder) = start(false).await;
    let block = noise(4, 65_536);
    let mut sent = 0;
    let pause = Duration::from_millis(500);
    while let Ok(more) = timeout(pause, client.write(&block[sent % block.len()..])).await {
        sent += more.unwrap();
        assert!(sent < 1 << 30, "the sender was never blocked");
    }
    let mut received = 0;
    while received < sent {
        let part = read(&mut server, (sent - received).min(50_000)).await;
        let wanted = block.iter().cycle().skip(received % block.len());
        assert!(part.iter().eq(wanted.take(part.len())), "after {received} bytes");
        received += part.len();
        if received < 1 << 20 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    drop(client);
    assert_eq!(read_to_end(&mut server).await, b"");
    drop(server);
    forwarder.join().await.unwrap();
}

#[tokio::test]
async fn resumes_after_idle_period() {
    let (mut client, mut server, forwarder) = start(false).await;
    for part in [&noise(7, COPY_BUFFER_SIZE)[..], b"after"] {
        client.write_all(part).await.unwrap();
        assert_eq!(read(&mut server, part.len()).await, part);
        tokio::time::sleep(PIPE_IDLE_TIMEOUT + Duration::from_millis(200)).await;
    }
    drop((client, server));
    forwarder.join().await.unwrap();
}

#[tokio::test]
async fn urgent_data_does_not_stall_forwarding() {
    let (mut client, mut server, forwarder) = start(false).await;
    // The first round is copied, and the second is spliced.
    for length in [2, COPY_BUFFER_SIZE + 2] {
        client.write_all(&noise(8, length)).await.unwrap();
        assert_eq!(send(client.as_raw_fd(), b"!", MsgFlags::MSG_OOB).unwrap(), 1);
        client.write_all(b"cd").await.unwrap();
        assert!(read(&mut server, length + 2).await.ends_with(b"cd"), "after {length} bytes");
    }
    drop(client);
    assert_eq!(read_to_end(&mut server).await, b"");
    drop(server);
    forwarder.join().await.unwrap();
}

#[tokio::test]
async fn copies_without_pipe() {
    let (mut client, inner) = connected().await;
    let (mut outer, mut server) = connected().await;
    let (_, mut to) = outer.split();
    client.write_all(b"question").await.unwrap();
    inner.readable().await.unwrap();
    assert_eq!(copy(&inner, &mut to, &Activity::default()).await.unwrap(), SourceState::Idle);
    assert_eq!(read(&mut server, 8).await, b"question");
    assert_eq!(
        copy(&inner, &mut to, &Activity::default()).await.unwrap(),
        SourceState::Idle,
        "no data is pending"
    );
    client.shutdown().await.unwrap();
    inner.readable().await.unwrap();
    assert_eq!(copy(&inner, &mut to, &Activity::default()).await.unwrap(), SourceState::Eof);
}

#[tokio::test]
async fn delivers_response_after_write_to_server_fails() {
    let (mut client, mut inner) = connected().await;
    let (mut outer, server) = connected().await;
    outer.shutdown().await.unwrap();
    client.write_all(b"more").await.unwrap();
    let carry = async move {
        forward_bidirectional(&mut inner, &mut outer, &PortQuota::with_capacity(100), DEADLINE)
            .await
            .unwrap_err()
    };
    let response = noise(5, 8 << 20);
    let (_, _, received) =
        tokio::join!(carry, exchange(server, &response), read_to_end(&mut client));
    assert!(received == response, "{} bytes", received.len());
}

#[tokio::test]
async fn delivers_full_response_while_client_keeps_sending() {
    let (mut client, mut inner) = connected().await;
    let (mut outer, server) = connected().await;
    outer.shutdown().await.unwrap();
    client.set_nodelay(true).unwrap();
    let carry = async move {
        forward_bidirectional(&mut inner, &mut outer, &PortQuota::with_capacity(100), DEADLINE)
            .await
            .unwrap_err()
    };
    let talk = async {
        let (mut buffer, mut received) = ([0; 4096], 0);
        while let Ok(more @ 1..) = client.read(&mut buffer).await {
            received += more;
            let _ = client.write_all(b"more").await;
            tokio::task::yield_now().await;
        }
        received
    };
    let response = noise(6, 8 << 20);
    let (_, _, received) = tokio::join!(carry, exchange(server, &response), talk);
    assert_eq!(received, response.len());
}
