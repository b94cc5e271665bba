//! Registry listeners: a TLS port for external clients and a Unix socket for the local agent.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use axum::body::Body;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use shoal_rpc::accept::{TlsSource, incoming};
use shoal_rpc::limit::preauth::host_key;
use shoal_rpc::limit::quota::Quota;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::idle_timeout::TrackedStream;
use crate::cluster::role::Role;
use crate::distribution::registry::{Caller, Registry};

/// Maximum number of concurrent connections.
const MAX_CONNECTIONS: usize = 1024;
/// Maximum number of connections per [`host_key`]. All containers on a node share its address.
const MAX_CONNECTIONS_PER_HOST: usize = 128;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for reading request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without traffic after which a connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);
/// Delay after a failed accept.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for reloading or reissuing the certificate, because the files or the root CA may have
/// changed.
const CERT_RELOAD_INTERVAL: Duration = Duration::from_secs(3600);
/// Validity period of a certificate issued by the cluster CA.
const CERT_VALIDITY: Duration = Duration::from_secs(30 * 86_400);

/// Configuration of the registry's external listener.
#[derive(Debug, Clone)]
pub(crate) struct ListenerConfig {
    pub(crate) listen: SocketAddr,
    /// Certificate and key files, or `None` to use the cluster CA.
    pub(crate) certificate: Option<(PathBuf, PathBuf)>,
    /// Subject alternative names for a certificate from the cluster CA.
    pub(crate) names: Vec<String>,
}

impl ListenerConfig {
    /// Binds the listener.
    ///
    /// # Errors
    ///
    /// Returns an error if the address is unavailable or the certificate is invalid.
    pub(crate) async fn open(&self) -> anyhow::Result<TcpListener> {
        if let Some((certificate, key)) = &self.certificate {
            read(certificate, key)?;
        }
        TcpListener::bind(self.listen).await.with_context(|| {
            format!(
                "the registry cannot listen on {}; choose another address with --registry",
                self.listen
            )
        })
    }

    async fn acceptor(&self, registry: &Registry) -> anyhow::Result<TlsAcceptor> {
        let config = match (&self.certificate, registry.role().await) {
            (Some((certificate, key)), _) => read(certificate, key)?,
            (None, Role::Manager(manager)) => {
                let issued = manager.issue_server_cert(self.names.clone(), CERT_VALIDITY);
                let (certificate, key) = issued.context("the cluster is being set up")?;
                config(certificate.as_bytes(), key.as_bytes())?
            }
            (None, _) => bail!(
                "only managers can issue certificates from the cluster CA; set --registry-cert \
                 and --registry-key on this node"
            ),
        };
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}

fn read(certificate: &Path, key: &Path) -> anyhow::Result<ServerConfig> {
    let text = |path: &Path| {
        std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
    };
    let config = config(&text(certificate)?, &text(key)?);
    config.with_context(|| format!("the registry cannot use {}", certificate.display()))
}

fn config(certificate: &[u8], key: &[u8]) -> anyhow::Result<ServerConfig> {
    let chain = CertificateDer::pem_slice_iter(certificate).collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(key)?;
    let mut config = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Serves external clients until `stop` is canceled.
pub(crate) async fn serve_port(
    registry: Registry,
    port: ListenerConfig,
    listener: TcpListener,
    stop: CancellationToken,
) {
    let connections = Quota::new(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_HOST);
    let tls =
        RegistryTls { registry: registry.clone(), port, cached: None, last_error: String::new() };
    let mut established = incoming(listener, tls, HANDSHAKE_TIMEOUT);
    while let Some(Some((stream, peer))) = stop.run_until_cancelled(established.recv()).await {
        let peer = peer.ip().to_canonical();
        let Some(permit) = connections.try_acquire(host_key(peer)) else { continue };
        let registry = registry.clone();
        tokio::spawn(async move {
            serve_connection(registry, stream, Caller::External(peer, None)).await;
            drop(permit);
        });
    }
}

/// The registry port's TLS configuration. If a renewal fails, the previous certificate stays in
/// use.
struct RegistryTls {
    registry: Registry,
    port: ListenerConfig,
    cached: Option<(TlsAcceptor, Instant)>,
    /// Prevents logging the same error for every connection.
    last_error: String,
}

impl TlsSource for RegistryTls {
    async fn current(&mut self) -> Option<TlsAcceptor> {
        if self.cached.as_ref().is_none_or(|(_, created)| created.elapsed() > CERT_RELOAD_INTERVAL)
        {
            match self.port.acceptor(&self.registry).await {
                Ok(acceptor) => self.cached = Some((acceptor, Instant::now())),
                Err(error) => {
                    let error = format!("{error:#}");
                    if self.last_error != error {
                        tracing::error!(error, "cannot load a TLS certificate for the registry");
                        self.last_error = error;
                    }
                }
            }
        }
        self.cached.as_ref().map(|(acceptor, _)| acceptor.clone())
    }
}

/// Serves the local agent until `stop` is canceled.
pub(crate) async fn serve_socket(
    registry: Registry,
    listener: UnixListener,
    stop: CancellationToken,
) {
    loop {
        let connection = tokio::select! {
            connection = listener.accept() => connection,
            () = stop.cancelled() => return,
        };
        match connection {
            Ok((stream, _)) => {
                drop(tokio::spawn(serve_connection(registry.clone(), stream, Caller::Local)))
            }
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await,
        }
    }
}

async fn serve_connection(
    registry: Registry,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    caller: Caller,
) {
    let (stream, activity) = TrackedStream::new(stream);
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let registry = registry.clone();
        async move { Ok::<_, Infallible>(registry.handle(request.map(Body::new), caller).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        // Client connection errors are not worth reporting.
        _ = connection => {}
        () = activity.wait_idle(IDLE_TIMEOUT) => {}
    }
}
