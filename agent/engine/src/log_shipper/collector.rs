//! A log collector: a driver's message format combined with a transport.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rustls::ClientConfig;
use shoal_image::{ClientCertificate, RegistryError, TlsFiles};
use shoal_proto::spec::log::{Address, LogConfigError, Scheme};
use shoal_rpc::unverified_tls::AcceptAnyCertificate;
use shoal_runtime::CursorReader;

use super::socket::Socket;
use super::{LogSource, fluentd, gelf, journald, loki, syslog};

/// Encoded size in bytes at which a batch is complete.
const MAX_BATCH_BYTES: usize = 128 << 10;
/// Maximum lines per batch. Some drivers encode an empty line as nothing.
const MAX_BATCH_LINES: u64 = 8192;

#[derive(Debug, thiserror::Error)]
pub(super) enum ShipError {
    #[error(transparent)]
    Options(#[from] LogConfigError),
    #[error(transparent)]
    Tls(#[from] Box<RegistryError>),
    #[error("cannot read the log: {0}")]
    Read(#[from] io::Error),
    #[error("cannot send to {address}: {source}")]
    Send { address: String, source: io::Error },
    /// Shows only the root cause, because the URL may contain a password.
    #[error("cannot send to loki-url: {}", root_cause(.0))]
    Request(#[from] reqwest::Error),
    #[error("Loki responded with {0}")]
    Status(reqwest::StatusCode),
}

fn root_cause(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => root_cause(source),
        None => error.to_string(),
    }
}

/// A log line, or a part of a long line.
pub(super) struct Line<'a> {
    /// The time of writing, since the Unix epoch.
    pub(super) time: Duration,
    pub(super) is_stderr: bool,
    pub(super) text: &'a str,
}

impl Line<'_> {
    /// Returns the syslog severity: error for stderr and informational for stdout, as in Docker.
    pub(super) fn severity(&self) -> usize {
        if self.is_stderr { 3 } else { 6 }
    }

    pub(super) fn stream(&self) -> &'static str {
        if self.is_stderr { "stderr" } else { "stdout" }
    }
}

/// Encoded lines that are sent together.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) bytes: Vec<u8>,
    /// The offset at which each message ends. A datagram carries one message.
    pub(super) ends: Vec<usize>,
    /// The number of log entries that were read.
    pub(super) lines: u64,
    /// The number of lines that are too large for the protocol.
    pub(super) oversized: u64,
    /// The bytes that end the collector's acknowledgment, or empty if it sends none.
    pub(super) ack: Vec<u8>,
}

impl Batch {
    pub(super) fn end_message(&mut self) {
        self.ends.push(self.bytes.len());
    }
}

/// The wire format of a log driver.
pub(super) trait Format: Send {
    /// Returns the length in bytes at which lines are split. Docker splits at 16 KiB.
    fn max_line(&self) -> usize {
        16 << 10
    }

    /// Appends a line to `batch`.
    fn encode(&mut self, line: &Line<'_>, batch: &mut Batch) -> io::Result<()>;

    /// Adds the envelope around the encoded lines, if the protocol has one.
    fn finish(&mut self, _batch: &mut Batch) -> io::Result<()> {
        Ok(())
    }
}

enum Transport {
    Socket(Box<Socket>),
    Loki(loki::Client),
}

pub(super) struct Collector {
    format: Box<dyn Format>,
    transport: Transport,
}

impl Collector {
    /// Reads the driver's TLS files. Does not connect.
    pub(super) fn new(source: &LogSource) -> Result<Self, ShipError> {
        let driver = source.driver.as_str();
        if driver == "loki" {
            let transport = Transport::Loki(loki::Client::new(source)?);
            return Ok(Self { format: Box::new(loki::Push::new(source)), transport });
        }
        let address = match driver {
            "journald" => journald::address(),
            _ => Address::parse(driver, source.option(&format!("{driver}-address")))?,
        };
        let format: Box<dyn Format> = match driver {
            "journald" => Box::new(journald::Journal::new(source)),
            "syslog" => Box::new(syslog::Syslog::new(source, address.scheme)?),
            "gelf" => Box::new(gelf::Gelf::new(source, address.scheme)),
            _ => Box::new(fluentd::Forward::new(source)),
        };
        let names = ["ca-cert", "cert", "key", "skip-verify"];
        let tls = (address.scheme == Scheme::Tls).then(|| tls_config(source, names)).transpose()?;
        Ok(Self { format, transport: Transport::Socket(Box::new(Socket::new(address, tls))) })
    }

    /// Reads and encodes the next lines. Blocks on the disk.
    pub(super) fn read_batch(&mut self, reader: &mut CursorReader) -> io::Result<Batch> {
        let mut batch = Batch::default();
        while batch.bytes.len() < MAX_BATCH_BYTES
            && batch.lines < MAX_BATCH_LINES
            && let Some(entry) = reader.next_ready()?
        {
            batch.lines += 1;
            let time = entry.time.duration_since(UNIX_EPOCH).unwrap_or_default();
            let whole = String::from_utf8_lossy(&entry.line);
            // Split a long line between characters. An empty line is still encoded once.
            let mut rest = Some(&*whole);
            while let Some(text) = rest {
                let limit = text.len().min(self.format.max_line());
                let end = (0..=limit).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
                let (text, after) = text.split_at(end);
                self.format.encode(&Line { time, is_stderr: entry.stderr, text }, &mut batch)?;
                rest = Some(after).filter(|after| !after.is_empty());
            }
        }
        self.format.finish(&mut batch)?;
        Ok(batch)
    }

    /// Sends a batch. Returns how many of its lines, at most, can never be delivered.
    pub(super) async fn send(&mut self, batch: Batch) -> Result<u64, ShipError> {
        match &mut self.transport {
            Transport::Socket(socket) => socket.send(&batch).await.map(|()| batch.oversized),
            Transport::Loki(client) => client.push(batch).await,
        }
    }

    /// Returns how many of the bytes that were sent have not reached the collector's host.
    pub(super) fn unconfirmed_bytes(&self) -> Result<usize, ShipError> {
        match &self.transport {
            Transport::Socket(socket) => socket.unconfirmed_bytes(),
            Transport::Loki(_) => Ok(0),
        }
    }

    pub(super) fn disconnect(&mut self) {
        if let Transport::Socket(socket) = &mut self.transport {
            socket.disconnect();
        }
    }
}

/// Builds a TLS configuration from the options `DRIVER-tls-NAME`. `names` are those of the CA, the
/// client certificate, its key, and the flag that disables verification.
pub(super) fn tls_config(source: &LogSource, names: [&str; 4]) -> Result<ClientConfig, ShipError> {
    let [ca, certificate, key, skip_verify] =
        names.map(|name| source.options.get(&format!("{}-tls-{name}", source.driver)));
    let client_cert = certificate.map(|certificate| ClientCertificate {
        certificate: certificate.into(),
        key: key.unwrap_or(certificate).into(),
    });
    let files = TlsFiles { authorities: ca.into_iter().map(PathBuf::from).collect(), client_cert };
    let mut config = shoal_image::tls_config(&files).map_err(Box::new)?;
    config.alpn_protocols.clear();
    if skip_verify.is_some_and(|flag| flag == "true") {
        let verifier = AcceptAnyCertificate(Arc::clone(config.crypto_provider()));
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
    }
    Ok(config)
}
