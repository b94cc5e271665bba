//! Passes the TLS connections for the dashboard's domain to a manager, without decrypting them
//! (docs/internals/ingress.md#the-dashboards-domain).

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use rustls::server::{Accepted, Acceptor};
use shoal_rpc::passthrough::{Header, READY};
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::{StartHandshake, TlsStream};

use super::backlog::MeteredStream;
use super::listener::{Connection, configure_socket};
use crate::http_limits::MAX_BUFFER_BYTES;

/// Time for a manager to respond while there is an alternative. It allows one retransmission.
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(1500);
/// Time for the last remaining manager to respond.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a manager that acknowledges nothing is given up, so that the client reconnects.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 4096;

/// The dashboard's domain.
#[derive(Clone, PartialEq)]
pub struct DashboardHost {
    /// The host name.
    pub host: String,
    /// The key that authenticates client addresses to the managers.
    pub key: String,
}

impl DashboardHost {
    pub(super) fn matches(&self, name: &str) -> bool {
        name.trim_end_matches('.').eq_ignore_ascii_case(&self.host)
    }
}

impl fmt::Debug for DashboardHost {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("DashboardHost").field("host", &self.host).finish_non_exhaustive()
    }
}

/// The result of [`accept`].
pub(super) enum Handshake {
    /// The proxy has terminated TLS.
    Done(Box<TlsStream<MeteredStream>>),
    /// The client wants the dashboard, and has sent these bytes so far.
    ForManager(MeteredStream, Vec<u8>),
}

/// Performs the TLS handshake, unless the client asks for the dashboard's domain.
pub(super) async fn accept(
    connection: &Connection,
    mut stream: MeteredStream,
) -> io::Result<Handshake> {
    let shared = &connection.shared;
    if shared.state.read().settings.dashboard.is_none() {
        return Ok(Handshake::Done(Box::new(shared.tls.accept(stream).await?)));
    }

    let (hello, received) = read_hello(&mut stream).await?;
    if hello.client_hello().server_name().is_some_and(|name| shared.state.read().is_dashboard(name))
    {
        return Ok(Handshake::ForManager(stream, received));
    }

    drop(received);
    let handshake =
        StartHandshake::from_parts(hello, stream).into_stream(shared.tls.config().clone());
    Ok(Handshake::Done(Box::new(handshake.await?)))
}

/// Reads the `ClientHello`, which may span several records, and returns it with all bytes read.
async fn read_hello(stream: &mut MeteredStream) -> io::Result<(Accepted, Vec<u8>)> {
    let mut acceptor = Acceptor::default();
    let mut received = Vec::new();
    loop {
        let start = received.len();
        received.reserve_exact(READ_BYTES);
        if start >= MAX_BUFFER_BYTES || stream.read_buf(&mut received).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }

        let mut new = &received[start..];
        while !new.is_empty() && acceptor.read_tls(&mut new)? > 0 {}
        match acceptor.accept() {
            Ok(Some(hello)) => return Ok((hello, received)),
            Ok(None) => {}
            Err((error, mut alert)) => {
                // Send the TLS alert, reusing the buffer.
                received.clear();
                alert.write_all(&mut received)?;
                stream.write_all(&received).await?;
                return Err(io::Error::other(error));
            }
        }
    }
}

/// Connects the client to a manager, until the manager disconnects or the domain changes. The
/// manager enforces the timeouts.
pub(super) async fn relay(
    connection: &Connection,
    client: MeteredStream,
    hello: Vec<u8>,
) -> io::Result<()> {
    let (header, managers, removed) = {
        let state = connection.shared.state.read();
        let domain = state.settings.dashboard.as_ref().ok_or(ErrorKind::NotFound)?;
        let header = Header::encode(connection.peer, &domain.key);
        (header, state.managers.clone(), state.dashboard_removed.clone())
    };

    let _charge = connection.account.clone().charge(0);
    let mut manager = choose_manager(&managers, &header).await.ok_or(ErrorKind::NotConnected)?;
    manager.write_all(&hello).await?;
    drop(hello);

    connection.backlog.start_tunnel();
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_manager, mut to_manager) = manager.split();
    let upload = async {
        // The manager may have closed its socket with a response still in flight.
        let _ = tokio::io::copy(&mut from_client, &mut to_manager).await;
        let _ = to_manager.shutdown().await;
        // The end of the upload must not end the download.
        std::future::pending::<()>().await;
    };
    tokio::select! {
        copied = tokio::io::copy(&mut from_manager, &mut to_client) => copied.map(drop),
        () = upload => Ok(()),
        () = removed.cancelled() => Ok(()),
    }
}

/// Returns a connection to the first manager that has a leader, or else the first that responds.
async fn choose_manager(managers: &[SocketAddr], header: &[u8]) -> Option<TcpStream> {
    let mut fallback = None;
    for address in managers {
        let is_last = fallback.is_none() && Some(address) == managers.last();
        let limit = if is_last { CONNECT_TIMEOUT } else { FAILOVER_TIMEOUT };
        match timeout(limit, offer(*address, header)).await {
            Ok(Ok((stream, READY))) => return Some(stream),
            Ok(Ok((stream, _))) => fallback = fallback.or(Some(stream)),
            _ => {}
        }
    }
    fallback
}

/// Sends the header to a manager, and returns the connection with the manager's response.
async fn offer(address: SocketAddr, header: &[u8]) -> io::Result<(TcpStream, u8)> {
    let mut stream = TcpStream::connect(address).await?;
    configure_socket(&stream)?;
    SockRef::from(&stream).set_tcp_user_timeout(Some(STALL_TIMEOUT))?;
    stream.write_all(header).await?;
    let response = stream.read_u8().await?;
    Ok((stream, response))
}
