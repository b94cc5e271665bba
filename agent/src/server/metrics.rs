//! The plain HTTP listener for Prometheus.
//!
//! Clients are not authenticated. A response is complete in memory before it is sent, so a slow
//! client holds no lock, and connections are limited in number and duration.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::response::{IntoResponse as _, Response};
use http::header::CONTENT_TYPE;
use http::{StatusCode, Uri};
use prometheus_client::encoding::prometheus_text;
use shoal_rpc::client::Transport;
use shoal_rpc::limit::preauth::FairSlots;
use shoal_rpc::listener::{self, Connection, Limits, Protocol, accept};
use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use tonic::body::Body;

use crate::metrics::Exporter;
use crate::metrics::discovery::{self, DiscoveryError, TargetGroup};

/// Maximum number of connections. A further connection evicts the oldest of the busiest host.
const MAX_CONNECTIONS: usize = 16;
const LIMITS: Limits = Limits {
    // Bounds the size of a request's head.
    max_buffer_bytes: Some(16 << 10),
    ..Limits::new(Protocol::SingleRequest)
};
/// Time allowed for a request and its response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
const NOT_FOUND: &str = "not found; valid paths: /metrics, /discovery/nodes, /discovery/tasks\n";

/// Binds the metrics port, if there is an address for it.
pub(crate) async fn bind(address: Option<SocketAddr>) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = address else { return Ok(None) };
    TcpListener::bind(address).await.map(Some).with_context(|| {
        format!("cannot serve metrics on {address}; choose another address with --metrics-listen")
    })
}

/// Serves scrapes and discovery requests. Never returns.
pub(crate) async fn serve(listener: TcpListener, exporter: Exporter) {
    let exporter = Arc::new(exporter);
    let mut connections = FairSlots::new(MAX_CONNECTIONS);
    let service = Transport::from_fn(move |request| {
        let response = respond(Arc::clone(&exporter), request.uri().clone());
        async move { Ok(response.await.map(Body::new)) }
    });
    loop {
        let (stream, peer) = accept(|| listener.accept()).await;
        let served = listener::serve(Connection::new(stream), &LIMITS, service.clone(), None);
        let connection = shoal_spawn::task(tokio::time::timeout(CONNECTION_TIMEOUT, served));
        connections.remove_if(AbortHandle::is_finished);
        if let Some(evicted) = connections.add(peer.ip(), connection.abort_handle()) {
            evicted.abort();
        }
    }
}

async fn respond(exporter: Arc<Exporter>, uri: Uri) -> Response {
    match uri.path() {
        "/metrics" => match exporter.scrape().await {
            Ok(text) => ([(CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], text).into_response(),
            Err(error) => {
                (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}\n")).into_response()
            }
        },
        "/discovery/nodes" => targets(discovery::nodes(exporter.role()).await),
        "/discovery/tasks" => {
            let mut query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
            let network = query.find(|(name, _)| name == "network").map(|(_, value)| value);
            targets(discovery::tasks(exporter.role(), network.as_deref()).await)
        }
        _ => (StatusCode::NOT_FOUND, NOT_FOUND).into_response(),
    }
}

fn targets(result: Result<Vec<TargetGroup>, DiscoveryError>) -> Response {
    let (status, error) = match result {
        Ok(groups) => {
            let json = serde_json::to_vec(&groups).unwrap_or_default();
            return ([(CONTENT_TYPE, "application/json")], json).into_response();
        }
        Err(error @ DiscoveryError::Network(_)) => (StatusCode::NOT_FOUND, error),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error),
    };
    (status, format!("{error}\n")).into_response()
}
