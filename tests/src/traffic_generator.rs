//! Traffic generators that run on test hosts.
//!
//! Each client re-executes the test binary in a host's network namespace and sends requests until
//! it is stopped. The binary must have an ignored test named `client_on_a_host` that only calls
//! [`run`].

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::Host;

/// Environment variables that give the client its mode, target and report path.
const MODE_ENV: &str = "SHOAL_TEST_MANNER";
const TARGET_ENV: &str = "SHOAL_TEST_ASKED";
const REPORT_ENV: &str = "SHOAL_TEST_REPORT";

const PAUSE: Duration = Duration::from_millis(5);

/// Traffic pattern of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientMode {
    /// HTTP requests that reuse one connection for as long as it stays open.
    KeepAlive,
    /// HTTP requests, each on a new connection, with a 1-second timeout.
    Reconnect,
    /// HTTP requests, each on a new connection, with a 10-second timeout.
    ReconnectLongTimeout,
    /// Reads consecutively numbered lines from one connection: throttled until the client is
    /// stopped, then at full speed until EOF.
    Lines,
}

impl ClientMode {
    const ALL: [Self; 4] =
        [Self::KeepAlive, Self::Reconnect, Self::ReconnectLongTimeout, Self::Lines];

    fn timeout(self) -> Duration {
        match self {
            Self::Reconnect => Duration::from_secs(1),
            Self::KeepAlive | Self::ReconnectLongTimeout | Self::Lines => Duration::from_secs(10),
        }
    }
}

/// Returns the milliseconds since the Unix epoch, the clock used in client reports.
#[must_use]
pub fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or_default()
}

/// A running client process.
pub struct Client {
    process: Child,
    target: String,
    report: tempfile::NamedTempFile,
}

/// Results collected by a client.
#[derive(Debug)]
pub struct ClientReport {
    /// Number of responses, or of lines received in sequence.
    pub requests: u64,
    pub connections: u64,
    /// Number of requests for which the server closed a reused connection without responding.
    pub closed: u64,
    pub failed: Vec<Failure>,
    pub responses: BTreeSet<String>,
}

/// A failed request.
#[derive(Debug)]
pub struct Failure {
    /// Start time of the request, as returned by [`now`].
    pub started_at: u64,
    pub reason: String,
}

impl Client {
    /// Starts a client on `host`. `target` has the form `ADDRESS:PORT[/PATH]`.
    #[must_use]
    pub fn start(host: &Host, target: &str, mode: ClientMode) -> Self {
        let report = tempfile::NamedTempFile::new().unwrap();
        let program = std::env::current_exe().unwrap();
        let process = host
            .command(program.to_str().unwrap())
            .args(["--exact", "client_on_a_host", "--ignored"])
            .env(MODE_ENV, format!("{mode:?}"))
            .env(TARGET_ENV, target)
            .env(REPORT_ENV, report.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        Self { process, target: target.to_owned(), report }
    }

    /// Stops the client and returns its report, which may include failures.
    #[must_use]
    pub fn finish(mut self) -> ClientReport {
        drop(self.process.stdin.take());
        assert!(self.process.wait().unwrap().success(), "the client for {} failed", self.target);
        let report: Value = serde_json::from_slice(&fs::read(self.report.path()).unwrap()).unwrap();
        let number = |key: &str| report[key].as_u64().unwrap();
        let list = |key: &str| report[key].as_array().unwrap().iter();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let failure = |entry: &Value| Failure {
            started_at: entry[0].as_u64().unwrap(),
            reason: text(&entry[1]),
        };
        let results = ClientReport {
            requests: number("requests"),
            connections: number("connections"),
            closed: number("closed"),
            failed: list("failed").map(failure).collect(),
            responses: list("answers").map(text).collect(),
        };
        println!(
            "{}: {} requests, {} connections, {} closed without a response, {} failed",
            self.target,
            results.requests,
            results.connections,
            results.closed,
            results.failed.len()
        );
        results
    }

    /// Stops the client, asserts that no request failed and returns its report.
    #[must_use]
    pub fn stop(self) -> ClientReport {
        let target = self.target.clone();
        let results = self.finish();
        assert!(results.failed.is_empty(), "{target}: {:?}", results.failed);
        results
    }
}

/// Runs the client loop. Does nothing unless this process was spawned as a client.
pub fn run() {
    let variable = |name: &str| std::env::var(name).ok();
    let (Some(mode), Some(target), Some(report)) =
        (variable(MODE_ENV), variable(TARGET_ENV), variable(REPORT_ENV))
    else {
        return;
    };
    let is_named = |candidate: &ClientMode| format!("{candidate:?}") == mode;
    let mode = ClientMode::ALL.into_iter().find(is_named).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = Arc::clone(&stop);
    // The parent stops the client by closing its stdin, which also happens if the parent panics.
    thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        stopped.store(true, Ordering::Relaxed);
    });
    let results = match mode {
        ClientMode::Lines => lines(&target, &stop),
        ClientMode::KeepAlive | ClientMode::Reconnect | ClientMode::ReconnectLongTimeout => {
            requests(&target, mode, &stop)
        }
    };
    let failed = results.failed.iter().map(|failure| json!([failure.started_at, failure.reason]));
    let text = json!({
        "requests": results.requests,
        "connections": results.connections,
        "closed": results.closed,
        "failed": failed.collect::<Vec<Value>>(),
        "answers": results.responses,
    });
    fs::write(report, text.to_string()).unwrap();
}

type Connection = BufReader<TcpStream>;

fn connect(address: &str, mode: ClientMode) -> io::Result<Connection> {
    let address: SocketAddr = address.parse().map_err(io::Error::other)?;
    let stream = TcpStream::connect_timeout(&address, mode.timeout())?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(mode.timeout()))?;
    stream.set_write_timeout(Some(mode.timeout()))?;
    Ok(BufReader::new(stream))
}

fn empty_report() -> ClientReport {
    ClientReport {
        requests: 0,
        connections: 0,
        closed: 0,
        failed: Vec::new(),
        responses: BTreeSet::new(),
    }
}

fn requests(target: &str, mode: ClientMode, stop: &AtomicBool) -> ClientReport {
    let (address, path) = target.split_once('/').unwrap_or((target, ""));
    let mut results = empty_report();
    let mut reusable: Option<Connection> = None;
    while !stop.load(Ordering::Relaxed) {
        let is_reused = reusable.is_some();
        let started_at = now();
        let connection = match reusable.take() {
            Some(connection) => Ok(connection),
            None => {
                results.connections += 1;
                connect(address, mode)
            }
        };
        let mut failed = |reason: String| results.failed.push(Failure { started_at, reason });
        match connection.and_then(|connection| send_request(connection, path)) {
            Ok(Some((body, connection))) => {
                results.requests += 1;
                results.responses.insert(body);
                reusable = connection.filter(|_| mode == ClientMode::KeepAlive);
            }
            // A server may close an idle connection at any time, even with a request in flight.
            // Retry as browsers do (RFC 9112, section 9.3.1).
            Ok(None) if is_reused => results.closed += 1,
            Ok(None) => failed("closed without a response".to_owned()),
            Err(error) => failed(error.to_string()),
        }
        thread::sleep(PAUSE);
    }
    results
}

/// Sends a GET request and returns the response body, plus the connection if it is reusable.
/// Returns `None` if the server closed the connection without sending any data.
fn send_request(
    mut connection: Connection,
    path: &str,
) -> io::Result<Option<(String, Option<Connection>)>> {
    let mut status = String::new();
    let request = format!("GET /{path} HTTP/1.1\r\nHost: shop\r\n\r\n");
    let sent = connection.get_mut().write_all(request.as_bytes());
    match sent.and_then(|()| connection.read_line(&mut status)) {
        Ok(0) => return Ok(None),
        Err(error)
            if status.is_empty()
                && matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) =>
        {
            return Ok(None);
        }
        other => other?,
    };
    let (mut length, mut is_last) = (0_usize, false);
    loop {
        let mut line = String::new();
        if connection.read_line(&mut line)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let Some((name, value)) = line.trim().split_once(':') else { break };
        match name.to_ascii_lowercase().as_str() {
            "content-length" => length = value.trim().parse().map_err(io::Error::other)?,
            "connection" => is_last = value.trim().eq_ignore_ascii_case("close"),
            _ => {}
        }
    }
    let mut body = vec![0; length];
    connection.read_exact(&mut body)?;
    if !status.starts_with("HTTP/1.1 200 ") {
        return Err(io::Error::other(status));
    }
    let body = String::from_utf8_lossy(&body).trim().to_owned();
    Ok(Some((body, (!is_last).then_some(connection))))
}

/// Number of lines to read between pauses.
const LINES_PER_BATCH: u64 = 8000;

fn lines(target: &str, stop: &AtomicBool) -> ClientReport {
    let mut results = ClientReport { connections: 1, ..empty_report() };
    let started_at = now();
    let read = connect(target, ClientMode::Lines).and_then(|mut connection| {
        let mut line = String::new();
        while connection.read_line(&mut line)? > 0 {
            results.requests += 1;
            if line.trim_end().parse::<u64>() != Ok(results.requests) {
                return Err(io::Error::other(format!("line {} is {line:?}", results.requests)));
            }
            line.clear();
            if results.requests.is_multiple_of(LINES_PER_BATCH) && !stop.load(Ordering::Relaxed) {
                thread::sleep(PAUSE * 8);
            }
        }
        Ok(())
    });
    if let Err(error) = read {
        results.failed.push(Failure { started_at, reason: error.to_string() });
    }
    results
}
