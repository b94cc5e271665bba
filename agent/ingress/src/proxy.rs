//! The HTTP data path: TLS termination, routing, access checks and load balancing.
//!
//! It knows nothing about the cluster. Its owner supplies listeners and a stream of [`Change`]s. A
//! change affects only requests that start afterward. It closes no client connection, except those
//! to a former dashboard domain.

mod activity;
mod backlog;
mod backoff;
mod balancer;
mod basic_auth;
mod body;
mod budget;
mod compression;
mod config;
mod endpoint;
mod forward;
mod forward_auth;
mod handler;
mod headers;
mod health_check;
mod https_redirect;
mod identity;
mod listener;
mod maintenance;
mod pacing;
mod passthrough;
mod password_checks;
mod path;
mod proxy_protocol;
mod rate_limit;
mod rejection;
mod request_id;
mod request_log;
mod route_table;
mod start_queue;
mod stats;
#[cfg(test)]
mod tests;
mod tls;
mod traffic;
mod wakeup;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use shoal_lock::RwLock;
pub use shoal_proto::spec::route::ClusterAddresses;
use shoal_proto::v1::{TrafficReport, TrafficWatch};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::balancer::Balancer;
use self::budget::Budget;
pub use self::config::{
    Backend, CertificatePem, Change, ConfigError, FormerBackend, Redirect, Route, Scheme, Settings,
};
pub use self::forward_auth::ForwardAuth;
use self::health_check::HealthCheck;
pub(crate) use self::health_check::Unhealthy;
pub use self::identity::IdentityHeaders;
pub use self::maintenance::Maintenance;
pub use self::passthrough::DashboardHost;
use self::password_checks::PasswordChecks;
use self::proxy_protocol::ProxyHeader;
pub use self::rate_limit::RateLimit;
use self::rate_limit::RateLimits;
use self::request_log::RequestLog;
pub use self::request_log::RequestRecord;
use self::route_table::RouteTable;
pub use self::stats::{LATENCY_BUCKETS, Outcomes, RouteStats};
use self::tls::Certificates;

/// Maximum number of idle connections to tasks, which keep their buffers but belong to no client.
const MAX_IDLE_CONNECTIONS: usize = 2048;

/// A reverse proxy. Clones share their configuration.
///
/// Connections to tasks are pooled per thread, so the proxy is fastest with one single-threaded
/// runtime per core.
#[derive(Clone)]
pub struct Proxy(Arc<Shared>);

struct Shared {
    state: RwLock<State>,
    certificates: Arc<Certificates>,
    tls: TlsAcceptor,
    health_check: HealthCheck,
    access_log: Box<dyn Fn(String) + Send + Sync>,
    request_log: RequestLog,
    budget: Arc<Budget>,
    password_checks: Arc<PasswordChecks>,
    rate_limits: RateLimits,
    /// Maximum number of idle connections to all tasks together.
    max_idle_connections: usize,
    connections: TaskTracker,
    shutdown: CancellationToken,
}

#[derive(Default)]
struct State {
    settings: Settings,
    cluster_addresses: ClusterAddresses,
    node_id: String,
    managers: Vec<SocketAddr>,
    /// Closes the connections to the current dashboard domain.
    dashboard_removed: CancellationToken,
    routes: RouteTable,
    services: HashMap<String, Arc<Balancer>>,
    challenges: BTreeMap<String, String>,
}

impl State {
    fn set_settings(&mut self, settings: Settings) {
        if settings.dashboard != self.settings.dashboard {
            std::mem::take(&mut self.dashboard_removed).cancel();
        }
        self.settings = settings;
    }

    fn is_dashboard(&self, host: &str) -> bool {
        self.settings.dashboard.as_ref().is_some_and(|domain| domain.matches(host))
    }

    fn is_trusted_proxy(&self, address: IpAddr) -> bool {
        self.cluster_addresses.matches(&self.settings.trusted_proxies, address)
    }

    /// Returns whether the requests of `peer` may name their clients. After a PROXY header without
    /// an address, the peer is the load balancer, but anyone may have written the requests.
    fn trusts_headers(&self, peer: IpAddr, header: Option<ProxyHeader>) -> bool {
        self.is_trusted_proxy(peer) && header.is_none_or(|header| header.client.is_some())
    }
}

impl Proxy {
    /// Creates a proxy without routes. `access_log` receives one JSON object per request, and must
    /// not block. `max_files` is the number of file descriptors that the process may open.
    ///
    /// # Errors
    /// Fails if TLS cannot be initialized.
    pub fn new(
        access_log: Box<dyn Fn(String) + Send + Sync>,
        max_files: usize,
    ) -> Result<Self, rustls::Error> {
        let certificates = Arc::new(Certificates::new()?);
        Ok(Self(Arc::new(Shared {
            state: RwLock::default(),
            tls: tls::acceptor(certificates.clone())?,
            certificates,
            health_check: HealthCheck::default(),
            access_log,
            request_log: RequestLog::default(),
            // The rest is for the listeners and for connections that are being closed.
            budget: Budget::new(max_files / 4 * 3),
            password_checks: Arc::default(),
            rate_limits: RateLimits::default(),
            max_idle_connections: MAX_IDLE_CONNECTIONS.min(max_files / 8),
            connections: TaskTracker::new(),
            shutdown: CancellationToken::new(),
        })))
    }

    /// Applies `change`. The cost does not depend on the number of other hosts or services.
    ///
    /// # Errors
    /// Fails, and changes nothing, if a route or certificate is invalid.
    pub fn apply(&self, change: Change) -> Result<(), ConfigError> {
        let state = &self.0.state;
        match change {
            Change::Settings(settings) => state.write().set_settings(settings),
            Change::Managers(managers) => state.write().managers = managers,
            Change::ClusterAddresses(addresses) => state.write().cluster_addresses = addresses,
            Change::NodeId(id) => state.write().node_id = id,
            Change::Routes { host, routes } => state.write().routes.set(host, routes)?,
            Change::Endpoints { service, tasks } => {
                state.write().services.entry(service).or_default().set(&tasks);
            }
            Change::RemoveService(service) => {
                if let Some(balancer) = state.write().services.remove(&service) {
                    balancer.close();
                }
            }
            Change::ResetTraffic(service) => {
                if let Some(balancer) = state.read().services.get(&service) {
                    balancer.traffic.reset();
                }
            }
            Change::Certificate { host, pem } => self.0.certificates.set(host, pem.as_ref())?,
            Change::Challenges(challenges) => state.write().challenges = challenges,
        }
        Ok(())
    }

    /// Accepts connections until the future is dropped or the proxy shuts down. Connections that
    /// were accepted continue on the current runtime.
    pub async fn serve(&self, listener: TcpListener, scheme: Scheme) {
        self.0.shutdown.run_until_cancelled(listener::accept(&self.0, listener, scheme)).await;
    }

    pub(crate) fn health_check(&self) -> &HealthCheck {
        &self.0.health_check
    }

    pub(crate) fn request_log(&self) -> &RequestLog {
        &self.0.request_log
    }

    /// Stops accepting connections, asks the clients to disconnect, and waits until they have.
    pub async fn shutdown(&self) {
        self.0.shutdown.cancel();
        self.0.connections.close();
        self.0.connections.wait().await;
    }

    /// Returns the counters of every route. They survive changes to the route's options.
    #[must_use]
    pub fn stats(&self) -> Vec<RouteStats> {
        let state = self.0.state.read();
        state.routes.iter().map(|(host, route)| route.counters.read(host, &route.config)).collect()
    }

    /// Starts or renews the trials of `watch`, and returns the answers of its services. Both messages
    /// have service names as their keys.
    pub(crate) fn traffic(&self, watch: &TrafficWatch) -> TrafficReport {
        let state = self.0.state.read();
        let services = watch.trials.iter().filter_map(|(name, trial)| {
            Some((name.clone(), state.services.get(name)?.traffic.report(*trial)))
        });
        TrafficReport { services: services.collect() }
    }
}
