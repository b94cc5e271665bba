//! Minimal HTTP/1.0 client and server for load generation. Each response contains a number that
//! identifies the server.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::namespace::Namespace;

/// Number of concurrent clients, and of server threads.
const CONCURRENCY: usize = 8;
/// Duration of one measurement.
const DURATION: Duration = Duration::from_secs(1);
/// Maximum requests per client. Each leaves socket and conntrack state that affects the next
/// measurement.
const MAX_REQUESTS: usize = 1_000;
const TIMEOUT: Duration = Duration::from_secs(5);

const REQUEST: &str = "GET / HTTP/1.0\r\n\r\n";
const KEEP_ALIVE_REQUEST: &str = "GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n";
const HEAD: &str = "HTTP/1.0 200 OK\r\nContent-Length: 4\r\n\r\n";
const DIGITS: usize = 4;

/// An HTTP server that responds with its number. Stops on drop.
pub(crate) struct Server {
    /// Handle to the listening socket, used to shut it down.
    listener: TcpStream,
    threads: Vec<JoinHandle<()>>,
}

impl Server {
    pub(crate) fn start(namespace: &Namespace, port: u16, number: u32) -> Self {
        let listen = move || TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap();
        let listener = namespace.run(listen);
        let response = format!("{HEAD}{number:0DIGITS$}");
        let spawn_worker = || {
            let (listener, response) = (listener.try_clone().unwrap(), response.clone());
            std::thread::spawn(move || {
                while let Ok((stream, _)) = listener.accept() {
                    // Ignore client disconnects.
                    let _ = serve(stream, &response);
                }
            })
        };
        let threads = (0..CONCURRENCY).map(|_| spawn_worker()).collect();
        Self { listener: TcpStream::from(OwnedFd::from(listener)), threads }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // On Linux, shutting down a listener wakes all threads blocked in accept.
        let _ = self.listener.shutdown(Shutdown::Both);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn serve(mut stream: TcpStream, response: &str) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut buffer = [0; 256];
    let mut length = 0;
    loop {
        match stream.read(&mut buffer[length..])? {
            0 => return Ok(()),
            count => length += count,
        }
        let request = &buffer[..length];
        if !request.ends_with(b"\r\n\r\n") {
            continue;
        }
        let keep_alive = request.len() == KEEP_ALIVE_REQUEST.len();
        stream.write_all(response.as_bytes())?;
        if !keep_alive {
            return Ok(());
        }
        length = 0;
    }
}

fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends a request and returns the server number from the response.
fn send_request(stream: &mut TcpStream, request: &str) -> io::Result<u32> {
    let mut response = [0; HEAD.len() + DIGITS];
    stream.write_all(request.as_bytes())?;
    stream.read_exact(&mut response)?;
    let number = std::str::from_utf8(&response[HEAD.len()..]).map_err(io::Error::other)?;
    number.parse().map_err(io::Error::other)
}

/// Returns the number of the server that responds at `to`. Must be called in the client's
/// namespace.
pub(crate) fn get(to: SocketAddr) -> io::Result<u32> {
    send_request(&mut connect(to)?, REQUEST)
}

/// Measures the combined requests per second of all clients.
pub(crate) fn rate(from: &Namespace, to: SocketAddr, keep_alive: bool) -> f64 {
    let begin = Instant::now();
    let client =
        move || if keep_alive { run_keep_alive(to, begin) } else { run_reconnecting(to, begin) };
    let clients: Vec<_> = (0..CONCURRENCY).map(|_| from.spawn(client)).collect();
    let completed: usize = clients
        .into_iter()
        .map(|client| client.join().unwrap().expect("server should respond"))
        .sum();
    completed as f64 / begin.elapsed().as_secs_f64()
}

/// Sends each request on a new connection, which the server closes.
fn run_reconnecting(to: SocketAddr, begin: Instant) -> io::Result<usize> {
    let mut completed = 0;
    while begin.elapsed() < DURATION && completed < MAX_REQUESTS {
        let mut stream = connect(to)?;
        send_request(&mut stream, REQUEST)?;
        if stream.read(&mut [0])? != 0 {
            return Err(io::Error::other("unexpected data after the response"));
        }
        completed += 1;
    }
    Ok(completed)
}

/// Sends all requests on one keep-alive connection.
fn run_keep_alive(to: SocketAddr, begin: Instant) -> io::Result<usize> {
    let mut stream = connect(to)?;
    let mut completed = 0;
    // Allow more requests, since they leave no connection state behind.
    while begin.elapsed() < DURATION && completed < 50 * MAX_REQUESTS {
        send_request(&mut stream, KEEP_ALIVE_REQUEST)?;
        completed += 1;
    }
    Ok(completed)
}
