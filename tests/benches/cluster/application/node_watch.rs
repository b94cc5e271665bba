//! Observes one node from outside until it serves the page. Starts no processes, so that it takes
//! little CPU time from the node, and works in the same way for both platforms.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};

use super::timeline::now;

const PORT: u16 = 8000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(300);

/// Less than this between two polls is the daemon's own state and logs.
const MIN_POLL_BYTES: u64 = 256 << 10;
/// Writes with a shorter pause between them, in seconds, belong to one fetch.
const MAX_FETCH_PAUSE: f64 = 1.5;
/// Less than the smallest base image.
const MIN_FETCH_BYTES: u64 = 64 << 20;

pub(super) struct NodeWatch {
    pub(super) node: usize,
    /// The PID of the node's daemon.
    pub(super) daemon: u32,
    /// The network namespace from which requests are sent.
    pub(super) client: PathBuf,
    /// The text that the page must contain.
    pub(super) release: &'static str,
}

/// The observations of a [`NodeWatch`]. Times are in seconds since the epoch.
pub(super) struct NodeHistory {
    pub(super) fetches: Vec<Fetch>,
    pub(super) responded_at: f64,
}

/// A period in which the daemon wrote to disk continuously, as it downloads and unpacks an image.
pub(super) struct Fetch {
    pub(super) start: f64,
    pub(super) end: f64,
    bytes: u64,
}

impl NodeWatch {
    /// Polls until the node serves the release. Moves the calling thread to the client's namespace.
    pub(super) fn until_served(&self) -> NodeHistory {
        setns(File::open(&self.client).unwrap(), CloneFlags::CLONE_NEWNET).unwrap();
        let address: SocketAddr = format!("192.0.2.{}:{PORT}", 11 + self.node).parse().unwrap();
        let started = Instant::now();
        let mut fetches = Vec::new();

        loop {
            let (start, before) = (now(), self.written_bytes());
            let response = get(address);
            if response.as_ref().is_ok_and(|page| page.contains(self.release)) {
                fetches.retain(|fetch: &Fetch| fetch.bytes >= MIN_FETCH_BYTES);
                return NodeHistory { fetches, responded_at: now() };
            }
            assert!(started.elapsed() < TIMEOUT, "{address} does not serve the page: {response:?}");

            sleep(POLL_INTERVAL);
            let bytes = self.written_bytes().saturating_sub(before);
            if bytes >= MIN_POLL_BYTES {
                merge(&mut fetches, Fetch { start, end: now(), bytes });
            }
        }
    }

    /// Returns `write_bytes` of proc_pid_io(5), or 0 if the kernel does not count it.
    fn written_bytes(&self) -> u64 {
        let text = fs::read_to_string(format!("/proc/{}/io", self.daemon)).unwrap_or_default();
        let value = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
        value.unwrap_or_default().parse().unwrap_or(0)
    }
}

fn merge(fetches: &mut Vec<Fetch>, next: Fetch) {
    match fetches.last_mut() {
        Some(last) if next.start - last.end < MAX_FETCH_PAUSE => {
            last.end = next.end;
            last.bytes += next.bytes;
        }
        _ => fetches.push(next),
    }
}

/// Requests the page. Does not wait for a dropped SYN to be retransmitted.
fn get(address: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, POLL_INTERVAL)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\nHost: shop\r\n\r\n")?;

    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
