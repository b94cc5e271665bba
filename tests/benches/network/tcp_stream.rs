//! Measures the throughput and round-trip time of one TCP connection.

use std::io::{Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use shoal_tests::bench_stats::percentile;

use crate::namespace::Pair;

/// Duration of one measurement.
const DURATION: Duration = Duration::from_secs(1);
const MAX_BYTES: u64 = 16 << 30;
const MAX_ROUNDS: usize = 50_000;
/// Read and write buffer size in bytes.
const CHUNK: usize = 128 << 10;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Measures throughput at the receiver in Gbit/s.
pub(crate) fn throughput(pair: &Pair) -> f64 {
    let (mut client, mut server) = pair.connect();
    client.set_write_timeout(Some(TIMEOUT)).unwrap();
    server.set_read_timeout(Some(TIMEOUT)).unwrap();
    let receiver = thread::spawn(move || {
        let mut buffer = vec![0; CHUNK];
        let mut bytes = 0_usize;
        let begin = Instant::now();
        loop {
            match server.read(&mut buffer).unwrap() {
                0 => return bytes as f64 / begin.elapsed().as_secs_f64(),
                count => bytes += count,
            }
        }
    });
    let chunk = vec![0; CHUNK];
    let (begin, mut sent) = (Instant::now(), 0);
    while begin.elapsed() < DURATION && sent < MAX_BYTES {
        client.write_all(&chunk).unwrap();
        sent += CHUNK as u64;
    }
    drop(client);
    receiver.join().unwrap() * 8.0 / 1e9
}

/// Measures the round-trip time of one byte. Returns the median and 99th percentile in
/// microseconds.
pub(crate) fn round_trip(pair: &Pair) -> (f64, f64) {
    let (mut client, mut server) = pair.connect();
    for end in [&client, &server] {
        end.set_nodelay(true).unwrap();
        end.set_read_timeout(Some(TIMEOUT)).unwrap();
    }
    let echo = thread::spawn(move || {
        let mut byte = [0];
        while server.read_exact(&mut byte).is_ok() && server.write_all(&byte).is_ok() {}
    });
    let mut times = Vec::new();
    let begin = Instant::now();
    while begin.elapsed() < DURATION && times.len() < MAX_ROUNDS {
        let sent = Instant::now();
        client.write_all(&[1]).unwrap();
        client.read_exact(&mut [0]).unwrap();
        times.push(sent.elapsed().as_secs_f64() * 1e6);
    }
    drop(client);
    echo.join().unwrap();
    (percentile(&times, 50), percentile(&times, 99))
}
