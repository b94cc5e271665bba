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
    let (one, other) = tokio::join!(connect, listener.accept());
    (one.unwrap(), other.unwrap().0)
}

struct Carried(JoinHandle<io::Result<()>>);

impl Carried {
    /// Waits for the forwarder to finish and returns its result.
    async fn end(self) -> io::Result<()> {
        timeout(DEADLINE, self.0).await.expect("forwarding timed out").unwrap()
    }
}

/// Returns a client, a server and the forwarder between them. `turned` swaps the two sockets.
async fn between(turned: bool) -> (TcpStream, TcpStream, Carried) {
    patiently_between(turned, HALF_CLOSED).await
}

async fn patiently_between(turned: bool, patience: Duration) -> (TcpStream, TcpStream, Carried) {
    let (client, mut inner) = connected().await;
    let (mut outer, server) = connected().await;
    let files = PortFiles::of_one(100);
    let carried =
        tokio::spawn(async move { both_ways(&mut inner, &mut outer, &files, patience).await });
    let (one, other) = if turned { (server, client) } else { (client, server) };
    (one, other, Carried(carried))
}

async fn read(from: &mut TcpStream, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    timeout(DEADLINE, from.read_exact(&mut bytes)).await.expect("timed out waiting for data").unwrap();
    bytes
}

async fn read_to_end(from: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    timeout(DEADLINE, from.read_to_end(&mut bytes)).await.expect("timed out waiting for EOF").unwrap();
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
    let (client, server, carried) = between(false).await;
    let (there, back) = (noise(1, 8 << 20), noise(2, 8 << 20));
    let both = async { tokio::join!(exchange(client, &there), exchange(server, &back)) };
    let (at_client, at_server) = timeout(DEADLINE, both).await.expect("forwarding timed out");
    assert!(at_server == there, "{} bytes", at_server.len());
    assert!(at_client == back, "{} bytes", at_client.len());
    carried.end().await.unwrap();
}

#[tokio::test]
async fn half_closed_side_still_receives() {
    for turned in [false, true] {
        let (mut first, mut second, carried) = between(turned).await;
        first.write_all(b"question").await.unwrap();
        first.shutdown().await.unwrap();
        assert_eq!(read_to_end(&mut second).await, b"question");
        for answer in [b"one", b"two"] {
            second.write_all(answer).await.unwrap();
            assert_eq!(read(&mut first, 3).await, answer);
        }
        second.shutdown().await.unwrap();
        assert_eq!(read_to_end(&mut first).await, b"");
        carried.end().await.unwrap();
    }
}

#[tokio::test]
async fn reset_closes_both_sides() {
    for turned in [false, true] {
        let (mut first, mut second, carried) = between(turned).await;
        first.write_all(b"a").await.unwrap();
        assert_eq!(read(&mut second, 1).await, b"a");
        first.set_zero_linger().unwrap();
        drop(first);
        assert!(carried.end().await.is_err());
        let ended = timeout(DEADLINE, second.read(&mut [0])).await.expect("the other side should be closed");
        assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
    }
}

/// Otherwise a client could exhaust the quota with half-closed connections.
#[tokio::test]
async fn idle_half_closed_connection_times_out() {
    for turned in [false, true] {
        let patience = Duration::from_millis(400);
        let (mut first, mut second, carried) = patiently_between(turned, patience).await;
        first.shutdown().await.unwrap();
        assert_eq!(read_to_end(&mut second).await, b"");
        // Traffic keeps the connection open.
        for _ in 0..10 {
            second.write_all(b"a").await.unwrap();
            assert_eq!(read(&mut first, 1).await, b"a");
            tokio::time::sleep(patience / 4).await;
        }
        assert_eq!(carried.end().await.unwrap_err().kind(), ErrorKind::TimedOut);
    }
}

#[tokio::test]
async fn forwards_small_writes_immediately() {
    let (mut client, mut server, carried) = between(false).await;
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
    carried.end().await.unwrap();
}

#[tokio::test]
async fn applies_backpressure_without_losing_data() {
    let (mut client, mut server, carried) = between(false).await;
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
    carried.end().await.unwrap();
}

#[tokio::test]
async fn resumes_after_idle_period() {
    let (mut client, mut server, carried) = between(false).await;
    for part in [b"before", b"after."] {
        client.write_all(part).await.unwrap();
        assert_eq!(read(&mut server, part.len()).await, part);
        tokio::time::sleep(KEPT + Duration::from_millis(200)).await;
    }
    drop((client, server));
    carried.end().await.unwrap();
}

#[tokio::test]
async fn urgent_data_does_not_stall_forwarding() {
    let (mut client, mut server, carried) = between(false).await;
    client.write_all(b"ab").await.unwrap();
    assert_eq!(send(client.as_raw_fd(), b"!", MsgFlags::MSG_OOB).unwrap(), 1);
    client.write_all(b"cd").await.unwrap();
    assert_eq!(read(&mut server, 4).await, b"abcd", "the non-urgent data should arrive");
    drop(client);
    assert_eq!(read_to_end(&mut server).await, b"");
    drop(server);
    carried.end().await.unwrap();
}

#[tokio::test]
async fn copies_without_pipe() {
    let (mut client, inner) = connected().await;
    let (mut outer, mut server) = connected().await;
    let (_, mut to) = outer.split();
    client.write_all(b"question").await.unwrap();
    inner.readable().await.unwrap();
    assert_eq!(copy(&inner, &mut to, &News::default()).await.unwrap(), Source::Quiet);
    assert_eq!(read(&mut server, 8).await, b"question");
    assert_eq!(
        copy(&inner, &mut to, &News::default()).await.unwrap(),
        Source::Quiet,
        "no data is pending"
    );
    client.shutdown().await.unwrap();
    inner.readable().await.unwrap();
    assert_eq!(copy(&inner, &mut to, &News::default()).await.unwrap(), Source::Ended);
}

#[tokio::test]
async fn delivers_response_after_write_to_server_fails() {
    let (mut client, mut inner) = connected().await;
    let (mut outer, server) = connected().await;
    outer.shutdown().await.unwrap();
    client.write_all(b"more").await.unwrap();
    let carry = async move {
        both_ways(&mut inner, &mut outer, &PortFiles::of_one(100), DEADLINE).await.unwrap_err()
    };
    let answer = noise(5, 8 << 20);
    let (_, _, received) = tokio::join!(carry, exchange(server, &answer), read_to_end(&mut client));
    assert!(received == answer, "{} bytes", received.len());
}

#[tokio::test]
async fn delivers_full_response_while_client_keeps_sending() {
    let (mut client, mut inner) = connected().await;
    let (mut outer, server) = connected().await;
    outer.shutdown().await.unwrap();
    client.set_nodelay(true).unwrap();
    let carry = async move {
        both_ways(&mut inner, &mut outer, &PortFiles::of_one(100), DEADLINE).await.unwrap_err()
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
    let answer = noise(6, 8 << 20);
    let (_, _, received) = tokio::join!(carry, exchange(server, &answer), talk);
    assert_eq!(received, answer.len());
}
