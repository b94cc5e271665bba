//! Detects a task that expects TLS. Only the first two bytes of its response are read.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConfig, ClientConnection, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Content types of TLS records (RFC 8446, section 5.1).
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;

/// Returns whether the port responds to a `ClientHello` with a TLS record, or `None` if it refuses
/// the connection.
pub(crate) async fn expects_tls(address: IpAddr, port: u16) -> Option<bool> {
    let probe = async {
        let mut stream = TcpStream::connect((address, port)).await.ok()?;
        stream.write_all(&client_hello(address)?).await.ok()?;
        let start = stream.read_u16().await.map(u16::to_be_bytes);
        Some(matches!(start, Ok([ALERT | HANDSHAKE, 3])))
    };
    tokio::time::timeout(PROBE_TIMEOUT, probe).await.unwrap_or(Some(false))
}

fn client_hello(address: IpAddr) -> Option<Vec<u8>> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .ok()?
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let mut hello = Vec::new();
    ClientConnection::new(Arc::new(config), address.into()).ok()?.write_tls(&mut hello).ok()?;
    Some(hello)
}
