//! DNS helpers (RFC 1035): a load generator, a prober that measures outages, and a stub upstream
//! resolver.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use shoal_tests::bench_stats::percentile;

use crate::namespace::Namespace;

const PORT: u16 = 53;
/// Duration of one load measurement.
const DURATION: Duration = Duration::from_secs(1);
/// Maximum queries per measurement, low enough to give each a unique ID.
pub(crate) const MAX_QUERIES: usize = 50_000;
const OUTSTANDING: usize = 64;
/// Time after which a query counts as lost.
const LOSS_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval between queries of an [`Prober`].
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_millis(100);
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

fn query(id: u16, name: &str) -> Vec<u8> {
    let mut packet = id.to_be_bytes().to_vec();
    // Recursion desired; one question.
    packet.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.') {
        packet.push(u8::try_from(label.len()).unwrap());
        packet.extend(label.as_bytes());
    }
    // Root label, type A, class IN.
    packet.extend([0, 0, 1, 0, 1]);
    packet
}

/// Returns the ID of a successful response that contains at least one record.
fn response_id(packet: &[u8]) -> Option<u16> {
    let &[high, low, flags, code, _, _, count_high, count_low, ..] = packet else { return None };
    let has_answer = flags & 0x80 != 0 && code & 0x0f == 0 && (count_high, count_low) != (0, 0);
    has_answer.then(|| u16::from_be_bytes([high, low]))
}

fn socket(server: Ipv4Addr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((server, PORT))?;
    Ok(socket)
}

/// Result of a DNS load measurement.
pub(crate) struct Load {
    pub(crate) per_second: f64,
    /// 99th percentile latency in milliseconds.
    pub(crate) p99: f64,
}

/// Sends queries from one client, keeping a fixed number in flight.
pub(crate) fn load(from: &Namespace, server: Ipv4Addr, name: impl Fn(usize) -> String) -> Load {
    let socket = from.run(move || socket(server).unwrap());
    socket.set_read_timeout(Some(LOSS_TIMEOUT)).unwrap();
    let begin = Instant::now();
    let mut sent: Vec<Option<Instant>> = Vec::new();
    let (mut in_flight, mut lost) = (0, 0);
    let mut times = Vec::new();
    let mut last = begin;
    let mut buffer = [0; 1500];
    loop {
        while in_flight < OUTSTANDING && sent.len() < MAX_QUERIES && begin.elapsed() < DURATION {
            let id = u16::try_from(sent.len()).unwrap();
            let packet = query(id, &name(sent.len()));
            sent.push(Some(Instant::now()));
            socket.send(&packet).unwrap();
            in_flight += 1;
        }
        if in_flight == 0 {
            break;
        }
        let Ok(length) = socket.recv(&mut buffer) else {
            lost += in_flight;
            in_flight = 0;
            sent.iter_mut().for_each(|slot| *slot = None);
            continue;
        };
        // An error response counts as a lost query.
        let Some(id) = response_id(&buffer[..length]) else { continue };
        // Ignore late responses to queries already counted as lost.
        if let Some(sent) = sent.get_mut(usize::from(id)).and_then(Option::take) {
            last = Instant::now();
            times.push((last - sent).as_secs_f64() * 1000.0);
            in_flight -= 1;
        }
    }
    if lost > 0 {
        println!("{server}: {lost} of {} queries were lost", sent.len());
    }
    let per_second = times.len() as f64 / (last - begin).as_secs_f64();
    Load { per_second, p99: percentile(&times, 99) }
}

/// Sends DNS queries continuously, each from a new source port as real clients do.
pub(crate) struct Prober {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Duration>,
}

impl Prober {
    /// Waits for a first response, then starts probing.
    pub(crate) fn start(from: &Namespace, server: Ipv4Addr, name: &'static str) -> Self {
        let first = Instant::now();
        while !from.run(move || resolves(server, 0, name).unwrap()) {
            assert!(first.elapsed() < STARTUP_TIMEOUT, "{server} cannot resolve {name}");
            sleep(PROBE_INTERVAL);
        }
        let stop = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&stop);
        let thread = from.spawn(move || {
            let mut longest = Duration::ZERO;
            let mut last = Instant::now();
            let mut id = 0_u16;
            while !until.load(Ordering::Relaxed) {
                let begin = Instant::now();
                id = id.wrapping_add(1);
                if resolves(server, id, name).unwrap() {
                    longest = longest.max(last.elapsed());
                    last = Instant::now();
                }
                sleep(PROBE_INTERVAL.saturating_sub(begin.elapsed()));
            }
            longest.max(last.elapsed())
        });
        Self { stop, thread }
    }

    /// Stops probing and returns the longest gap between two responses.
    pub(crate) fn longest_gap(self) -> Duration {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

/// Returns whether `name` resolves before the timeout.
fn resolves(server: Ipv4Addr, id: u16, name: &str) -> io::Result<bool> {
    Ok(resolve(server, id, name)?.is_some())
}

/// Resolves `name`. Returns `None` if no address arrives before the timeout.
pub(crate) fn resolve(server: Ipv4Addr, id: u16, name: &str) -> io::Result<Option<Ipv4Addr>> {
    let socket = socket(server)?;
    let deadline = Instant::now() + TIMEOUT;
    // Sending fails on a pending socket error or if the server is not listening.
    if socket.send(&query(id, name)).is_err() {
        return Ok(None);
    }
    let mut buffer = [0; 1500];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(None);
        }
        socket.set_read_timeout(Some(left))?;
        let Ok(length) = socket.recv(&mut buffer) else { return Ok(None) };
        if response_id(&buffer[..length]) == Some(id) {
            // The response has one record, which ends with the address.
            return Ok(buffer[..length].last_chunk::<4>().map(|address| (*address).into()));
        }
    }
}

/// A stub resolver that returns the same address for every name. Stops on drop.
pub(crate) struct Resolver {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Resolver {
    pub(crate) fn start(namespace: &Namespace) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&stop);
        let socket = namespace.run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).unwrap());
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let thread = std::thread::spawn(move || {
            let mut buffer = [0; 1500];
            while !until.load(Ordering::Relaxed) {
                let Ok((length, client)) = socket.recv_from(&mut buffer) else { continue };
                respond(&socket, &buffer[..length], client);
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Resolver {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn respond(socket: &UdpSocket, query: &[u8], client: SocketAddr) {
    const HEADER: usize = 12;
    // The query name ends with the root label, followed by the type and class.
    let Some(name) = query.get(HEADER..).and_then(|rest| rest.iter().position(|byte| *byte == 0))
    else {
        return;
    };
    let Some(question) = query.get(HEADER..HEADER + name + 5) else { return };
    let mut response = query[..2].to_vec();
    // Response with recursion flags, one question and one answer.
    response.extend([0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0]);
    response.extend(question);
    // Pointer to the query name, type A, class IN, TTL 60, data length 4.
    response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 198, 51, 100, 7]);
    // The client may already have closed its socket.
    let _ = socket.send_to(&response, client);
}
