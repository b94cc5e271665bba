//! The HTTP(S) ingress of one node: a reverse proxy in an unprivileged process that outlives the
//! agent, and the agent's handle to it.
//!
//! The agent opens the listening sockets and the access log, sends changes to the
//! configuration, and stores the request logs. The process has no store and makes no decisions.

mod backend_tls;
mod config;
mod control;
mod http_limits;
mod monitor;
mod process;
pub mod proxy;
mod supervisor;

pub use backend_tls::{TlsClient, TlsFailure, probe_tls};
pub use config::{IngressConfig, RoutedService};
pub use http_limits::{http1_client, http2_client};
pub use process::run_if_proxy;
pub use shoal_proxy_process::kill_all;
pub use supervisor::{Ingress, IngressOptions, RequestSink};
