//! TLS from the proxy to tasks, and the test handshakes of the agent.

mod verifier;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ring::digest::{SHA256, digest};
use rustls::client::Resumption;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig, Error, InvalidMessage};
use shoal_proto::v1::{BackendTls, HttpRoute, RouteFailure};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use self::verifier::Verifier;
pub(crate) use self::verifier::{load_system_roots, set_system_roots};

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// An ALPN protocol that TLS servers ignore. It makes a plain server, which waits for the end of a
/// line or of the headers, reject the `ClientHello` at once.
const END_OF_HEADERS: &[u8] = b"\r\n\r\n";
const MAX_SESSIONS: usize = 32;
/// Maximum size of the encrypted data that waits for the socket.
const SEND_BUFFER_BYTES: usize = 32 << 10;
/// Memory of a connection's TLS buffers.
pub(crate) const TLS_BUFFER_BYTES: usize = 2 * SEND_BUFFER_BYTES;

/// Why a TLS handshake with a task failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TlsFailure {
    /// The response is not TLS.
    #[error("the task does not speak TLS")]
    Plain,
    /// The certificate chain is not trusted.
    #[error("no trusted CA has signed the task's certificate")]
    Untrusted,
    /// The certificate does not cover the server name.
    #[error("the task's certificate is for another name")]
    NameMismatch,
    /// The certificate is outside its validity period.
    #[error("the task's certificate has expired or is not valid yet")]
    Expired,
    /// Any other failure.
    #[error("the TLS handshake with the task failed")]
    Handshake,
}

impl TlsFailure {
    /// How each variant is reported, in the order of the variants.
    pub(crate) const REPORTED: [RouteFailure; 5] = [
        RouteFailure::PlainBackend,
        RouteFailure::BackendUntrusted,
        RouteFailure::BackendNameMismatch,
        RouteFailure::BackendExpired,
        RouteFailure::BackendHandshake,
    ];

    fn of(error: &io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => Self::Plain,
            Some(Error::InvalidCertificate(error)) => match error {
                CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. } => Self::NameMismatch,
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. } => Self::Expired,
                _ => Self::Untrusted,
            },
            _ => Self::Handshake,
        }
    }
}

/// The TLS client of a route. Clients with the same settings are equal.
#[derive(Debug)]
pub struct TlsClient {
    /// A digest of the settings.
    pub(crate) id: u64,
    /// `None` if the settings are unusable, which fails every handshake.
    config: Option<(ServerName<'static>, ClientConfig)>,
}

impl PartialEq for TlsClient {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl TlsClient {
    /// Creates the client for a route to `host`. `files` has the CA by its payload ID. If the CA is
    /// missing, no certificate is trusted.
    #[must_use]
    pub fn new(spec: &BackendTls, host: &str, files: &BTreeMap<String, String>) -> Self {
        let ca = spec.ca.as_ref().map(|ca| files.get(&ca.payload_id).map_or("", String::as_str));
        let verifier = match ca {
            Some(pem) => Verifier::from_pem(pem),
            None if spec.unverified => Arc::new(Verifier::Unverified),
            None => Arc::new(Verifier::System),
        };

        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
        let config = builder.with_safe_default_protocol_versions().ok().map(|builder| {
            let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
            let mut config = builder.with_no_client_auth();
            config.resumption = Resumption::in_memory_sessions(MAX_SESSIONS);
            config
        });

        // The ID is the first 8 bytes of a digest of the settings.
        let name = spec.name(host);
        let settings = format!("{name} {} {} {}", spec.unverified, ca.is_some(), ca.unwrap_or(""));
        let hash = digest(&SHA256, settings.as_bytes());
        Self {
            id: hash.as_ref()[..8].iter().fold(0_u64, |id, byte| (id << 8) | u64::from(*byte)),
            config: ServerName::try_from(name.to_owned()).ok().zip(config),
        }
    }

    /// Runs the handshake, and offers `protocols` with ALPN.
    ///
    /// # Errors
    ///
    /// Returns the reason if the handshake fails.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        protocols: &[&str],
    ) -> Result<TlsStream<S>, TlsFailure> {
        let (name, mut config) = self.config.clone().ok_or(TlsFailure::Handshake)?;
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        config.alpn_protocols.push(END_OF_HEADERS.to_vec());
        let connector = TlsConnector::from(Arc::new(config));
        let mut stream =
            connector.connect(name, stream).await.map_err(|error| TlsFailure::of(&error))?;
        let (_socket, session) = stream.get_mut();
        session.set_buffer_limit(Some(SEND_BUFFER_BYTES));
        Ok(stream)
    }
}

/// Tests with one handshake whether a route's TLS settings suit the task at `address`. Returns
/// `None` if they do, or if the task does not respond in time.
pub async fn probe_tls(
    route: &HttpRoute,
    files: &BTreeMap<String, String>,
    address: SocketAddr,
) -> Option<RouteFailure> {
    let Some(spec) = &route.backend_tls else {
        let expects_tls = crate::monitor::expects_tls(address.ip(), address.port()).await?;
        return expects_tls.then_some(RouteFailure::TlsBackend);
    };
    if spec.uses_system_roots() {
        load_system_roots();
    }
    let client = TlsClient::new(spec, &route.host, files);
    let probe = async {
        let stream = TcpStream::connect(address).await.ok()?;
        match client.connect(stream, &["http/1.1", "h2"]).await {
            Ok(mut stream) => {
                // The handshake has already given the answer.
                let _ = stream.shutdown().await;
                None
            }
            Err(failure) => Some(TlsFailure::REPORTED[failure as usize]),
        }
    };
    tokio::time::timeout(PROBE_TIMEOUT, probe).await.ok()?
}
