//! The public API port (`--api-listen`) and the dashboard's domain: gRPC, gRPC-Web and the dashboard
//! over TLS.
//!
//! TLS and HTTP run on a thread of their own, so that a flood cannot occupy the threads that serve
//! Raft and heartbeats. Only calls with a valid token move to those threads.

mod admission;
mod allow_list;
mod dispatch;
mod domain;
mod token_limits;
mod webhook;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use http::HeaderValue;
use http::header::STRICT_TRANSPORT_SECURITY;
use rustix::net::sockopt;
use shoal_rpc::client::Transport;
use shoal_rpc::listener::{
    Connection, Established, Limits, PassedThrough, Protocol, incoming, serve,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use self::admission::Admission;
use self::dispatch::Dispatcher;
use super::MAX_STREAMS;
use super::external_tls::{ListenerConfig, PortKind};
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
/// Makes browsers use only HTTPS for the domain, but not its subdomains, for a year (RFC 6797).
const HSTS: &str = "max-age=31536000";
const LIMITS: Limits = Limits {
    drain_timeout: Some(PREAUTH_TIMEOUT),
    ping: Some((PING_INTERVAL, STALL_TIMEOUT)),
    max_streams: Some(MAX_STREAMS),
    max_buffer_bytes: Some(64 << 10),
    ..Limits::new(Protocol::Any)
};

/// The API's server. Dropping it closes the listener and all connections.
pub(crate) struct ApiPort {
    role: RoleHandle,
    api: UserApi,
    /// The thread and the services, which start with the first source of connections.
    running: Option<(Runtime, Dispatcher)>,
}

impl ApiPort {
    pub(crate) fn new(role: RoleHandle, api: UserApi) -> Self {
        Self { role, api, running: None }
    }

    /// Opens the port. Fails if the address is unavailable or the certificate is invalid.
    pub(crate) async fn listen(&mut self, config: ListenerConfig) -> anyhow::Result<()> {
        let (listener, tls) = config.open(self.role.clone()).await?;
        tracing::info!(address = %listener.local_addr()?, "the API port is listening");
        let listener = listener.into_std()?;
        Ok(self.serve(PortKind::Api, || {
            Ok(incoming(TcpListener::from_std(listener)?, tls, HANDSHAKE_TIMEOUT))
        })?)
    }

    /// Also serves the dashboard's domain. Returns the queue for its connections, and a handle that
    /// owns the server.
    pub(crate) fn serve_domain(mut self) -> (mpsc::Sender<PassedThrough>, AbortOnDropHandle<()>) {
        let (sender, queue) = mpsc::channel(domain::MAX_QUEUED);
        let owner = shoal_spawn::task(async move {
            if let Err(error) = domain::start(&mut self, queue).await {
                tracing::error!(%error, "cannot serve the dashboard's domain; restart the agent");
            }
            std::future::pending::<()>().await;
        });
        (sender, AbortOnDropHandle::new(owner))
    }

    /// Serves the connections of `open`, which is called in the context of the API's thread.
    fn serve(
        &mut self,
        kind: PortKind,
        open: impl FnOnce() -> io::Result<Established>,
    ) -> io::Result<()> {
        let running = match self.running.take() {
            Some(running) => running,
            None => {
                let mut builder = tokio::runtime::Builder::new_multi_thread();
                builder.worker_threads(1).thread_name("api-port").enable_all();
                (builder.build()?, Dispatcher::new(self.api.clone()))
            }
        };
        let (runtime, dispatcher) = self.running.insert(running);
        let _context = runtime.enter();
        runtime.spawn(accept(open()?, kind, self.role.clone(), dispatcher.clone()));
        Ok(())
    }
}

impl Drop for ApiPort {
    fn drop(&mut self) {
        if let Some((runtime, _)) = self.running.take() {
            runtime.shutdown_background();
        }
    }
}

async fn accept(
    mut established: Established,
    kind: PortKind,
    role: RoleHandle,
    dispatcher: Dispatcher,
) {
    let mut admission = Admission::new();
    while let Some((stream, peer)) = established.recv().await {
        if let Err(error) = detect_stalls(stream.get_ref().0) {
            tracing::warn!(%error, "cannot set the timeouts of an API connection");
            continue;
        }

        let ticket = admission.admit(peer.ip());
        let held = Arc::clone(&ticket);
        let watched = role.clone();
        let connection = Connection::new(stream).close_when(async move {
            tokio::select! {
                () = held.evicted() => {}
                // Clients then fail over to another manager.
                () = watched.wait_until_not_manager() => {}
                () = allow_list::removal(&watched, peer.ip()) => {}
            }
        });

        let held = Arc::clone(&ticket);
        let role = role.clone();
        let dispatcher = dispatcher.clone();
        let service = Transport::from_fn(move |request| {
            // If the ticket allows no further request, the dispatcher rejects this one.
            let known =
                domain::well_known(&role, &request).filter(|_| held.begin_request().is_some());
            let response = match known.or_else(|| allow_list::refusal(&role, &request, &held)) {
                Some(response) => std::future::ready(response).boxed(),
                None => dispatcher.clone().serve(request, Arc::clone(&held)),
            };
            response.map(move |mut response| {
                if kind == PortKind::Domain {
                    let policy = HeaderValue::from_static(HSTS);
                    response.headers_mut().insert(STRICT_TRANSPORT_SECURITY, policy);
                }
                Ok(response)
            })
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
