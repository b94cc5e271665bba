//! The handshakes of those who connect. Anybody can, also from a container, whose connections come from its
//! node's address: nobody who says nothing may keep the others waiting.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager::ca::{Credentials, NodeCertificate};
use shoal_rpc::limit::preauth::Places;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;

use super::connection::{Connection, Strangers, Workers};

/// Connections that have come and are not served yet.
const BACKLOG: usize = 64;
/// Handshakes under way. An honest one takes milliseconds, and is hardly ever the oldest.
const MOST: usize = 256;
/// A handshake has this long.
const LIMIT: Duration = Duration::from_secs(5);
/// After a connection that could not be accepted.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

/// Those that have come through their handshake, with the certificate of that time.
pub(super) fn connections(
    listener: TcpListener,
    credentials: Credentials,
    strangers: Strangers,
) -> ReceiverStream<io::Result<Connection>> {
    let (accepted, stream) = mpsc::channel(BACKLOG);
    tokio::spawn(async move {
        let mut certificates = credentials.watch();
        let mut acceptor = acceptor(&credentials.current());
        let mut under_way = Places::new(MOST);
        let workers = Workers::default();
        loop {
            let connection = tokio::select! {
                connection = listener.accept() => connection,
                _ = certificates.changed() => {
                    acceptor = self::acceptor(&certificates.borrow_and_update());
                    continue;
                }
                () = accepted.closed() => return,
            };
            let (connection, sender, acceptor) = match (connection, &acceptor) {
                (Ok((connection, from)), Some(acceptor)) => (connection, from, acceptor.clone()),
                (Ok(_), None) => continue,
                (Err(error), _) => {
                    tracing::warn!(%error, "a connection is not accepted");
                    tokio::time::sleep(ACCEPT_AGAIN).await;
                    continue;
                }
            };
            let (accepted, strangers, workers) =
                (accepted.clone(), strangers.clone(), workers.clone());
            let own = credentials.watch();
            let shake = tokio::spawn(async move {
                // Small messages of both sides must not wait for each other.
                let _ = connection.set_nodelay(true);
                let shaken = tokio::time::timeout(LIMIT, acceptor.accept(connection)).await;
                if let Ok(Ok(connection)) = shaken
                    && let Some(connection) =
                        Connection::of(connection, sender, &strangers, &workers, own)
                {
                    // The server has stopped: so has the connection.
                    let _ = accepted.send(Ok(connection)).await;
                }
            });
            under_way.forget(AbortHandle::is_finished);
            if let Some(given_up) = under_way.add(sender.ip(), shake.abort_handle()) {
                given_up.abort();
            }
        }
    });
    ReceiverStream::new(stream)
}

fn acceptor(certificate: &NodeCertificate) -> Option<TlsAcceptor> {
    match certificate.server_config() {
        Ok(config) => Some(TlsAcceptor::from(Arc::new(config))),
        Err(error) => {
            tracing::error!(%error, "no node can connect");
            None
        }
    }
}
