//! Servers on a host's loopback address that receive alerts and logs.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use tempfile::TempDir;

use crate::{BackgroundProcess, Host, until};

/// A request that an [`HttpReceiver`] has accepted.
#[derive(Debug, Clone)]
pub struct HttpRequest {
    /// The request line and the headers.
    pub head: String,
    pub body: String,
}

impl HttpRequest {
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

/// An HTTP server that records requests. Clones share the record.
#[derive(Clone, Default)]
pub struct HttpReceiver(Arc<Mutex<Vec<HttpRequest>>>);

impl HttpReceiver {
    /// Starts listening on `host`. Paths under `/broken` get the status 503, and `/reject` 400.
    pub fn listen(&self, host: &Host, port: u16) {
        let (listener, receiver) = (host.listen(port), self.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // A client that was killed retries later.
                let _ = receiver.serve(&stream);
            }
        });
    }

    /// Returns the requests for `path`, oldest first.
    #[must_use]
    pub fn requests(&self, path: &str) -> Vec<HttpRequest> {
        let (all, line) = (self.0.lock(), format!(" {path} HTTP/"));
        all.iter().filter(|request| request.head.contains(&line)).cloned().collect()
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while reader.read_line(&mut head)? > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body)?;
        let status = match head.split(['/', ' ']).nth(2) {
            Some("broken") => 503,
            Some("reject") => 400,
            _ => 204,
        };
        self.0.lock().push(HttpRequest { head, body: String::from_utf8(body).unwrap() });
        write!(stream, "HTTP/1.1 {status} \r\nconnection: close\r\n\r\n")
    }
}

impl Host {
    /// Binds a TCP port on the host's loopback address.
    #[must_use]
    pub fn listen(&self, port: u16) -> TcpListener {
        self.block_on(async move || TcpListener::bind(("127.0.0.1", port)).unwrap())
    }
}

/// A real rsyslog on TCP and UDP port 5514, which writes each tag's messages to a file.
pub struct Rsyslog {
    _process: BackgroundProcess,
    dir: TempDir,
}

impl Rsyslog {
    /// The log option that selects this server.
    pub const TCP: &str = "syslog-address=tcp://127.0.0.1:5514";

    #[must_use]
    pub fn start(host: &Host) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().display();
        let config = format!(
            r#"module(load="imtcp")
            module(load="imudp")
            main_queue(queue.workerThreads="1")
            input(type="imtcp" address="127.0.0.1" port="5514")
            input(type="imudp" address="127.0.0.1" port="5514")
            template(name="file" type="string" string="{path}/%programname%.log")
            template(name="line" type="string" string="%pri-text%%msg:::sp-if-no-1st-sp%%msg%\n")
            action(type="omfile" dynaFile="file" template="line")
            "#
        );
        let (program, file) = (shoal_prereq::program("rsyslogd"), format!("{path}/conf"));
        fs::write(&file, config).unwrap();
        let process = host.start(&program, &["-n", "-iNONE", "-f", &file]);
        until("rsyslog listens", || host.run("ss", &["-Hltn"]), |ports| ports.contains(":5514 "));
        Self { _process: process, dir }
    }

    /// Returns the messages with `tag` as lines of `FACILITY.SEVERITY TEXT`.
    #[must_use]
    pub fn messages(&self, tag: &str) -> String {
        fs::read_to_string(self.dir.path().join(format!("{tag}.log"))).unwrap_or_default()
    }

    /// Returns the length of [`Self::messages`] without reading them.
    #[must_use]
    pub fn bytes(&self, tag: &str) -> u64 {
        fs::metadata(self.dir.path().join(format!("{tag}.log"))).map_or(0, |file| file.len())
    }
}
