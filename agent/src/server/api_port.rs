//! The public API port (`--api-listen`): gRPC, gRPC-Web and the dashboard over TLS.
//!
//! TLS and HTTP run on a thread of their own, so that a flood cannot occupy the threads that serve
//! Raft and heartbeats. Only calls with a valid token move to those threads.

mod admission;
mod dispatch;
mod token_limits;
mod webhook;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use rustix::net::sockopt;
use shoal_rpc::client::Transport;
use shoal_rpc::listener::{Connection, Limits, Protocol, incoming, serve};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;

use self::admission::Admission;
use self::dispatch::Dispatcher;
use super::MAX_STREAMS;
use super::external_tls::{ExternalTls, ListenerConfig};
use crate::api::UserApi;
use crate::cluster::role::RoleHandle;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a connection without an authenticated call is asked to close, and the further
/// time that its requests then have to finish.
const PREAUTH_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval of HTTP/2 pings and TCP keepalive probes.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// Time after which a client that neither responds nor reads from its socket is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const LIMITS: Limits = Limits {
    drain_timeout: Some(PREAUTH_TIMEOUT),
    ping: Some((PING_INTERVAL, STALL_TIMEOUT)),
    max_streams: Some(MAX_STREAMS),
    max_buffer_bytes: Some(64 << 10),
    ..Limits::new(Protocol::Any)
};

/// The running API port. Dropping it closes the listener and all connections.
pub(crate) struct ApiPort(Option<Runtime>);

impl ApiPort {
    /// Starts serving. Fails if the address is unavailable or the certificate is invalid.
    pub(crate) async fn start(
        config: ListenerConfig,
        role: RoleHandle,
        api: UserApi,
    ) -> anyhow::Result<Self> {
        let (listener, tls) = config.open(role.clone()).await?;
        tracing::info!(address = %listener.local_addr()?, "the API port is listening");
        let (listener, dispatcher) = (listener.into_std()?, Dispatcher::new(api));
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("api-port").enable_all().build()?;
        let handle = runtime.handle().clone();
        let port = Self(Some(runtime));
        let _context = handle.enter();
        handle.spawn(accept(TcpListener::from_std(listener)?, tls, role, dispatcher));
        Ok(port)
    }
}

impl Drop for ApiPort {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

async fn accept(listener: TcpListener, tls: ExternalTls, role: RoleHandle, dispatcher: Dispatcher) {
    let mut admission = Admission::new();
    let mut established = incoming(listener, tls, HANDSHAKE_TIMEOUT);
    while let Some((stream, peer)) = established.recv().await {
        if let Err(error) = detect_stalls(stream.get_ref().0) {
            tracing::warn!(%error, "cannot set the timeouts of an API connection");
            continue;
        }
        let ticket = admission.admit(peer.ip());
        let (held, role) = (Arc::clone(&ticket), role.clone());
        let connection = Connection::new(stream).close_when(async move {
            tokio::select! {
                () = held.evicted() => {}
                // Clients then fail over to another manager.
                () = role.wait_until_not_manager() => {}
            }
        });
        let (held, dispatcher) = (Arc::clone(&ticket), dispatcher.clone());
        let service = Transport::from_fn(move |request| {
            dispatcher.clone().serve(request, Arc::clone(&held)).map(Ok)
        });
        let stays_unauthenticated = Box::pin(async move {
            tokio::time::sleep(PREAUTH_TIMEOUT).await;
            if ticket.is_authenticated() {
                std::future::pending::<()>().await;
            }
        });
        shoal_spawn::task(serve(connection, &LIMITS, service, Some(stays_unauthenticated)));
    }
}

/// Makes the kernel close the connection if the peer is gone or its receive window stays closed
/// (`TCP_USER_TIMEOUT` in tcp(7)). Unlike pings, this also covers HTTP/1.1 and WebSockets.
fn detect_stalls(socket: &TcpStream) -> rustix::io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, PING_INTERVAL)?;
    sockopt::set_tcp_user_timeout(socket, STALL_TIMEOUT.as_millis() as u32)
}
