//! Tests that a DNS flood from one container does not starve other containers.

use std::fs::{self, Permissions};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use shoal_network::{Attachment, Container, Desired, Engine};

use crate::fixture::{self, FIREWALLS, attach, namespace, network};

const GREEDY: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);
const HONEST: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 10);
/// Number of queries each for internal and external names.
const QUERIES: u16 = 30;
/// The C library's default DNS timeout (resolv.conf(5)).
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of flood queries sent from each socket.
const QUERIES_PER_SOCKET: u16 = 1000;
/// Maximum number of connections that the TCP flood keeps open.
const MAX_CONNECTIONS: usize = 500;

fn server() -> SocketAddr {
    (network().gateway, 53).into()
}

/// Builds a DNS query for an A record (RFC 1035, section 4.1).
fn build_query(id: u16, name: &str) -> Vec<u8> {
    let mut packet = id.to_be_bytes().to_vec();
    packet.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.') {
        packet.push(label.len() as u8);
        packet.extend(label.as_bytes());
    }
    packet.extend([0, 0, 1, 0, 1]);
    packet
}

/// Runs a stub upstream resolver on the node that responds to every query.
fn run_upstream() {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 53)).unwrap();
    let mut packet = [0; 512];
    loop {
        let Ok((length, client)) = socket.recv_from(&mut packet) else { continue };
        // Echo the query with the response bit set.
        packet[2] |= 0x80;
        // The client may already have closed its socket.
        let _ = socket.send_to(&packet[..length], client);
    }
}

/// Sends each query from a new source port, as real clients do. Returns the highest latency.
fn max_query_latency(name: impl Fn(u16) -> String) -> Duration {
    let mut slowest = Duration::ZERO;
    for id in 0..QUERIES {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        socket.set_read_timeout(Some(QUERY_TIMEOUT)).unwrap();
        let (name, begin) = (name(id), Instant::now());
        socket.send_to(&build_query(id, &name), server()).unwrap();
        let mut response = [0; 512];
        let (length, _) =
            socket.recv_from(&mut response).unwrap_or_else(|_| panic!("no response for {name}"));
        assert_eq!((length > 12, response[3] & 0x0f), (true, 0), "cannot resolve {name}");
        slowest = slowest.max(begin.elapsed());
    }
    slowest
}

fn flood_with_queries(stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        for id in 0..QUERIES_PER_SOCKET {
            let name = if id % 2 == 0 { "honest".to_owned() } else { format!("g{id}.example.com") };
            let _ = socket.send_to(&build_query(id, &name), server());
        }
    }
}

fn flood_with_connections(stop: &AtomicBool) {
    let mut open = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        if let Ok(mut connection) = TcpStream::connect_timeout(&server(), QUERY_TIMEOUT) {
            let query = build_query(7, "honest");
            let _ = connection.write_all(&(query.len() as u16).to_be_bytes());
            let _ = connection.write_all(&query);
            open.push(connection);
        }
        if open.len() >= MAX_CONNECTIONS {
            open.clear();
        }
    }
}

/// Applies a desired state with two named containers.
async fn apply(engine: &Engine) {
    let container = |name: &str, address| Container {
        id: format!("{name}-id"),
        names: vec![name.to_owned()],
        service: String::new(),
        stack: None,
        dns: Vec::new(),
        links: Default::default(),
        attachments: vec![Attachment { network: network().id, address, aliases: Vec::new() }],
    };
    let containers = vec![container("greedy", GREEDY), container("honest", HONEST)];
    let desired = Desired { networks: vec![network()], containers, ..Desired::default() };
    engine.apply(&desired).await.unwrap();
}

pub(crate) fn dns_flood_does_not_starve_other_containers() {
    thread::spawn(run_upstream);
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        // The proxy runs as a different user.
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
        fs::write(dir.path().join("resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            apply(&engine).await;
            for flood in [flood_with_queries, flood_with_connections] {
                let stop = Arc::new(AtomicBool::new(false));
                let (begin, begin_rx) = channel::<()>();
                let (result_tx, result_rx) = channel();
                let until = Arc::clone(&stop);
                let greedy = namespace(move || {
                    begin_rx.recv().unwrap();
                    thread::scope(|scope| {
                        [(); 2].map(|()| scope.spawn(|| flood(&until))).map(drop)
                    });
                });
                let (query_tx, query_rx) = channel::<()>();
                let honest = namespace(move || {
                    query_rx.recv().unwrap();
                    let own = max_query_latency(|_| "greedy".to_owned());
                    result_tx
                        .send([own, max_query_latency(|id| format!("h{id}.example.com"))])
                        .unwrap();
                });
                attach_both(&engine, &greedy, &honest).await;
                begin.send(()).unwrap();
                tokio::time::sleep(Duration::from_millis(500)).await;
                query_tx.send(()).unwrap();
                let slowest = tokio::task::spawn_blocking(move || result_rx.recv()).await.unwrap();
                stop.store(true, Ordering::Relaxed);
                println!("{kind}: {slowest:?}");
                let slowest = slowest.expect("a DNS query was lost");
                assert!(
                    slowest.iter().all(|time| *time < QUERY_TIMEOUT / 2),
                    "{kind}: {slowest:?}"
                );
                for id in ["greedy-id", "honest-id"] {
                    engine.detach(id).await.unwrap();
                }
            }
            engine.remove_all().await.unwrap();
        });
    }
}

async fn attach_both(engine: &Engine, greedy: &Path, honest: &Path) {
    attach(engine, "greedy-id", greedy, GREEDY).await;
    attach(engine, "honest-id", honest, HONEST).await;
}
