//! The connection to journald, or to a syslog, GELF or Fluentd collector.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use rustix::io::Errno;
use rustix::net::sockopt;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use shoal_proto::spec::log::{Address, Scheme};
use shoal_runtime::unacknowledged_bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket, UnixDatagram, UnixStream, lookup_host};
use tokio::time::{interval, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::collector::{Batch, ShipError};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a collector may accept nothing before the connection is replaced.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a new connection must last before its lines count as delivered. A proxy without a
/// backend accepts data and then resets, and a closed UDP port is reported a round trip later.
const PROBATION_PERIOD: Duration = Duration::from_secs(1);
/// UDP has no flow control, so a backlog is paced to fit the default receive buffer.
const DATAGRAMS_PER_MILLISECOND: usize = 100;
/// Maximum length of an acknowledgment in bytes.
const MAX_ACK_LEN: usize = 256;

enum Connection {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Unix(UnixStream),
    Udp(UdpSocket),
    UnixDatagram(UnixDatagram),
}

/// A socket that connects when it has something to send.
pub(super) struct Socket {
    address: Address,
    tls: Option<TlsConnector>,
    connection: Option<Connection>,
    /// The end of the connection's [`PROBATION_PERIOD`].
    trusted_from: Instant,
}

impl Socket {
    pub(super) fn new(address: Address, tls: Option<ClientConfig>) -> Self {
        Self {
            address,
            tls: tls.map(|config| Arc::new(config).into()),
            connection: None,
            trusted_from: Instant::now(),
        }
    }

    /// Sends a batch. After an error, the caller must [`Self::disconnect`].
    pub(super) async fn send(&mut self, batch: &Batch) -> Result<(), ShipError> {
        self.try_send(batch).await.map_err(|source| self.error(source))
    }

    /// Returns the number of bytes that the peer's TCP stack has not acknowledged. A successful
    /// write alone proves nothing, because the peer may have vanished.
    pub(super) fn unconfirmed_bytes(&self) -> Result<usize, ShipError> {
        let bytes = self.queued_bytes().map_err(|source| self.error(source))?;
        // During the probation period, nothing counts as confirmed.
        Ok(if Instant::now() < self.trusted_from { usize::MAX } else { bytes })
    }

    fn queued_bytes(&self) -> io::Result<usize> {
        if let Some(Connection::Udp(socket)) = &self.connection {
            return socket.take_error()?.map_or(Ok(0), Err);
        }
        let Some(stream) = self.tcp_stream() else { return Ok(0) };
        stream.take_error()?.map_or_else(|| unacknowledged_bytes(stream.as_fd()), Err)
    }

    pub(super) fn disconnect(&mut self) {
        if let Some(stream) = self.tcp_stream() {
            // Discard the unsent data, which the next connection repeats.
            let _ = sockopt::set_socket_linger(stream, Some(Duration::ZERO));
        }
        self.connection = None;
    }

    fn tcp_stream(&self) -> Option<&TcpStream> {
        match self.connection.as_ref()? {
            Connection::Tcp(stream) => Some(stream),
            Connection::Tls(stream) => Some(stream.get_ref().0),
            _ => None,
        }
    }

    fn error(&self, source: io::Error) -> ShipError {
        ShipError::Send { address: self.address.to_string(), source }
    }

    async fn try_send(&mut self, batch: &Batch) -> io::Result<()> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let connection = timeout(CONNECT_TIMEOUT, self.connect()).await??;
                self.trusted_from = Instant::now() + PROBATION_PERIOD;
                connection
            }
        };
        timeout(SEND_TIMEOUT, self.connection.insert(connection).send(batch)).await?
    }

    async fn connect(&self) -> io::Result<Connection> {
        let (host, port) = (self.address.host.as_str(), self.address.port);
        match self.address.scheme {
            Scheme::Unix => match UnixStream::connect(host).await {
                // The path is a datagram socket, such as /dev/log.
                Err(error) if Errno::from_io_error(&error) == Some(Errno::PROTOTYPE) => {
                    let socket = UnixDatagram::unbound()?;
                    socket.connect(host).map(|()| Connection::UnixDatagram(socket))
                }
                stream => stream.map(Connection::Unix),
            },
            Scheme::Udp => {
                // Prefer IPv4.
                let peer = lookup_host((host, port)).await?.min_by_key(SocketAddr::is_ipv6);
                let peer = peer.ok_or(ErrorKind::AddrNotAvailable)?;
                let any = if peer.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" };
                let socket = UdpSocket::bind(any).await?;
                socket.connect(peer).await?;
                Ok(Connection::Udp(socket))
            }
            Scheme::Tcp | Scheme::Tls => {
                let stream = TcpStream::connect((host, port)).await?;
                stream.set_nodelay(true)?;
                sockopt::set_tcp_user_timeout(&stream, SEND_TIMEOUT.as_millis() as u32)?;
                let Some(tls) = &self.tls else { return Ok(Connection::Tcp(stream)) };
                let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
                Ok(Connection::Tls(Box::new(tls.connect(name, stream).await?)))
            }
        }
    }
}

impl Connection {
    async fn send(&mut self, batch: &Batch) -> io::Result<()> {
        let mut start = 0;
        // Returns the bytes from the end of the previous message to `end`.
        let mut message = |end: usize| &batch.bytes[std::mem::replace(&mut start, end)..end];
        match self {
            Self::Tcp(stream) => write(stream, batch).await,
            Self::Tls(stream) => write(stream, batch).await,
            Self::Unix(stream) => write(stream, batch).await,
            Self::UnixDatagram(socket) => {
                for end in &batch.ends {
                    socket.send(message(*end)).await?;
                }
                Ok(())
            }
            Self::Udp(socket) => {
                let mut pace = interval(Duration::from_millis(1));
                for ends in batch.ends.chunks(DATAGRAMS_PER_MILLISECOND) {
                    for end in ends {
                        socket.send(message(*end)).await?;
                    }
                    pace.tick().await;
                }
                Ok(())
            }
        }
    }
}

async fn write(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    batch: &Batch,
) -> io::Result<()> {
    // This read detects a closed connection and consumes TLS session tickets.
    if stream.read(&mut [0; 64]).now_or_never().transpose()? == Some(0) {
        return Err(ErrorKind::ConnectionReset.into());
    }
    stream.write_all(&batch.bytes).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    while !response.ends_with(&batch.ack) {
        if response.len() > MAX_ACK_LEN || stream.read_buf(&mut response).await? == 0 {
            return Err(io::Error::other("the collector did not acknowledge the lines"));
        }
    }
    Ok(())
}
