//! Exchanges single messages with name servers.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

pub(super) const DNS_PORT: u16 = 53;
/// Time limit of a query, over UDP and then again over TCP.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_DATAGRAM_LEN: usize = 4096;

/// Parses `IP` or `IP:PORT`.
pub(super) fn parse_address(text: &str) -> Option<SocketAddr> {
    let without_port = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, DNS_PORT));
    without_port.or_else(|_| text.parse()).ok()
}

pub(super) async fn host_resolvers() -> Vec<SocketAddr> {
    let text = tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default();
    let lines = text.lines().filter_map(|line| line.strip_prefix("nameserver"));
    // systemd-resolved appends the index of the interface to a link-local address.
    let parse =
        |text: &str| parse_address(text).or_else(|| parse_address(&format!("[{text}]:{DNS_PORT}")));
    lines.filter_map(|rest| parse(rest.split_whitespace().next()?)).collect()
}

/// Asks one server. Returns `None` unless it says whether the records exist.
pub(super) async fn query(server: SocketAddr, name: &Name, kind: RecordType) -> Option<Message> {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    request.add_query(Query::query(name.clone(), kind));
    let bytes = request.to_vec().ok()?;
    let parse = |response: io::Result<Vec<u8>>| {
        let response = Message::from_vec(&response.ok()?).ok()?;
        (response.id == request.id && !response.truncation).then_some(response)
    };
    let response = match timeout(QUERY_TIMEOUT, over_udp(server, &bytes)).await.ok().and_then(parse)
    {
        Some(response) => response,
        None => parse(timeout(QUERY_TIMEOUT, over_tcp(server, &bytes)).await.ok()?)?,
    };
    let is_answer =
        matches!(response.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
    let is_referral = !response.authoritative
        && !response.recursion_available
        && response.answers.is_empty()
        && response.authorities.iter().any(|record| record.record_type() == RecordType::NS);
    (is_answer && !is_referral && response.queries == request.queries).then_some(response)
}

async fn over_udp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
    socket.connect(server).await?;
    socket.send(request).await?;
    let mut response = vec![0; MAX_DATAGRAM_LEN];
    let len = socket.recv(&mut response).await?;
    response.truncate(len);
    Ok(response)
}

pub(super) async fn over_tcp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let len = u16::try_from(request.len()).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&len.to_be_bytes()[..], request].concat()).await?;
    let len = stream.read_u16().await?;
    let mut response = vec![0; usize::from(len)];
    stream.read_exact(&mut response).await?;
    Ok(response)
}
