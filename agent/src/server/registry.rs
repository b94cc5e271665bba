//! Ways to the registry: a port for people's programs, over TLS, and a socket for this node's own agent.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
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
use shoal_rpc::limit::preauth::host;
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
    let places = Arc::new(Places::default());
    let mut acceptor: Option<(TlsAcceptor, Instant)> = None;
    let mut told = String::new();
    loop {
        let connection = tokio::select! {
            connection = listener.accept() => connection,
            () = stop.cancelled() => return,
        };
        if acceptor.as_ref().is_none_or(|(_, made)| made.elapsed() > RENEWAL) {
            match port.acceptor(&registry).await {
                Ok(new) => acceptor = Some((new, Instant::now())),
                Err(error) => {
                    let error = format!("{error:#}");
                    // Once, and not with each connection.
                    if told != error {
                        tracing::error!(error, "the registry has no certificate to show");
                        told = error;
                    }
                }
            }
        }
        let Some((acceptor, _)) = &acceptor else { continue };
        match connection {
            Ok((stream, from)) => {
                let from = from.ip().to_canonical();
                let Some(place) = places.take(host(from)) else { continue };
                let (registry, acceptor) = (registry.clone(), acceptor.clone());
                tokio::spawn(async move {
                    let _place = place;
                    let _ = stream.set_nodelay(true);
                    let shaken = tokio::time::timeout(HANDSHAKE, acceptor.accept(stream)).await;
                    if let Ok(Ok(stream)) = shaken {
                        talk(registry, stream, Caller::Stranger(from, None)).await;
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "a connection to the registry is not accepted");
                tokio::time::sleep(AGAIN).await;
            }
        }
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

/// Connections by the addresses that they come from: nobody is to have all of them.
#[derive(Default)]
struct Places(Mutex<BTreeMap<IpAddr, usize>>);

struct Place {
    places: Arc<Places>,
    from: IpAddr,
}

impl Places {
    fn take(self: &Arc<Self>, from: IpAddr) -> Option<Place> {
        let mut taken = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let own = taken.get(&from).copied().unwrap_or(0);
        if taken.values().sum::<usize>() >= MOST || own >= MOST_EACH {
            return None;
        }
        taken.insert(from, own + 1);
        Some(Place { places: Arc::clone(self), from })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(own) = taken.get_mut(&self.from) {
            *own -= 1;
            if *own == 0 {
                taken.remove(&self.from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_takes_all_places() {
        let places = Arc::new(Places::default());
        let [greedy, other] = [[192, 0, 2, 1], [192, 0, 2, 2]].map(IpAddr::from);
        let held: Vec<_> = (0..MOST_EACH).map(|_| places.take(greedy).unwrap()).collect();
        assert!(places.take(greedy).is_none() && places.take(other).is_some());
        drop(held);
        assert!(places.take(greedy).is_some());
        assert_eq!(places.0.lock().unwrap().len(), 0);
    }
}
