//! Reads the PROXY protocol header, version 1 or 2, in which a load balancer names its client
//! (HAProxy's `proxy-protocol.txt`). Only a trusted proxy's connection may be passed here.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use ppp::{HeaderResult, v1, v2};
use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::TcpStream;

use super::budget::Charge;

/// Time for the whole header, or for the first bytes of a connection that has none.
const HEADER_TIMEOUT: Duration = Duration::from_secs(15);
const V1_PREFIX: &[u8] = b"PROXY ";
const MAX_V1_BYTES: usize = 107;
/// Size of the fixed part of a version 2 header, which ends with the size of the rest.
const V2_FIXED_BYTES: usize = 16;
/// The flag `PP2_CLIENT_SSL` in the first byte of the field `PP2_TYPE_SSL`.
const CLIENT_SSL: u8 = 1;

/// The content of a header.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ProxyHeader {
    /// The client. A health check has none, and neither has a client of a Unix socket.
    pub(super) client: Option<IpAddr>,
    /// Whether the client used TLS, which the load balancer may have terminated.
    pub(super) is_https: bool,
}

impl ProxyHeader {
    /// Takes the header from `stream`, if it starts with one, and leaves all other bytes unread.
    pub(super) async fn read(stream: &mut TcpStream, charge: Charge) -> io::Result<Option<Self>> {
        let read = async {
            let length = peek_length(stream).await?;
            if length == 0 {
                return Ok(None);
            }
            charge.set_extra_bytes(length);
            let mut bytes = vec![0; length];
            stream.read_exact(&mut bytes).await?;
            Self::parse(&bytes).map(Some).ok_or(io::Error::from(ErrorKind::InvalidData))
        };
        tokio::time::timeout(HEADER_TIMEOUT, read).await?
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        Some(match HeaderResult::parse(bytes) {
            HeaderResult::V1(header) => match header.ok()?.addresses {
                v1::Addresses::Tcp4(tcp) => Self::new(tcp.source_address, tcp.destination_port),
                v1::Addresses::Tcp6(tcp) => Self::new(tcp.source_address, tcp.destination_port),
                v1::Addresses::Unknown => Self::default(),
            },
            HeaderResult::V2(header) => Self::from_v2(&header.ok()?),
        })
    }

    fn from_v2(header: &v2::Header<'_>) -> Self {
        let mut parsed = match header.addresses {
            // The load balancer's own connection, such as a health check, has no client.
            _ if header.command == v2::Command::Local => Self::default(),
            v2::Addresses::IPv4(tcp) => Self::new(tcp.source_address, tcp.destination_port),
            v2::Addresses::IPv6(tcp) => Self::new(tcp.source_address, tcp.destination_port),
            v2::Addresses::Unspecified | v2::Addresses::Unix(_) => Self::default(),
        };
        if let Some(ssl) = header.tlvs().flatten().find(|tlv| tlv.kind == v2::Type::SSL as u8) {
            parsed.is_https = ssl.value.first().is_some_and(|flags| flags & CLIENT_SSL != 0);
        }
        parsed
    }

    /// Creates the header for a client of the load balancer's `port`. Without `PP2_TYPE_SSL`, that
    /// port is the only sign of TLS.
    fn new(client: impl Into<IpAddr>, port: u16) -> Self {
        Self { client: Some(client.into().to_canonical()), is_https: port == 443 }
    }
}

/// Waits until the unread bytes of `stream` determine [`header_length`].
async fn peek_length(stream: &TcpStream) -> io::Result<usize> {
    loop {
        let is_closed = stream.ready(Interest::READABLE).await?.is_read_closed();
        // Unlike `TcpStream::peek`, this sleeps until more bytes arrive.
        let length = stream.try_io(Interest::READABLE, || {
            let mut start = [0_u8; MAX_V1_BYTES];
            let (read, _) = recv(stream, &mut start[..], RecvFlags::PEEK)?;
            header_length(&start[..read]).ok_or(ErrorKind::WouldBlock.into())
        });
        match length {
            Err(error) if error.kind() == ErrorKind::WouldBlock && !is_closed => {}
            length => return length,
        }
    }
}

/// Returns the size of the header that begins with `start`: 0 if it is not a header, and `None` if
/// more bytes are needed.
fn header_length(start: &[u8]) -> Option<usize> {
    let may_have = |prefix: &[u8]| start.starts_with(prefix) || prefix.starts_with(start);
    if may_have(v2::PROTOCOL_PREFIX) {
        let [.., high, low] = *start.first_chunk::<V2_FIXED_BYTES>()?;
        Some(V2_FIXED_BYTES + usize::from(u16::from_be_bytes([high, low])))
    } else if may_have(V1_PREFIX) {
        let line = start.iter().position(|byte| *byte == b'\n').map(|at| at + 1);
        line.or((start.len() == MAX_V1_BYTES).then_some(MAX_V1_BYTES))
    } else {
        Some(0)
    }
}
