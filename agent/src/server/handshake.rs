//! TLS handshakes and admission of connections on the node port.

use std::sync::Arc;
use std::time::Duration;

use shoal_manager::ca::{Credentials, NodeCertificate};
use shoal_rpc::listener::{Connection, PassedThrough, TlsSource, incoming};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};

use super::connection_limits::{UnauthenticatedConns, WorkerConns, admit};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The node port's listener, with the queue for the connections to the dashboard's domain.
pub(crate) struct NodePort {
    pub(crate) listener: TcpListener,
    pub(crate) passthrough: mpsc::Sender<PassedThrough>,
}

/// Yields the connections that complete their handshake and are within their peer's limits.
pub(super) fn connections(
    NodePort { listener, passthrough }: NodePort,
    credentials: Credentials,
    unauthenticated: UnauthenticatedConns,
) -> impl Stream<Item = Connection> + Send {
    let tls = NodeTls {
        certificate: credentials.watch(),
        cached: acceptor(&credentials.current()),
        passthrough,
    };
    let workers = WorkerConns::default();
    let established = ReceiverStream::new(incoming(listener, tls, HANDSHAKE_TIMEOUT));
    established.filter_map(move |(stream, peer)| {
        admit(stream, peer, &unauthenticated, &workers, credentials.watch())
    })
}

/// The node port's TLS configuration, rebuilt when the node's certificate changes.
struct NodeTls {
    certificate: watch::Receiver<NodeCertificate>,
    cached: Option<TlsAcceptor>,
    passthrough: mpsc::Sender<PassedThrough>,
}

impl TlsSource for NodeTls {
    async fn current(&mut self) -> Option<TlsAcceptor> {
        let certificate = self.certificate.borrow_and_update();
        if certificate.has_changed() {
            self.cached = acceptor(&certificate);
        }
        self.cached.clone()
    }

    fn passthrough(&self) -> Option<mpsc::Sender<PassedThrough>> {
        Some(self.passthrough.clone())
    }
}

fn acceptor(certificate: &NodeCertificate) -> Option<TlsAcceptor> {
    match certificate.server_config() {
        Ok(config) => Some(TlsAcceptor::from(Arc::new(config))),
        Err(error) => {
            tracing::error!(%error, "cannot configure TLS; other nodes cannot connect");
            None
        }
    }
}
