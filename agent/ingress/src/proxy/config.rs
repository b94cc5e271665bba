//! The proxy's configuration.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use shoal_proto::v1::ServingTask;

use super::ClusterAddresses;

/// The protocol of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// HTTP/1.1, and HTTP/2 with prior knowledge.
    Http,
    /// HTTP/1.1 and HTTP/2 over TLS.
    Https,
}

/// A change to the configuration. Hosts are in lower case; `*.example.com` matches one label.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// Replaces the settings.
    Settings(Settings),
    /// Replaces the addresses that wider ranges of permitted clients and trusted proxies exclude.
    ClusterAddresses(ClusterAddresses),
    /// Sets the ID with which the probes of a route check are answered.
    NodeId(String),
    /// Replaces the node ports that serve the dashboard's domain, in order of preference.
    Managers(Vec<SocketAddr>),
    /// Replaces all routes of a host.
    Routes {
        /// The host.
        host: String,
        /// Its routes. An empty list removes the host.
        routes: Vec<Route>,
    },
    /// Replaces the endpoints of a service.
    Endpoints {
        /// The name that [`Route::service`] refers to.
        service: String,
        /// The healthy tasks. When the list becomes empty, requests are held.
        tasks: Vec<Backend>,
    },
    /// Removes a service. Its requests fail at once instead of being held.
    RemoveService(String),
    /// Forgets the answers of a service, because another service has taken over its name.
    ResetTraffic(String),
    /// Replaces the certificate of a host.
    Certificate {
        /// The host.
        host: String,
        /// The certificate, or `None` to remove it.
        pem: Option<CertificatePem>,
    },
    /// Replaces the HTTP-01 key authorizations, keyed by token (RFC 8555, section 8.3).
    Challenges(BTreeMap<String, String>),
}

/// A task that receives requests.
#[derive(Debug, Clone, PartialEq)]
pub struct Backend {
    /// The address at which the proxy reaches the task.
    pub address: IpAddr,
    /// The service's spec version that the task runs.
    pub spec_version: u64,
    /// The task as the logs identify it.
    pub task: ServingTask,
}

/// Settings for all routes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Settings {
    /// The port of the HTTP listener. 0 means 80.
    pub http_port: u16,
    /// The port to which HTTP requests are redirected. 0 means 443.
    pub https_port: u16,
    /// The peers whose `X-Forwarded-*` headers are accepted.
    pub trusted_proxies: Vec<IpNet>,
    /// Whether trusted proxies may start a connection with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// The host whose TLS connections are passed to the managers.
    pub dashboard: Option<super::DashboardHost>,
    /// Whether to log the requests of all routes.
    pub access_log: bool,
}

/// How to serve a path prefix of a host.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Route {
    /// The prefix, such as `/` or `/api`. It matches whole segments, and the longest prefix wins.
    pub path: String,
    /// The service that receives the requests.
    pub service: String,
    /// The ID of that service, to which its request log belongs.
    pub service_id: String,
    /// The container port.
    pub port: u16,
    /// Whether HTTP requests are redirected to HTTPS.
    pub tls: bool,
    /// Whether tasks receive all requests over HTTP/2. gRPC requests always use HTTP/2.
    pub http2: bool,
    /// The client for TLS to the tasks. `None` for plain HTTP.
    pub backend_tls: Option<std::sync::Arc<crate::TlsClient>>,
    /// Replaces `port` and `backend_tls` for the tasks of other spec versions, by version.
    pub former_backends: BTreeMap<u64, FormerBackend>,
    /// Whether to remove the prefix from the path.
    pub strip_prefix: bool,
    /// A redirect to send instead of forwarding the request.
    pub redirect: Option<Redirect>,
    /// Headers to set on responses. An empty value removes the header.
    pub response_headers: Vec<(String, String)>,
    /// The permitted users, as an htpasswd file with bcrypt hashes.
    pub basic_auth: Option<String>,
    /// The service that decides whether to admit each request.
    pub forward_auth: Option<Box<super::ForwardAuth>>,
    /// The headers that clients cannot supply. Set if any route of the service has `forward_auth`.
    pub identity_headers: Option<super::IdentityHeaders>,
    /// The permitted client addresses. An empty list permits all.
    pub allow: Vec<IpNet>,
    /// The page to send instead of serving the request.
    pub maintenance: Option<Arc<super::Maintenance>>,
    /// The limit on each client's requests.
    pub rate_limit: Option<super::RateLimit>,
    /// Whether to compress the responses of tasks.
    pub compress: bool,
    /// Maximum size of a request body in bytes.
    pub max_body: Option<u64>,
    /// Maximum time from the end of the request to the response headers. The default is 60 s.
    pub response_timeout: Option<Duration>,
    /// Maximum pause in a request body before the response starts. The default is 60 s.
    pub idle_timeout: Option<Duration>,
    /// How long after the start of an outage requests wait for a task. The default is 30 s.
    pub hold_timeout: Option<Duration>,
    /// Name of the cookie that keeps a client on one task.
    pub sticky_cookie: Option<String>,
    /// The path of the tasks' health check, whose answers say nothing about a release.
    pub health_path: Option<String>,
    /// Whether to log the requests.
    pub access_log: bool,
}

/// How a route reaches the tasks that an update has yet to replace.
#[derive(Debug, Clone, PartialEq)]
pub struct FormerBackend {
    /// The container port.
    pub port: u16,
    /// The client for TLS to the tasks. `None` for plain HTTP.
    pub tls: Option<Arc<crate::TlsClient>>,
}

/// The target of a redirect route.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Redirect {
    /// The URL, to which the path after the prefix and the query are appended.
    pub url: String,
    /// The status code. Anything but 3xx means 308.
    pub status: u16,
}

/// A certificate and its private key.
#[derive(Clone, Default, PartialEq)]
pub struct CertificatePem {
    /// The certificate chain in PEM format, leaf first.
    pub chain: String,
    /// The private key in PEM format.
    pub key: String,
}

impl fmt::Debug for CertificatePem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("CertificatePem").finish_non_exhaustive()
    }
}

/// An invalid [`Change`].
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A response header is malformed, or would change how the response is framed.
    #[error("cannot set the response header {0:?}")]
    Header(String),
    /// A certificate or key is not in PEM format.
    #[error("cannot read the certificate or its key: {0}")]
    Pem(#[from] rustls::pki_types::pem::Error),
    /// The key is unsupported or does not belong to the certificate.
    #[error("cannot use the certificate: {0}")]
    Certificate(#[from] rustls::Error),
}
