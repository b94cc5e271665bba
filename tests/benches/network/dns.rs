//! Queries for addresses (RFC 1035): many at once, one after the other for as long as a server is
//! away, and a server for the rest of the world.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use shoal_tests::bench_stats::percentile;

use crate::namespace::Namespace;

const PORT: u16 = 53;
/// Of one measurement of many at once.
const TIME: Duration = Duration::from_secs(1);
/// Each has an id of its own.
pub(crate) const MOST_QUERIES: usize = 50_000;
const OUTSTANDING: usize = 64;
/// A query that has no answer by then has none.
const LOST: Duration = Duration::from_secs(1);

/// Of the asker that asks all the time.
const EVERY: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_millis(100);
const AT_FIRST: Duration = Duration::from_secs(10);

fn query(id: u16, name: &str) -> Vec<u8> {
    let mut packet = id.to_be_bytes().to_vec();
    // Recursion is wanted; one question.
    packet.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.') {
        packet.push(u8::try_from(label.len()).unwrap());
        packet.extend(label.as_bytes());
    }
    // The root; type A, class IN.
    packet.extend([0, 0, 1, 0, 1]);
    packet
}

/// The id of a response that has an answer.
fn answered(packet: &[u8]) -> Option<u16> {
    let &[high, low, flags, code, _, _, count_high, count_low, ..] = packet else { return None };
    let has_answer = flags & 0x80 != 0 && code & 0x0f == 0 && (count_high, count_low) != (0, 0);
    has_answer.then(|| u16::from_be_bytes([high, low]))
}

fn socket(server: Ipv4Addr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((server, PORT))?;
    Ok(socket)
}

/// What a server makes of many queries at once.
pub(crate) struct Load {
    pub(crate) per_second: f64,
    /// Milliseconds that 99 of 100 don't exceed.
    pub(crate) slow: f64,
}

/// One client asks for name after name, with some outstanding at any time.
pub(crate) fn load(from: &Namespace, server: Ipv4Addr, name: impl Fn(usize) -> String) -> Load {
    let socket = from.run(move || socket(server).unwrap());
    socket.set_read_timeout(Some(LOST)).unwrap();
    let begin = Instant::now();
    let mut sent: Vec<Option<Instant>> = Vec::new();
    let (mut open, mut lost) = (0, 0);
    let mut times = Vec::new();
    let mut last = begin;
    let mut buffer = [0; 1500];
    loop {
        while open < OUTSTANDING && sent.len() < MOST_QUERIES && begin.elapsed() < TIME {
            let id = u16::try_from(sent.len()).unwrap();
            let packet = query(id, &name(sent.len()));
            sent.push(Some(Instant::now()));
            socket.send(&packet).unwrap();
            open += 1;
        }
        if open == 0 {
            break;
        }
        let Ok(length) = socket.recv(&mut buffer) else {
            lost += open;
            open = 0;
            sent.iter_mut().for_each(|one| *one = None);
            continue;
        };
        // Who says that it can't tell has lost the question.
        let Some(id) = answered(&buffer[..length]) else { continue };
        // One that was given up may still come.
        if let Some(sent) = sent.get_mut(usize::from(id)).and_then(Option::take) {
            last = Instant::now();
            times.push((last - sent).as_secs_f64() * 1000.0);
            open -= 1;
        }
    }
    if lost > 0 {
        println!("{server}: {lost} of {} queries were lost", sent.len());
    }
    let per_second = times.len() as f64 / (last - begin).as_secs_f64();
    Load { per_second, slow: percentile(&times, 99) }
}

/// Asks all the time, each time from another port, as programs do.
pub(crate) struct Asker {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Duration>,
}

impl Asker {
    /// After the first answer.
    pub(crate) fn start(from: &Namespace, server: Ipv4Addr, name: &'static str) -> Self {
        let first = Instant::now();
        while !from.run(move || ask(server, 0, name).unwrap()) {
            assert!(first.elapsed() < AT_FIRST, "{server} does not know {name}");
            sleep(EVERY);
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
                if ask(server, id, name).unwrap() {
                    longest = longest.max(last.elapsed());
                    last = Instant::now();
                }
                sleep(EVERY.saturating_sub(begin.elapsed()));
            }
            longest.max(last.elapsed())
        });
        Self { stop, thread }
    }

    /// The longest time between two queries that were answered.
    pub(crate) fn longest(self) -> Duration {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

/// Whether it is answered in time, with an address.
fn ask(server: Ipv4Addr, id: u16, name: &str) -> io::Result<bool> {
    Ok(resolve(server, id, name)?.is_some())
}

/// The address that a name has; none when there is no answer in time.
pub(crate) fn resolve(server: Ipv4Addr, id: u16, name: &str) -> io::Result<Option<Ipv4Addr>> {
    let socket = socket(server)?;
    let deadline = Instant::now() + TIMEOUT;
    // Refused: an earlier one's error, or nobody listens.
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
        if answered(&buffer[..length]) == Some(id) {
            // One record, which ends with the address.
            return Ok(buffer[..length].last_chunk::<4>().map(|address| (*address).into()));
        }
    }
}

/// A resolver that has an address for every name, until it is dropped.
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
    // The question's name ends with the root; its type and class follow.
    let Some(name) = query.get(HEADER..).and_then(|rest| rest.iter().position(|byte| *byte == 0))
    else {
        return;
    };
    let Some(question) = query.get(HEADER..HEADER + name + 5) else { return };
    let mut response = query[..2].to_vec();
    // A response, with recursion; one question and one answer.
    response.extend([0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0]);
    response.extend(question);
    // The question's name, A, IN, for a minute, four bytes.
    response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 198, 51, 100, 7]);
    // Who asked has gone.
    let _ = socket.send_to(&response, client);
}
