//! A minimal HTTP/1.1 server and client, with one request per connection.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of bytes read per request or header line.
const MAX_LINE: u64 = 8192;

/// An HTTP response.
pub(crate) struct Response {
    pub(crate) status: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) body: String,
}

/// Number of requests in flight.
static IN_FLIGHT: AtomicUsize = AtomicUsize::new(0);
/// Idle time after which no more requests are expected. The task is removed from load balancing
/// before it is signaled to stop.
const QUIET_PERIOD: Duration = Duration::from_millis(100);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits for in-flight requests to finish, for at most [`DRAIN_TIMEOUT`].
pub(crate) fn drain() {
    let begin = Instant::now();
    let mut quiet_since = begin;
    while quiet_since.elapsed() < QUIET_PERIOD && begin.elapsed() < DRAIN_TIMEOUT {
        if IN_FLIGHT.load(Ordering::SeqCst) > 0 {
            quiet_since = Instant::now();
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Serves HTTP on `port`, calling `handle` with each request's path and client address.
pub(crate) fn serve(port: u16, handle: fn(&str, SocketAddr) -> Response) -> io::Result<()> {
    // Listen on both IPv4 and IPv6 if the kernel supports it.
    let listener =
        TcpListener::bind(("::", port)).or_else(|_| TcpListener::bind(("0.0.0.0", port)))?;
    println!("listening on port {port}");
    for stream in listener.incoming() {
        let stream = stream?;
        IN_FLIGHT.fetch_add(1, Ordering::SeqCst);
        std::thread::spawn(move || {
            if let Err(error) = respond(stream, handle) {
                println!("a request failed: {error}");
            }
            IN_FLIGHT.fetch_sub(1, Ordering::SeqCst);
        });
    }
    Ok(())
}

fn respond(stream: TcpStream, handle: fn(&str, SocketAddr) -> Response) -> io::Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let client = stream.peer_addr()?;
    let mut reader = BufReader::new(stream);
    let mut request = String::new();
    if reader.by_ref().take(MAX_LINE).read_line(&mut request)? == 0 {
        // An empty connection only tests whether the server is ready.
        return Ok(());
    }
    let mut header = String::new();
    while reader.by_ref().take(MAX_LINE).read_line(&mut header)? > 2 {
        header.clear();
    }
    let path = match request.split_whitespace().collect::<Vec<_>>()[..] {
        ["GET", path, ..] => path,
        _ => "",
    };
    let Response { status, kind, body } = match path {
        "" => Response {
            status: "400 Bad Request",
            kind: "text/plain",
            body: "only GET is supported\n".into(),
        },
        path => handle(path, client),
    };
    println!("{} {:?} {status}", client.ip(), path);
    write!(
        reader.get_mut(),
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
}

/// Fetches `http://HOST:PORT/PATH`; anything but 200 is an error.
pub(crate) fn get(url: &str) -> io::Result<String> {
    let other = |what: &str| io::Error::other(format!("{url}: {what}"));
    let rest = url
        .strip_prefix("http://")
        .ok_or_else(|| other("invalid URL: expected http://HOST:PORT/PATH"))?;
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let mut stream = TcpStream::connect(host).map_err(|error| other(&error.to_string()))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET /{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.take(1 << 20).read_to_string(&mut response)?;
    let (head, body) =
        response.split_once("\r\n\r\n").ok_or_else(|| other("invalid HTTP response"))?;
    match head.split_whitespace().nth(1) {
        Some("200") => Ok(body.to_owned()),
        _ => Err(other(head.lines().next().unwrap_or_default())),
    }
}
