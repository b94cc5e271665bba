//! Ways to the registry: a port for people's programs, over TLS, and a socket for this node's own agent.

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
use shoal_rpc::limit::preauth::host;
use shoal_rpc::limit::quota::Quota;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::idle_timeout::Live;
use crate::cluster::role::Role;
use crate::distribution::registry::{Caller, Registry};

/// Connections at once.
const MOST: usize = 1024;
/// The same of one [`host`]: containers all come from their node's.
const MOST_EACH: usize = 128;
const HANDSHAKE: Duration = Duration::from_secs(10);
/// The head of a request has come by then.
const HEAD: Duration = Duration::from_secs(30);
/// A connection without a byte for so long is given up.
const SILENCE: Duration = Duration::from_secs(150);
/// After a connection that could not be accepted, or without a certificate.
const AGAIN: Duration = Duration::from_secs(1);
/// A certificate is read, or made, anew when it is so old: files may be other ones, and the cluster's root too.
const RENEWAL: Duration = Duration::from_secs(3600);
/// One of the cluster's own is good for so long.
const VALIDITY: Duration = Duration::from_secs(30 * 86_400);

/// The port that an operator has asked for.
#[derive(Debug, Clone)]
pub(crate) struct Port {
    pub(crate) listen: SocketAddr,
    /// Files of the certificate and its key. None: one by the cluster's own authority.
    pub(crate) certificate: Option<(PathBuf, PathBuf)>,
    /// What the node is called, for a certificate of the cluster's.
    pub(crate) names: Vec<String>,
}

impl Port {
    /// Opens it.
    ///
    /// # Errors
    /// It is somebody else's, or the certificate can't be used.
    pub(crate) async fn open(&self) -> anyhow::Result<TcpListener> {
        if let Some((certificate, key)) = &self.certificate {
            read(certificate, key)?;
        }
        TcpListener::bind(self.listen).await.with_context(|| {
            format!(
                "the registry can't listen on {}; choose another address with --registry",
                self.listen
            )
        })
    }

    async fn acceptor(&self, registry: &Registry) -> anyhow::Result<TlsAcceptor> {
        let config = match (&self.certificate, registry.role().await) {
            (Some((certificate, key)), _) => read(certificate, key)?,
            (None, Role::Manager(manager)) => {
                let made = manager.vouch(self.names.clone(), VALIDITY);
                let (certificate, key) = made.context("the cluster is being set up")?;
                config(certificate.as_bytes(), key.as_bytes())?
            }
            (None, _) => bail!(
                "the cluster's authority is with the managers; give this node a certificate with \
                 --registry-cert and --registry-key"
            ),
        };
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}

fn read(certificate: &Path, key: &Path) -> anyhow::Result<ServerConfig> {
    let text =
        |path: &Path| std::fs::read(path).with_context(|| format!("can't read {}", path.display()));
    let config = config(&text(certificate)?, &text(key)?);
    config.with_context(|| format!("the registry can't use {}", certificate.display()))
}

fn config(certificate: &[u8], key: &[u8]) -> anyhow::Result<ServerConfig> {
    let chain = CertificateDer::pem_slice_iter(certificate).collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(key)?;
    let mut config = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Serves people's programs until told to stop.
pub(crate) async fn serve_port(
    registry: Registry,
    port: Port,
    listener: TcpListener,
    stop: CancellationToken,
) {
    let connections = Quota::new(MOST, MOST_EACH);
    let tls =
        RegistryTls { registry: registry.clone(), port, cached: None, last_error: String::new() };
    let mut established = incoming(listener, tls, HANDSHAKE);
    while let Some(Some((stream, peer))) = stop.run_until_cancelled(established.recv()).await {
        let peer = peer.ip().to_canonical();
        let Some(permit) = connections.try_acquire(host(peer)) else { continue };
        let registry = registry.clone();
        tokio::spawn(async move {
            talk(registry, stream, Caller::Stranger(peer, None)).await;
            drop(permit);
        });
    }
}

/// The registry port's TLS configuration. If a renewal fails, the previous certificate stays in use.
struct RegistryTls {
    registry: Registry,
    port: Port,
    cached: Option<(TlsAcceptor, Instant)>,
    /// Prevents logging the same error for every connection.
    last_error: String,
}

impl TlsSource for RegistryTls {
    async fn current(&mut self) -> Option<TlsAcceptor> {
        if self.cached.as_ref().is_none_or(|(_, created)| created.elapsed() > RENEWAL) {
            match self.port.acceptor(&self.registry).await {
                Ok(acceptor) => self.cached = Some((acceptor, Instant::now())),
                Err(error) => {
                    let error = format!("{error:#}");
                    if self.last_error != error {
                        tracing::error!(error, "the registry has no certificate to show");
                        self.last_error = error;
                    }
                }
            }
        }
        self.cached.as_ref().map(|(acceptor, _)| acceptor.clone())
    }
}

/// Serves this node's own agent until told to stop.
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
            Ok((stream, _)) => drop(tokio::spawn(talk(registry.clone(), stream, Caller::Own))),
            Err(_) => tokio::time::sleep(AGAIN).await,
        }
    }
}

async fn talk(
    registry: Registry,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    caller: Caller,
) {
    let (stream, pulse) = Live::new(stream);
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let registry = registry.clone();
        async move { Ok::<_, Infallible>(registry.answer(request.map(Body::new), caller).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        // How a client ends its connection is its own affair.
        _ = connection => {}
        () = pulse.ends(SILENCE) => {}
    }
}
