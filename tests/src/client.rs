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
const MANNER: &str = "SHOAL_TEST_MANNER";
const ASKED: &str = "SHOAL_TEST_ASKED";
const REPORT: &str = "SHOAL_TEST_REPORT";

const PAUSE: Duration = Duration::from_millis(5);

/// Traffic pattern of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    /// HTTP requests that reuse one connection for as long as it stays open.
    Kept,
    /// HTTP requests, each on a new connection, with a 1-second timeout.
    Anew,
    /// HTTP requests, each on a new connection, with a 10-second timeout.
    Patient,
    /// Reads consecutively numbered lines from one connection: throttled until the client is
    /// stopped, then at full speed until EOF.
    Lines,
}

impl Manner {
    const ALL: [Self; 4] = [Self::Kept, Self::Anew, Self::Patient, Self::Lines];

    fn patience(self) -> Duration {
        match self {
            Self::Anew => Duration::from_secs(1),
            Self::Kept | Self::Patient | Self::Lines => Duration::from_secs(10),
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
    asked: String,
    report: tempfile::NamedTempFile,
}

/// Results collected by a client.
#[derive(Debug)]
pub struct Seen {
    /// Number of responses, or of lines received in sequence.
    pub requests: u64,
    pub connections: u64,
    /// Number of requests for which the server closed a reused connection without responding.
    pub closed: u64,
    pub failed: Vec<Failure>,
    pub answers: BTreeSet<String>,
}

/// A failed request.
#[derive(Debug)]
pub struct Failure {
    /// Start time of the request, as returned by [`now`].
    pub began: u64,
    pub why: String,
}

impl Client {
    /// Starts a client on `host`. `asked` has the form `ADDRESS:PORT[/PATH]`.
    #[must_use]
    pub fn start(host: &Host, asked: &str, manner: Manner) -> Self {
        let report = tempfile::NamedTempFile::new().unwrap();
        let program = std::env::current_exe().unwrap();
        let process = host
            .command(program.to_str().unwrap())
            .args(["--exact", "client_on_a_host", "--ignored"])
            .env(MANNER, format!("{manner:?}"))
            .env(ASKED, asked)
            .env(REPORT, report.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        Self { process, asked: asked.to_owned(), report }
    }

    /// Stops the client and returns its report, which may include failures.
    #[must_use]
    pub fn end(mut self) -> Seen {
        drop(self.process.stdin.take());
        assert!(self.process.wait().unwrap().success(), "the client for {} failed", self.asked);
        let report: Value = serde_json::from_slice(&fs::read(self.report.path()).unwrap()).unwrap();
        let number = |key: &str| report[key].as_u64().unwrap();
        let list = |key: &str| report[key].as_array().unwrap().iter();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let failure = |one: &Value| Failure { began: one[0].as_u64().unwrap(), why: text(&one[1]) };
        let seen = Seen {
            requests: number("requests"),
            connections: number("connections"),
            closed: number("closed"),
            failed: list("failed").map(failure).collect(),
            answers: list("answers").map(text).collect(),
        };
        println!(
            "{}: {} requests, {} connections, {} closed without a response, {} failed",
            self.asked,
            seen.requests,
            seen.connections,
            seen.closed,
            seen.failed.len()
        );
        seen
    }

    /// Stops the client, asserts that no request failed and returns its report.
    #[must_use]
    pub fn stop(self) -> Seen {
        let asked = self.asked.clone();
        let seen = self.end();
        assert!(seen.failed.is_empty(), "{asked}: {:?}", seen.failed);
        seen
    }
}

/// Runs the client loop. Does nothing unless this process was spawned as a client.
pub fn run() {
    let variable = |name: &str| std::env::var(name).ok();
    let (Some(manner), Some(asked), Some(report)) =
        (variable(MANNER), variable(ASKED), variable(REPORT))
    else {
        return;
    };
    let is_named = |one: &Manner| format!("{one:?}") == manner;
    let manner = Manner::ALL.into_iter().find(is_named).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = Arc::clone(&stop);
    // The parent stops the client by closing its stdin, which also happens if the parent panics.
    thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        stopped.store(true, Ordering::Relaxed);
    });
    let seen = match manner {
        Manner::Lines => lines(&asked, &stop),
        Manner::Kept | Manner::Anew | Manner::Patient => requests(&asked, manner, &stop),
    };
    let failed = seen.failed.iter().map(|one| json!([one.began, one.why]));
    let text = json!({
        "requests": seen.requests,
        "connections": seen.connections,
        "closed": seen.closed,
        "failed": failed.collect::<Vec<Value>>(),
        "answers": seen.answers,
    });
    fs::write(report, text.to_string()).unwrap();
}

type Connection = BufReader<TcpStream>;

fn connect(address: &str, manner: Manner) -> io::Result<Connection> {
    let address: SocketAddr = address.parse().map_err(io::Error::other)?;
    let stream = TcpStream::connect_timeout(&address, manner.patience())?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(manner.patience()))?;
    stream.set_write_timeout(Some(manner.patience()))?;
    Ok(BufReader::new(stream))
}

fn nothing_yet() -> Seen {
    Seen { requests: 0, connections: 0, closed: 0, failed: Vec::new(), answers: BTreeSet::new() }
}

fn requests(asked: &str, manner: Manner, stop: &AtomicBool) -> Seen {
    let (address, path) = asked.split_once('/').unwrap_or((asked, ""));
    let mut seen = nothing_yet();
    let mut kept: Option<Connection> = None;
    while !stop.load(Ordering::Relaxed) {
        let is_kept = kept.is_some();
        let began = now();
        let connection = match kept.take() {
            Some(connection) => Ok(connection),
            None => {
                seen.connections += 1;
                connect(address, manner)
            }
        };
        let mut failed = |why: String| seen.failed.push(Failure { began, why });
        match connection.and_then(|connection| ask(connection, path)) {
            Ok(Some((body, connection))) => {
                seen.requests += 1;
                seen.answers.insert(body);
                kept = connection.filter(|_| manner == Manner::Kept);
            }
            // A server may close an idle connection at any time, even with a request in flight.
            // Retry as browsers do (RFC 9112, section 9.3.1).
            Ok(None) if is_kept => seen.closed += 1,
            Ok(None) => failed("closed without a response".to_owned()),
            Err(error) => failed(error.to_string()),
        }
        thread::sleep(PAUSE);
    }
    seen
}

/// Sends a GET request and returns the response body, plus the connection if it is reusable.
/// Returns `None` if the server closed the connection without sending any data.
fn ask(mut connection: Connection, path: &str) -> io::Result<Option<(String, Option<Connection>)>> {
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
const AT_ONCE: u64 = 8000;

fn lines(asked: &str, stop: &AtomicBool) -> Seen {
    let mut seen = Seen { connections: 1, ..nothing_yet() };
    let began = now();
    let read = connect(asked, Manner::Lines).and_then(|mut connection| {
        let mut line = String::new();
        while connection.read_line(&mut line)? > 0 {
            seen.requests += 1;
            if line.trim_end().parse::<u64>() != Ok(seen.requests) {
                return Err(io::Error::other(format!("line {} is {line:?}", seen.requests)));
            }
            line.clear();
            if seen.requests.is_multiple_of(AT_ONCE) && !stop.load(Ordering::Relaxed) {
                thread::sleep(PAUSE * 8);
            }
        }
        Ok(())
    });
    if let Err(error) = read {
        seen.failed.push(Failure { began, why: error.to_string() });
    }
    seen
}
